"""Debian's unchanged Incus daemon on our libcowsql, and on the packaged one. Needs root."""

import json
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import Process, Unavailable, chroot, compile_shim, retry, slow_syncs, until
from harness.namespaces import ip
from harness.waiting import TIMEOUT

pytestmark = pytest.mark.soak

# A daemon's first start makes its databases and looks at the whole machine.
START_SECONDS = 120
# Three heartbeats of Incus, after which another member leads and knows it.
FAILOVER_SECONDS = 90
# In the scenario's network namespace.
ADDRESSES = ["10.99.0.1", "10.99.0.2", "10.99.0.3"]
# Around the 3 to 6 s after which a leader misses its followers, and the 9 s after which it suspects its own disk.
STALL_SECONDS = [5, 6, 7, 8, 9, 10, 12]


class Daemon(Process):
    """One incusd with a directory of its own."""

    def __init__(self, root, name, folder):
        super().__init__((), {}, folder / f"{name}.log")
        self.name, self._root, home = name, root, f"/var/lib/incus/{name}"
        self._environment = {"PATH": "/usr/bin:/usr/sbin:/usr/libexec/incus", "INCUS_DIR": home, "HOME": home, **chroot.OFFLINE}
        self._environment.update(no_proxy=",".join(ADDRESSES), INCUS_SKIP_INSTANCE_TYPES="1")
        Path(f"{root}{home}").mkdir(parents=True)

    def start(self, kind, variables=None):
        """Kills it first if it runs. `variables` are set only inside its root."""
        self.kill()
        libraries = {"LD_LIBRARY_PATH": chroot.LIBRARIES} if kind == "ours" else {}
        inside = [f"{name}={value}" for name, value in (variables or {}).items()]
        self.launch(["chroot", self._root, "env", *inside, "/usr/libexec/incus/incusd", "--group", "root"], {**self._environment, **libraries})
        retry(f"the start of {self.name}", lambda: self.incus("info"), START_SECONDS)
        assert (f"{chroot.LIBRARIES}/libcowsql" in Path(f"/proc/{self.pid}/maps").read_text()) == (kind == "ours")

    def incus(self, *words, text=""):
        """What the client prints. `until` may repeat a failure."""
        self.require_running()
        command = ["chroot", self._root, "/usr/bin/incus", *words]
        try:
            return subprocess.run(command, env=self._environment, input=text, capture_output=True, text=True, timeout=TIMEOUT, check=True).stdout
        except subprocess.SubprocessError as error:
            raise Unavailable(f"{self.name}: {error} {error.stderr}") from None

    def create(self, *profiles):
        for profile in profiles:
            self.incus("profile", "create", profile)

    def begin_creating(self, profile, folder):
        # The client reads the profile from its standard input.
        command = ["sh", "-c", 'exec "$@" </dev/null', "sh", "chroot", self._root, "/usr/bin/incus", "profile", "create", profile]
        return Process(command, self._environment, folder / f"{profile}.log")

    def profiles(self):
        return {line.split(",")[0] for line in self.incus("profile", "list", "--format", "csv").splitlines()} - {"default"}


@pytest.fixture
def new_daemon(debian, dist, folder, private_network):
    root = debian("incus") / "root"
    with chroot.system(root, dist), ExitStack() as stack:
        yield lambda name: stack.enter_context(Daemon(root, name, folder))


def test_one_daemon_moves_to_our_library_and_back(new_daemon):
    daemon, profiles = new_daemon("alone"), [f"p{number}" for number in range(50)]
    daemon.start("cowsql")
    daemon.create(*profiles[:10])
    daemon.start("ours")
    assert daemon.profiles() == set(profiles[:10])
    daemon.create(*profiles[10:])
    daemon.start("ours")
    assert daemon.profiles() == set(profiles)
    assert "profiles" in daemon.incus("admin", "sql", "global", ".dump")
    daemon.start("cowsql")
    assert daemon.profiles() == set(profiles)


