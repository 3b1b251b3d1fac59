"""Data volumes as Kubernetes mounts them."""

import os
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from harness import Missing, NodeProgram, free_address

CONFINE = 'set -e; mount --bind "$0" "$0"; for d in /tmp /var/tmp; do mount --rbind $d $d; mount -o remount,bind,ro $d; done; cd /tmp; exec "$@"'
ROWS_OF_80_MB = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 800) SELECT i || hex(zeroblob(50000)) AS a FROM s"
GROUP = 9001


def test_only_the_data_volume_is_writable(cluster) -> None:
    wrapper = ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() else []), "sh", "-c", CONFINE, str(cluster.folder)]
    if subprocess.call([*wrapper, "true"]):
        raise Missing("no mount namespace can be made")
    program, address = NodeProgram([*wrapper, *cluster.program.command], cluster.program.environment), free_address()
    with program.serve(cluster.folder / "data", address, "--address", address, "--new-cluster"):
        assert cluster.program.sql(address, f"SELECT count(*) FROM (SELECT a FROM ({ROWS_OF_80_MB}) GROUP BY a)") == ["800"], "a sort"
        assert cluster.program.sql(address, f"CREATE TEMP TABLE t AS {ROWS_OF_80_MB}; SELECT count(*) FROM t") == ["800"], "a temporary table"
        cluster.program.sql(address, "CREATE TABLE t(a)")
        program.require("backup", "--servers", address, "--all", cluster.folder / "backup")
    program.require("restore", "--new", cluster.folder / "restored", "--address", address, cluster.folder / "backup")
    program.require("check", cluster.folder / "restored")


def test_the_files_belong_to_another_user_of_the_group(cluster) -> None:
    if os.geteuid() or not shutil.which("setpriv"):
        raise Missing("only root can give files away")
    # Other users may not enter the workspace.
    with TemporaryDirectory(dir="/tmp") as name:
        volume, address, moved = Path(name), free_address(), free_address()
        os.chown(volume, 0, GROUP)
        volume.chmod(0o2775)
        copy, data, users = shutil.copy(cluster.program.command[0], volume), volume / "data", iter(range(9001, 9100))

        def next_user() -> NodeProgram:
            subprocess.run(["chmod", "-R", "g+rwX", volume], check=True)
            return NodeProgram(["setpriv", f"--reuid={next(users)}", f"--regid={GROUP}", "--clear-groups", copy], cluster.program.environment, volume)

        def insert(address: str, count: int, *options: str) -> None:
            with next_user().serve(data, address, *options) as node:
                sql = "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES(1); SELECT count(*) FROM t"
                assert cluster.program.sql(address, sql) == [str(count)], "rows"
                node.stop()

        insert(address, 1, "--address", address, "--new-cluster", "--memory", "16M")
        insert(address, 2)
        next_user().require("check", data)
        stranger = next_user()
        (data / "metadata1").chmod(0o600)
        stranger.refuse("run this as the user of the node", "recover", data)
        next_user().require("renumber", data, f"{address}={moved}")
        insert(moved, 3)
        next_user().require("recover", data)
        insert(moved, 4)
