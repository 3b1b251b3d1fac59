"""File systems that report no size, and full ones."""

import errno
import os
import subprocess
from contextlib import suppress
from pathlib import Path

from harness import Failure, free_address, until
from scene import expect, private_mounts, require


def file_system_without_a_size_is_not_full(scene):
    disk, address = scene.folder / "disk", free_address()
    disk.mkdir()
    with private_mounts(f"mount -t ramfs memory {disk}") as (wrapper, _):
        with scene.serve(disk / "data", address, "--new-cluster", wrapper=wrapper, SQLITE_TMPDIR=str(disk)) as node:
            client = node.open("app")
            client.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1), (2), (3), (4)")
            client.execute("CREATE TEMP TABLE large AS SELECT zeroblob(18000000) FROM t")
            scene.program.require("status", "--servers", address)


def fill(disk):
    """Takes all space. File systems return some after a sync."""
    with open(disk / "filler", "ab", buffering=0) as file:
        for size in (1 << 20, 4096, 4096):
            try:
                while True:
                    file.write(bytes([1]) * size)
            except OSError as error:
                expect(error.errno, errno.ENOSPC, "the error of a full disk")
            subprocess.run(["sync", "--file-system", disk], check=False)


def writes(client):
    with suppress(Failure):
        client.execute("INSERT INTO t VALUES(randomblob(500000))")
        return True
    return False


def on_full_disk(kind, *options):
    def scenario(scene):
        """A sole voter refuses writes, starts and reads after a kill and after a stop, and writes once there is space."""
        require(f"mkfs.{kind}")
        image, disk, address = scene.folder / "image", scene.folder / "disk", free_address()
        disk.mkdir()
        image.touch()
        os.truncate(image, 300 << 20)
        subprocess.run([f"mkfs.{kind}", "-q", image], check=True, capture_output=True)
        with private_mounts(f"mount -o loop {image} {disk}") as (wrapper, root):
            outside, rows = Path(f"{root}{disk}"), 0
            with scene.serve(disk / "data", address, "--new-cluster", *options, wrapper=wrapper) as node:
                client = node.open("app")
                client.execute("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
                fill(outside)
                while writes(client):
                    rows += 1
            for step in ("stop", "write and kill", "read"):
                fill(outside)
                with scene.serve(disk / "data", address, wrapper=wrapper) as node:
                    client = until("a connection", lambda: node.open("app"))
                    expect(client.query("SELECT count(*) FROM t"), [[rows + 1]], "rows on the full disk")
                    if step == "write and kill":
                        # The next start has to cut a segment whose last block is partly used.
                        (outside / "filler").unlink()
                        until("a write with free space", lambda: writes(node.open("app")))
                        rows += 1
                    else:
                        node.stop()
        image.unlink()

    scenario.__name__ = f"node_starts_on_full_{kind}{'_with_a_budget' if options else ''}"
    return scenario


SCENARIOS = [file_system_without_a_size_is_not_full]
ON_LOOP_DEVICES = [on_full_disk(kind, *options) for kind in ("ext4", "xfs", "btrfs") for options in ((), ("--memory", "16"))]