def leader_among(daemons):
    def attempt():
        members = json.loads(daemons[0].incus("cluster", "list", "--format", "json"))
        leaders = [member["server_name"] for member in members if "database-leader" in member["roles"]]
        return next((daemon for daemon in daemons if daemon.name in leaders), False)

    return until("a leader", attempt, FAILOVER_SECONDS)


def create_during_failover(daemon, profile):
    retry(f"a write of {daemon.name}", lambda: profile in daemon.profiles() or daemon.create(profile), FAILOVER_SECONDS)


def form_cluster(new_daemon, kinds, variables=None):
    daemons = [new_daemon(f"member{number}") for number in (1, 2, 3)]
    for daemon, kind, host in zip(daemons, kinds, ADDRESSES):
        ip(f"address add {host}/24 dev lo")
        daemon.start(kind, variables)
        address, join = f"{host}:8443", {"server_name": daemon.name, "enabled": True}
        if daemon is not daemons[0]:
            join.update(server_address=address, cluster_token=daemons[0].incus("cluster", "add", daemon.name, "--quiet").split()[-1])
        daemon.incus("admin", "init", "--preseed", text=json.dumps({"config": {"core.https_address": address}, "cluster": join}))
    return daemons


@pytest.mark.parametrize("kinds", ["ours-ours-ours", "ours-cowsql-ours", "cowsql-ours-cowsql"])
def test_a_cluster_outlives_its_leader(new_daemon, kinds):
    kinds = kinds.split("-")
    daemons = form_cluster(new_daemon, kinds)
    for daemon in daemons:
        daemon.create(f"by-{daemon.name}")
    killed = leader_among(daemons)
    killed.kill()
    others = [daemon for daemon in daemons if daemon is not killed]
    for daemon in others:
        create_during_failover(daemon, f"later-by-{daemon.name}")
    leader_among(others)
    killed.start(kinds[daemons.index(killed)])
    for daemon in daemons:
        assert daemon.profiles() == {f"by-{it.name}" for it in daemons} | {f"later-by-{it.name}" for it in others}


def all_vote(daemon):
    return all("database" in member["roles"] for member in json.loads(daemon.incus("cluster", "list", "--format", "json")))


@pytest.mark.lasts(100)
@pytest.mark.parametrize("kinds", ["ours-ours-ours", "ours-cowsql-cowsql", "cowsql-ours-ours", "cowsql-cowsql-cowsql"])
def test_no_request_fails_in_a_stall_of_shared_storage(new_daemon, debian, folder, kinds):
    """Incus repeats a write whose leader has stepped down, and then fails with "already exists". The first member leads; cowsql is the control."""
    # The daemons' /run.
    run = debian("incus") / "root/run"
    shim = compile_shim(slow_syncs.SOURCE, run)
    daemons = form_cluster(new_daemon, kinds.split("-"), slow_syncs.variables(Path("/run", shim.name), Path("/run/stalled")))
    until("three voters", lambda: all_vote(daemons[0]), FAILOVER_SECONDS)
    leader, failures = leader_among(daemons), {}
    for number, seconds in enumerate(STALL_SECONDS):
        daemon, profile = daemons[number % 3], f"stall-{seconds}"
        with ExitStack() as stack:
            with slow_syncs.slowed(run / "stalled"):
                client = stack.enter_context(daemon.begin_creating(profile, folder))
                time.sleep(seconds)
                assert client.exit_status() != 0, "a write was acknowledged without a sync"
            if client.wait():
                failures[profile] = client.output()
        # Separates the stalls.
        create_during_failover(daemon, f"after-{seconds}")
    assert not failures
    assert leader_among(daemons) is leader
    for daemon in daemons:
        assert daemon.profiles() == {f"{when}-{seconds}" for when in ("stall", "after") for seconds in STALL_SECONDS}
