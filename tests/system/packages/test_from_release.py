"""`apt-get upgrade` from the packages of an earlier release, under a running cluster of dqlite-node and Debian's dqlite-demo."""

import itertools
import shutil
import subprocess
from pathlib import Path

import pytest
from harness import Missing, Unavailable, retry, until
from packages.systems import ENVIRONMENT, Demo

HOME = "/var/lib/dqlite"
AS_USER = ("setpriv", "--reuid=dqlite", "--regid=dqlite", "--clear-groups", "env", f"--chdir={HOME}")
TLS = ("--cert", f"{HOME}/certs/1.crt", "--key", f"{HOME}/certs/1.key")
# The shell of sid has its own copy of SQLite, so it loads the library of dqlite-run as an extension.
SHELL = ("sqlite3", "-bail", "-cmd", ".load libdqlitevfs", "-cmd", ".open stub.db", ":memory:")
QUERY = "SELECT value FROM t ORDER BY rowid"
WANTS = "/etc/systemd/system/multi-user.target.wants"


def versions(packages):
    return dict(file.name.split("_")[:2] for file in packages)


def release(packages):
    return int(versions(packages)["dqlite-node"].partition("+rs")[2].partition("-")[0])


class Service:
    """The packaged server, run by the package's user in its directory, as the host of three nodes with TLS and an archive."""

    def __init__(self, system, cluster):
        self._system, self.nodes, self.rows = system, [cluster.new(host=self) for _ in range(3)], []
        self.client = ("--servers", cluster.servers(*self.nodes), *TLS)
        self.run("dqlite-node", "certificate", "--dir", "certs", "127.0.0.1")
        self.run("mkdir", "archive")
        Path(f"{system.folder}{HOME}/stub.db").write_text(f"dqlite://{self.client[1]}/app?cert={TLS[1]}&key={TLS[3]}\n")
        for node in self.nodes:
            membership = ["--new-cluster"] if node is self.nodes[0] else ["--join", self.nodes[0].address]
            cluster.start(node, "--address", node.address, *TLS, "--pages", "write", "--archive", f"{HOME}/archive", *membership)

    def launch(self, node, address, options, environment, wrapper):
        node.launch(self._system.command(*AS_USER, "/usr/bin/dqlite-node", "--data", node.directory.name, *options), ENVIRONMENT)

    def is_ready(self, node):
        return node.says_ready()

    def run(self, *command):
        return self._system.must("timeout", "120", *AS_USER, *command)

    def releases(self):
        """Those of the nodes, once the cluster is healthy with three voters."""

        def attempt():
            code, said = self._system.run("dqlite-node", "status", *self.client)
            voters = {row[0]: row[-1] for row in map(str.split, said.splitlines()) if row[1:2] == ["voter"]}
            if code or len(voters) != 3:
                raise Unavailable(said)
            return [int(voters[node.address]) for node in self.nodes]

        return retry("a healthy cluster", attempt, 120)

    def write(self, commits):
        """So many through the protocol, and one more through the VFS."""
        rows = [f"row{len(self.rows) + number}" for number in range(commits + 1)]
        *statements, last = (f"INSERT INTO t VALUES('{row}');" for row in rows)
        self.run("dqlite-node", "sql", *self.client, "app", "CREATE TABLE IF NOT EXISTS t(value);" + "".join(statements))
        self.run(*SHELL, last)
        self.rows += rows

    def stored_rows(self, directory):
        self.run("dqlite-node", "export", "--from", directory, "app", f"{directory}.db")
        return self.run("sqlite3", f"{directory}.db", QUERY).split()

    def restored_rows(self, directory, *source):
        self.run("dqlite-node", "restore", "--new", directory, "--address", self.nodes[0].address, *source)
        return self.stored_rows(directory)


def upgrade(system, packages):
    """From a repository, so that apt itself compares the versions."""
    repository = system.folder / "repository"
    repository.mkdir()
    for file in packages:
        shutil.copy(file, repository)
    (repository / "Packages").write_bytes(subprocess.check_output(["dpkg-scanpackages", "."], cwd=repository))
    (repository / "sources.list").write_text("deb [trusted=yes] file:/repository ./\n")
    for command in ("update", "upgrade"):
        system.apt("-o", "Dir::Etc::SourceList=/repository/sources.list", "-o", "Dir::Etc::SourceParts=/dev/null", command)


@pytest.fixture(scope="session")
def earlier(pytestconfig):
    if not pytestconfig.option.earlier_packages:
        raise Missing("no --earlier-packages are given")
    return sorted(Path(pytestconfig.option.earlier_packages).glob("*.deb"))


@pytest.mark.soak
@pytest.mark.special_build("make soak-package-upgrade")
@pytest.mark.parametrize("suite", ["sid"])
def test_an_upgrade_from_an_earlier_release(earlier, packages, system, cluster):
    old, new = release(earlier), release(packages)
    system.apt("install", "sqlite3", "systemd-standalone-sysusers", "systemd-standalone-tmpfiles")
    system.install(earlier)
    # What `systemctl enable` does.
    system.must("sh", "-c", f"mkdir -p {WANTS} && ln -s /lib/systemd/system/dqlite-node.service {WANTS}")
    demo, service = Demo(system, cluster), Service(system, cluster)
    assert service.releases() == [old] * 3
    service.write(1500)
    service.run("dqlite-node", "backup", *service.client, "--all", "backup")
    backed_up = list(service.rows)

    with demo.outliving_its_library():
        upgrade(system, packages)
    installed = system.must("dpkg-query", "--show", "--showformat=${Package} ${Version}\n", *versions(earlier))
    assert dict(map(str.split, installed.splitlines())) == {name: versions(packages)[name] for name in versions(earlier)}
    system.must("test", "-e", f"{WANTS}/dqlite-node.service")
    assert service.releases() == [old] * 3

    for done, node in enumerate(service.nodes, 1):
        service.write(10)
        # With its stored options.
        cluster.restart(node)
        assert service.releases() == [new] * done + [old] * (3 - done)
    service.write(10)
    assert service.run(*SHELL, QUERY).split() == service.rows
    service.run("dqlite-node", "verify", *service.client)
    assert service.restored_rows("from-backup", "backup") == backed_up
    attempts = itertools.count()
    until("the rows of both releases in the archive", lambda: service.restored_rows(f"from-archive{next(attempts)}", "--from", "archive") == service.rows)

    for node in service.nodes:
        node.stop()
    system.must("dpkg", "--purge", "dqlite-node")
    system.must("sh", "-c", "dpkg --install /repository/dqlite-node_*.deb")
    for node in service.nodes:
        assert service.stored_rows(node.directory.name) == service.rows
