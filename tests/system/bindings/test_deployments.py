"""The packages as they are deployed: Django under gunicorn, and Drizzle, on one machine and on three."""

import itertools
import re
import signal
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from types import SimpleNamespace
from urllib.request import urlopen

import pytest
from bindings.applications import Django, Drizzle
from bindings.sites import Load, Site, anomalies, request
from harness import free_address, retry, until
from harness.disk import Disk
from harness.lan import SUBNET, Lan

RECYCLED = ["--max-requests=30", "--max-requests-jitter=20"]
GUNICORN = {"django": [], "django_preloaded": ["--preload"], "django_recycled": RECYCLED, "django_preloaded_recycled": ["--preload", *RECYCLED]}


@pytest.fixture(params=[*GUNICORN, "drizzle"])
def application(request, online, folder, loadable, program_path):
    with online():
        if request.param == "drizzle":
            return Drizzle(folder, loadable, program_path)
        return Django(request.getfixturevalue("site"), GUNICORN[request.param])


def require_intact(sites, loads):
    """All sites have the same notes, which are right, and no process has crashed."""
    print(*loads, sep="\n")
    notes = sites[0].notes()
    assert anomalies(notes, loads) == {}
    for site in sites:
        assert site.notes() == notes
        assert re.findall(r".*(?:panicked|WORKER TIMEOUT|SIGSEGV|SIGABRT).*", site.log()) == []


def require_migrated(server, site):
    query = """SELECT "notnull", integrity_check FROM pragma_table_info('notes_note'), pragma_integrity_check WHERE name = 'text'"""
    answer = retry("an answer", lambda: server.attempt("sql", "--data", site.data, "--format", "csv", "app", query))
    assert answer.split()[1:] == ["1,ok"]


@pytest.mark.soak
def test_no_request_fails_on_one_machine(application, server, folder, size):
    writes = size("writes", 200)
    with Site(application, free_address(), folder / "data", folder / "site.log") as site:
        application.create_table(site)
        site.start()
        assert site.notes() == []
        with Load(site) as load:
            load.wait_for_more(writes)
            application.rebuild_table(site)
            load.wait_for_more(writes)
            if isinstance(application, Django):
                started = site.output().count("Booting worker")
                assert (started > 4) == (RECYCLED[0] in application.command(site.address))
                site.send_signal(signal.SIGHUP)
                site.wait_for("Worker exiting", started)
                load.wait_for_more(writes)
        site.stop()
        site.start()
        require_intact([site], [load])
        require_migrated(server, site)
        assert load.failed == {}


@pytest.mark.soak
def test_a_post_is_seen_by_the_next_get_on_another_node(site, online, server, folder, size):
    with online():
        application = Django(site, ["--preload"])
    metrics = {free_address(): free_address() for _ in range(3)}

    def holders():
        pages = "".join(urlopen(f"http://{address}/metrics", timeout=60).read().decode() for address in metrics.values())
        return sum(map(int, re.findall(r"^dqlite_read_lease_holders\S* (\d+)", pages, re.MULTILINE)))

    with ExitStack() as stack:
        sites = []
        for n, address in enumerate(metrics):
            options = {"address": address, "peers": list(metrics), "metrics": metrics[address], "reads": "local"}
            sites.append(stack.enter_context(Site(application, free_address(), folder / f"data{n}", folder / f"site{n}.log", options)))
            sites[-1].start()
        server.wait_until_healthy(list(metrics))
        application.create_table(sites[0])
        pairs = itertools.cycle(itertools.permutations(sites, 2))
        for n, (writer, reader) in zip(range(size("writes", 300)), pairs):
            if n % 30 == 0:
                until("two read leases", lambda: [it.notes() for it in sites] and holders() == 2)
            request(HTTPConnection(writer.address, timeout=60), "POST", f"/plain/{n}")
            assert reader.notes()[-1]["text"] == str(n)


