"""A small file system, which can fill up and lose power."""

import errno
import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path

from .namespaces import make_mounts_private
from .skips import require
from .waiting import Missing

# The ioctl of ext4 and XFS, and its flag to write neither data nor the journal.
SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


class Disk:
    """A tmpfs, or ext4, xfs or btrfs on a loop device, mounted at `path` until `close`. XFS needs 300 MiB."""

    def __init__(self, path: Path, mib: int, kind: str) -> None:
        self.path, self._kind, self._image = path, kind, path.with_suffix(".image")
        make_mounts_private()
        path.mkdir()
        self._mount = ["mount", "-t", kind, "-o", f"size={mib}M" if kind == "tmpfs" else "loop", str(self._image), str(path)]
        if kind != "tmpfs":
            require(f"mkfs.{kind}")
            self._image.touch()
            os.truncate(self._image, mib << 20)
            subprocess.run([f"mkfs.{kind}", "-q", self._image], check=True, capture_output=True)
        if (done := subprocess.run(self._mount, capture_output=True, text=True, check=False)).returncode:
            raise Missing(f"cannot mount {kind}: {done.stderr.strip()}")

    def close(self) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def free_mib(self) -> int:
        return shutil.disk_usage(self.path).free >> 20

    def take(self, mib: int) -> None:
        """Another program takes this much more space."""
        with open(self.path / "filler", "ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), mib << 20)

    def fill(self) -> None:
        """Another program takes all space. File systems return some after a sync."""
        with open(self.path / "filler", "ab", buffering=0) as file:
            for size in (1 << 20, 4096, 4096):
                try:
                    while True:
                        file.write(bytes([1]) * size)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                subprocess.run(["sync", "--file-system", self.path], check=False)

    def release(self) -> None:
        """The other program gives its space back."""
        (self.path / "filler").unlink()

    def set_quota(self, mib: int) -> None:
        """Limits the files on Btrfs. The free space does not show that."""
        for command in ["quota", "enable"], ["quota", "rescan", "-w"], ["qgroup", "limit", f"{mib}M"]:
            subprocess.run(["btrfs", *command, self.path], check=True, capture_output=True)

    def can_lose_power(self) -> bool:
        return self._kind in ("ext4", "xfs")

    def cut_power(self) -> None:
        """Discards whatever has not reached the device. All calls fail until `remount`."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def remount(self) -> None:
        subprocess.run(["umount", self.path], check=True)
        subprocess.run(self._mount, check=True)
