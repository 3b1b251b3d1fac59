"""With --restore-from, a cluster begins with the data of another's archive, which it only reads."""

import sqlite3

from harness import free_address


def found(cluster, *options):
    address = free_address()
    return cluster.serve(f"node-{len(list(cluster))}", address, "--peers", address, *options, wait=False)


def rows(cluster, node):
    node.wait_for("serves at")
    return cluster.query("SELECT a FROM t", among=[node])


def test_a_staging_cluster_only_reads_the_archive_of_production(cluster, archive):
    (cluster.folder / "own").mkdir()
    options = "--restore-from", archive.store.location, "--archive", str(cluster.folder / "own")
    early = found(cluster, *options)
    early.wait_for("--restore-from will try again: expected an archive with data")
    early.kill()

    [production] = cluster.grow(1, "--archive", archive.store.location)
    cluster.execute("CREATE TABLE t AS SELECT 'production' AS a")
    production.stop()
    objects = archive.store.objects()

    for more, expected in (["--restore-if-empty"], "production"), (["--restore-if-empty"], "staging"), ([], "production"):
        staging = found(cluster, *options, *more)
        assert rows(cluster, staging) == [[expected]]
        cluster.execute("UPDATE t SET a = 'staging'")
        staging.stop()
    assert archive.store.objects() == objects
    assert archive.export()[1] == [["production"]]


def test_mistakes_in_the_options_of_a_restore_show_at_the_start(cluster, archive):
    place, node = archive.store.location, ("--data", "refused", "--address", free_address())
    archive.refused("another location than --archive", *node, "--new-cluster", "--archive", place, "--restore-from", f"{place}/")
    archive.refused("give --restore-from with --peers", *node, "--restore-from", place)
    [warned] = cluster.grow(1, "--restore-identity", "missing.key")
    assert "--restore-identity would not work" in warned.output()


def test_all_databases_are_exported_from_an_archive_or_a_directory_as_a_backup_has_them(cluster, archive):
    [node] = cluster.grow(1, "--archive", archive.store.location)
    for name in ("app", "a/b", "x" * 300):
        cluster.execute(f"CREATE TABLE t AS SELECT '{name}' AS a", database=name)
    assert cluster.run("backup", "--all", "backup").returncode == 0
    node.stop()

    def contents(folder):
        files = [it for it in (cluster.folder / folder).rglob("*") if it.is_file() and it.name not in ("name", ".manifest")]
        return sorted((it.name, sqlite3.connect(it).execute("SELECT a FROM t").fetchall()) for it in files)

    for target, source in {"archived": archive.store.location, "stored": node.directory}.items():
        assert archive.run("export", "--from", source, "--all", target).startswith(f"{target}: 3 databases")
        assert contents(target) == contents("backup")
        archive.refused("expected a new directory", "export", "--from", source, "--all", target)
