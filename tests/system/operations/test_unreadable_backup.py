"""A backup onto a disk that cannot read it back."""

import subprocess

from harness import require
from harness.basics import first_node


def test_an_unreadable_backup_does_not_replace_an_older_one(cluster):
    require("strace")
    node, db = first_node(cluster)
    target = cluster.folder / "app.db"
    cluster.program.require("backup", "--servers", node.address, "app", target)
    older = target.read_bytes()
    db.execute("INSERT INTO t(a) VALUES(zeroblob(1000000))")
    # The first calls may be those of the dynamic loader.
    strace = ["strace", "-f", "-o", cluster.folder / "trace", "--trace=pread64", "--inject=pread64:error=EIO:when=100"]
    command = [*strace, *cluster.program.command, "backup", "--servers", node.address, "app", target]
    done = subprocess.run(command, env=cluster.program.environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1, done.stderr
    assert target.read_bytes() == older
    assert "cannot be read" in done.stderr
    assert "is damaged" not in done.stderr
