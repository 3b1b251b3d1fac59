"""Servers with TLS: idle, under load, and through a rolling restart."""

import ssl
import struct
from contextlib import closing

from harness import Client, Cluster, retry, until
from harness.tools import wire_client
from harness.waiting import TIMEOUT

from comparison import probes
from comparison.life import USUAL, Count, Life
from comparison.sql_load import put_under_load

CERTIFICATE, KEY = "certs/1.crt", "certs/1.key"
TLS = ("--cert", CERTIFICATE, "--key", KEY)
CLIENTS = 2
# After a change of leader, each member's refresh may dial all others. With thirty on one machine, those handshakes would starve the voters.
RARE_REFRESH = {"LIBDQLITE_SERVER_REFRESH_MS": "3600000"}
RESTART_DESCRIPTORS = "descriptors after the restarts"


class TlsClient(Client):
    def __init__(self, address, folder, database):
        context = ssl.create_default_context(cafile=folder / CERTIFICATE)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(folder / CERTIFICATE, folder / KEY)
        self._address = address
        with self._transport():
            self._connection = wire_client.Conn(address, version=None, timeout=TIMEOUT)
            self._connection.sock = context.wrap_socket(self._connection.sock, server_hostname="127.0.0.1")
            self._connection.send(struct.pack("<Q", wire_client.VERSION))
        self.call("open", filename=database)


def find_leader(cluster):
    return until("a leader", lambda: next((node for node in cluster.running() if cluster.metrics(node).get("dqlite_leader")), None))


def live(run):
    server = run.build.server(run.folder)
    server.require("certificate", "--dir", "certs", "127.0.0.1")
    with Cluster(server, None, *TLS, folder=run.folder) as cluster:

        def verdict():
            status = server.status([node.address for node in cluster.running()[:3]], *TLS)
            voters = sum(member["role"] == "voter" for member in status["members"])
            return f"{status['state']}, exit status {status['code']}, {voters} voters of {len(status['members'])}"

        def on_leader(work):
            def attempt():
                with closing(TlsClient(find_leader(cluster).address, run.folder, "db0")) as client:
                    return work(client)

            return retry("a statement", attempt)

        healthy = f"healthy, exit status 0, 3 voters of {run.load['members']}"
        for number in range(1, run.load["members"] + 1):
            options = server.options_to_join([node.address for node in cluster.running()[:1]])
            cluster.start(cluster.new("--metrics", cluster.metrics_address(number), environment=RARE_REFRESH if number > 3 else {}), *options)
        run.results["status"] = probes.settled(verdict, healthy)
        if not run.is_quick:
            run.results.update(probes.idle_dials())

        leader = find_leader(cluster)
        rows = put_under_load(run, cluster, leader, lambda database: TlsClient(leader.address, run.folder, database), CLIENTS)

        run.begin_stops()
        exits, verdicts = [], []
        # The first three have been the voters.
        for node in list(cluster)[:3]:
            exits.append(probes.stop(node))
            rows += 1
            on_leader(lambda client, row=rows: client.execute("INSERT OR REPLACE INTO t(rowid) VALUES(?)", [row]))
            cluster.start(node)
            verdicts.append(probes.settled(verdict, healthy))
        run.results["exit statuses"], run.results["status after a restart"] = probes.distinct(exits), probes.distinct(verdicts)
        run.results["rows"] = str(on_leader(lambda client: client.query("SELECT count(*) FROM t"))[0][0])
        # With more members the votes move, and the number of links depends on where to.
        if run.load["members"] == 3:
            run.results[RESTART_DESCRIPTORS] = probes.usage(list(cluster))[probes.DESCRIPTORS]


BOTH = ("members", "databases")
LIFE = Life(
    "servers",
    live,
    usual={"members": 3, "databases": 2},
    counts=(
        Count(probes.DESCRIPTORS, BOTH, margin=2),
        Count(RESTART_DESCRIPTORS, margin=6, repeats=False),
        Count(probes.THREADS, BOTH, margin=6),
        Count(probes.MEMORY, BOTH, repeats=False),
        Count(probes.MESSAGES, ("members",), margin=1),
        Count(probes.SYNCS, ("members",)),
        Count(probes.COMMIT_DIALS, margin=1, repeats=False),
        Count(probes.IDLE_DIALS, margin=6, repeats=False),
    ),
    quick_sizes=(USUAL,),
)
