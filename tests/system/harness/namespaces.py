"""Linux namespaces for the calling thread, and for the threads and processes that it starts. They need root."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager

from .skips import require
from .waiting import Failure, Missing

CLONE_NEWNS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x20000000, 0x40000000


class NetworkNamespace:
    """A handle that keeps a network namespace alive."""

    def __init__(self) -> None:
        """The thread's present one."""
        self._file = open("/proc/thread-self/ns/net", "rb")
        self.path = f"/proc/{os.getpid()}/fd/{self._file.fileno()}"

    @staticmethod
    def create() -> "NetworkNamespace":
        """A new one, which has only a loopback interface."""
        require("ip")
        with closing(NetworkNamespace()) as present, present.entered():
            _call("unshare", CLONE_NEWNET)
            ip("link set lo up")
            return NetworkNamespace()

    @contextmanager
    def entered(self) -> Iterator[None]:
        with closing(NetworkNamespace()) as before:
            _call("setns", self._file.fileno(), CLONE_NEWNET)
            try:
                yield
            finally:
                _call("setns", before._file.fileno(), CLONE_NEWNET)

    def close(self) -> None:
        self._file.close()


def make_mounts_private() -> None:
    """Later mounts are hidden from the rest of the machine, and go away even if the test is killed."""
    if os.readlink("/proc/thread-self/ns/mnt") not in _private_mounts:
        _call("unshare", CLONE_NEWNS)
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        _private_mounts.add(os.readlink("/proc/thread-self/ns/mnt"))


@contextmanager
def private_processes() -> Iterator[None]:
    """What the block starts is in a PID namespace, and ends with it. The block must reap its own children, and can start no thread."""
    with open("/proc/thread-self/ns/pid", "rb") as before:
        _call("unshare", CLONE_NEWPID)
        try:
            # The first process ends with its input, even if the test is killed, and the kernel then kills the others.
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE):
                yield
        finally:
            _call("setns", before.fileno(), CLONE_NEWPID)


def ip(*commands: str) -> None:
    done = subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"ip {commands}: {done.stderr.strip()}")


# A second namespace would hold on to the mounts of the first.
_private_mounts: set[str] = set()


def _call(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments):
        raise Missing(f"no right to use namespaces: {os.strerror(ctypes.get_errno())}")
