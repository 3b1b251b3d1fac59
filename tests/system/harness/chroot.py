"""A folder of unpacked Debian packages as a small system, for daemons that expect a machine of their own."""

import os
import shutil
import stat
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .namespaces import make_mounts_private, private_processes

# Where the library under test is, inside the system.
LIBRARIES = "/run/ours"

# LXD and Incus ask for their image server when they start. Nothing listens at this proxy.
OFFLINE = dict.fromkeys(("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"), "http://127.0.0.1:9")

TEMPORARY = ("dev", "run", "tmp", "etc", "var")
DEVICES = {"null": 3, "zero": 5, "full": 7, "random": 8, "urandom": 9}
ETC = {
    "passwd": "root:x:0:0:root:/root:/bin/sh",
    "group": "root:x:0:",
    "subuid": "root:1000000:1000000000",
    "subgid": "root:1000000:1000000000",
    "hosts": "127.0.0.1 localhost",
}


@contextmanager
def system(root: Path, libraries: Path) -> Iterator[None]:
    """`mount_system` and `private_processes`, for a scenario in a private network."""
    make_mounts_private()
    with private_processes():
        try:
            mount_system(root, libraries)
            yield
        finally:
            subprocess.run(["umount", "--lazy", root], check=True)


def mount_system(root: Path, libraries: Path) -> None:
    """Needs root, and a mount namespace of its own: all that the daemons write goes away with that."""
    for name in ("bin", "sbin", "lib", "lib64"):
        with suppress(FileExistsError):
            (root / name).symlink_to(f"usr/{name}")
    for name in ("proc", "sys", *TEMPORARY):
        (root / name).mkdir(exist_ok=True)
    _mount("--bind", root, root)
    _mount("-t", "proc", "-o", "ro", "proc", root / "proc")
    _mount("-t", "sysfs", "-o", "ro", "sysfs", root / "sys")
    for name in TEMPORARY:
        _mount("-t", "tmpfs", "tmpfs", root / name)
    for name, number in DEVICES.items():
        os.mknod(root / "dev" / name, 0o666 | stat.S_IFCHR, os.makedev(1, number))
    for name, text in ETC.items():
        (root / "etc" / name).write_text(text + "\n")
    os.mkdir(f"{root}{LIBRARIES}")
    for name in ("libcowsql.so.0", "libdqlite.so.0"):
        shutil.copy(libraries / name, f"{root}{LIBRARIES}")


def confined(root: Path, *command: str) -> list[str]:
    """The command line for a daemon in that system. LXD would leave a plain chroot, since it calls setns."""
    return ["unshare", "--mount", "sh", "-c", 'cd "$0" && mkdir -p run/old && pivot_root . run/old && exec "$@"', str(root), *command]


def _mount(*words: str | Path) -> None:
    subprocess.run(["mount", *words], check=True)
