"""Emulations of a strictly confined snap, of a hardened systemd service, and of NFS."""

import functools
import shutil
import subprocess
import tempfile
from pathlib import Path

from harness import compile_shim, require

# The longest name of an instance: 40 characters, and a key of 10.
SNAP = f"{'s' * 40}_{'k' * 10}"

# What snapd's default filter refuses of @system-service, always or for some arguments.
NOT_IN_SNAPS = """
    @chown @keyring @setuid io_uring_enter io_uring_register io_uring_setup ioprio_set migrate_pages move_pages mq_open name_to_handle_at
    openat2 pidfd_send_signal preadv2 process_madvise process_vm_readv process_vm_writev sched_setaffinity sched_setattr sched_setparam
    setfsgid setfsuid setpriority userfaultfd
"""


@functools.cache
def groups():
    require("systemd-analyze")
    listing = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True).stdout
    blocks = ([line.strip() for line in block.splitlines() if line.strip() and "#" not in line] for block in listing.split("\n\n"))
    return {block[0]: block[1:] for block in blocks if block}


def calls_of(*names):
    """Expands systemd's groups of system calls."""
    return {call for name in names for call in (calls_of(*groups()[name]) if name.startswith("@") else [name])}


def hardened_calls():
    return calls_of("@system-service") - calls_of("@resources", "@privileged")


def sandbox(folder, allowed, otherwise):
    lines = [f"#ifdef __NR_{call}\nALLOW(__NR_{call})\n#endif\n" for call in sorted(allowed)]
    (folder / "calls.h").write_text(f"#define OTHERWISE ({otherwise})\n{''.join(lines)}")
    return str(compile_shim(Path(shutil.copy(Path(__file__).with_name("sandbox.c"), folder)), folder))


@functools.cache
def variables(rules, build_folder):
    """The environment that puts a process and its children under the rules of `snap`, `systemd` or `nfs`."""
    folder = Path(tempfile.mkdtemp(dir=build_folder))
    if rules == "nfs":
        return {"LD_PRELOAD": str(compile_shim(Path(__file__).with_name("nfs.c"), folder))}
    if rules == "systemd":
        # As in a unit without SystemCallErrorNumber.
        return {"LD_PRELOAD": sandbox(folder, hardened_calls(), "SECCOMP_RET_KILL_PROCESS")}
    allowed = calls_of("@system-service") - calls_of(*NOT_IN_SNAPS.split())
    return {"LD_PRELOAD": sandbox(folder, allowed, "SECCOMP_RET_ERRNO | EPERM"), "SNAP_INSTANCE_NAME": SNAP}
