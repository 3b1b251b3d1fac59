"""A backup onto a disk that cannot read it back."""

import subprocess

from harness import require
from harness.basics import first_node


def test_a_local_read_error_is_not_reported_as_damage(cluster):
    require("strace")
    node, db = first_node(cluster)
    db.execute("INSERT INTO t(a) VALUES(zeroblob(1000000))")
    target = cluster.folder / "app.db"
    # The first calls may be those of the dynamic loader.
    strace = ["strace", "-f", "-o", cluster.folder / "trace", "--trace=pread64", "--inject=pread64:error=EIO:when=100"]
    command = [*strace, *cluster.program.command, "backup", "--servers", node.address, "app", target]
    done = subprocess.run(command, env=cluster.program.environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0 and target.exists(), done.stderr
    assert "cannot be read" in done.stderr
    assert "is damaged" not in done.stderr