class Hosts(ExitStack):
    """Three sites with TLS, each with a network namespace and a disk that can lose power."""

    def __init__(self, server):
        super().__init__()
        self._server, self._lan, self._disks = server, self.enter_context(closing(Lan())), {}
        self._peers = {number: Lan.address(number) for number in (1, 2, 3)}
        self._access = list(self._peers.values()), "--cert", "certs/1.crt", "--key", "certs/1.key"
        self.sites = {}

    def prepare(self, application, folder):
        self._server.require("certificate", "--dir", "certs", *(f"{SUBNET}{number}" for number in self._peers))
        for n, address in self._peers.items():
            disk = self._disks[n] = self.enter_context(closing(Disk(folder / f"disk{n}", 512, "ext4")))
            options = {"address": address, "peers": list(self._peers.values()), "cert": f"{folder}/certs/{n}.crt", "key": f"{folder}/certs/{n}.key"}
            site = Site(application, f"{SUBNET}{n}:8000", disk.path / "data", folder / f"site{n}.log", options, partial(self._lan.connect, n))
            self.sites[n] = self.enter_context(site)

    def start(self):
        for site in self.sites.values():
            site.start()
        self.wait_until_healthy()

    def wait_until_healthy(self):
        self._server.wait_until_healthy(*self._access)

    def find(self, role):
        """The number of the leader, or of a follower."""
        leader = until("a leader", lambda: self._server.status(*self._access)["leader"] or False)
        return next(number for number, address in self._peers.items() if (address == leader) == (role == "leader"))

    def server_on(self, number):
        return self._server.within(*self._lan.connect(number))

    def switch_off(self, number):
        """The machine falls silent, and its disk loses what was not synced."""
        self.sites[number].freeze()
        self._lan.disconnect(number)
        self._disks[number].cut_power()
        self.sites[number].kill()
        self._disks[number].remount()


@pytest.mark.soak
def test_no_row_is_lost_or_doubled_when_one_of_three_hosts_is_switched_off(application, server, folder, size, private_network):
    with Hosts(server) as hosts:
        hosts.prepare(application, folder)
        hosts.start()
        application.create_table(hosts.sites[1])
        all_loads = []
        for turn, role in enumerate(["leader", "follower"] * size("rounds", 1)):
            with ExitStack() as stack:
                loads = {number: stack.enter_context(Load(site)) for number, site in hosts.sites.items()}
                all_loads += loads.values()
                if turn == 0:
                    application.rebuild_table(hosts.sites[hosts.find("follower")])
                for load in loads.values():
                    load.wait_for_more(20)
                lost = hosts.find(role)
                hosts.switch_off(lost)
                loads.pop(lost).abandon()
                for load in loads.values():
                    load.wait_for_more(40)
                hosts.sites[lost].start()
                hosts.sites[lost].notes()
            hosts.wait_until_healthy()
        require_intact(list(hosts.sites.values()), all_loads)
        require_migrated(hosts.server_on(1), hosts.sites[1])
        retry("equal replicas", lambda: hosts.server_on(1).attempt("verify", "--data", hosts.sites[1].data))


@pytest.mark.soak
@pytest.mark.parametrize("application", ["django_preloaded", "drizzle"], indirect=True)
def test_one_machine_grows_to_three_and_their_backup_is_restored(application, server, folder, private_network):
    """The steps of docs/coding/embedding.md, with the package's own dqlite-node."""
    with Hosts(server) as hosts:
        hosts.prepare(application, folder)
        first, second, third = hosts.sites.values()
        with Site(application, free_address(), first.data, folder / "alone.log") as alone:
            application.create_table(alone)
            alone.start()
            alone.notes()
            with Load(alone) as before:
                before.wait_for_more(10)
            alone.stop()
        hosts.start()
        second.notes()
        with Load(second) as after:
            after.wait_for_more(10)
        assert third.run("dqlite-node", "status", "--data", third.data).count("voter") >= 3
        third.run("dqlite-node", "backup", "--data", third.data, "--all", folder / "today")
        with Site(application, free_address(), folder / "restored", folder / "restored.log") as restored:
            restored.run("dqlite-node", "restore", "--new", restored.data, "--address", "@embedded", folder / "today")
            restored.start()
            require_intact([restored, first, second, third], [before, after])


def test_the_check_of_the_rows_finds_each_anomaly():
    notes = [{"text": "a", "serial": 0}, {"text": "a", "serial": None}, {"text": "c", "serial": 1}]
    assert anomalies(notes, [SimpleNamespace(acknowledged="abc")]) == {"lost": ["b"], "doubled": ["a"], "miscounted": ["c"]}
