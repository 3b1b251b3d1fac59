"""The security rules of local access, on the socket of a node that the scenario has started."""

import os
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from deployments.tunnels import FILE, expect_refusal, sql, start_host, tunnelled
from harness import Missing, NodeProgram, Process, free_address, until
from harness.probes import has_thread
from harness.waiting import TIMEOUT

SERVED, PASSED, WRONG_TOKEN, NOT_A_MEMBER, UNREACHABLE, BUSY = b"=", b"+", b"T", b"M", b"C", b"B"
WAITING_MAX, DIALS_PER_ADDRESS_MAX = 16, 16
OWNER, OTHER = 9001, 9002

# Takes the name of a killed node's socket, and prints what its first caller sends.
OTHER_LISTENER = f"""
import os, socket, sys
name = sys.argv[1]
if name[0] == "/":
    os.unlink(name)
os.setuid({OTHER})
listener = socket.socket(socket.AF_UNIX)
listener.bind(name if name[0] == "/" else "\\0" + name)
listener.listen()
print("listening", flush=True)
print("received", listener.accept()[0].recv(100), flush=True)
sys.stdin.read()
"""


class Caller(ExitStack):
    """Speaks to the access socket of a directory. The end of the `with` block closes its connections."""

    def __init__(self, data: Path) -> None:
        super().__init__()
        _, self.name, self.token, *_ = (data / FILE).read_bytes().splitlines()

    def request(self, address: str = "") -> bytes:
        return self.token + struct.pack("<H", len(address)) + address.encode()

    def send(self, request: bytes) -> socket.socket:
        stream = self.enter_context(socket.socket(socket.AF_UNIX))
        stream.settimeout(TIMEOUT)
        stream.connect(b"\0" + self.name)
        if request:
            stream.sendall(request)
        return stream

    def ask(self, request: bytes) -> bytes:
        with self.send(request) as stream:
            return stream.recv(1)


def test_local_access_needs_the_token_of_this_start(cluster) -> None:
    data, bind = cluster.folder / "1", free_address()
    with start_host(cluster, bind=bind):
        old = Caller(data)
    with start_host(cluster, bind=bind, LIBDQLITE_TRACE="1", SNAP_INSTANCE_NAME="host") as node, Caller(data) as caller:
        assert (data / FILE).stat().st_mode == 0o100600, "a private regular file"
        assert [path for path in data.iterdir() if path.is_socket()] == [], "socket files"
        assert caller.name.startswith((b"snap.host.", b"/")) and caller.name[-32:] != old.name[-32:], "a new name that a snap may bind"
        assert caller.ask(old.request()) == WRONG_TOKEN, "the previous token"
        request = caller.request()
        for at in range(len(caller.token)):
            assert caller.ask(request[:at] + b"x" + request[at + 1 :]) == WRONG_TOKEN, f"a token that differs at {at}"
        in_parts = caller.send(request[:10])
        assert caller.ask(request) == SERVED, "the token"
        in_parts.sendall(request[10:])
        assert in_parts.recv(1) == SERVED, "a request in two parts"
        node.send_signal(signal.SIGUSR1)
        node.wait_for("STOPPED 0")
        assert ((data / FILE).exists(), in_parts.recv(1)) == (False, b""), "the file and a connection after the stop"
        assert caller.token.decode() not in node.output(), "the token in the log"


def test_local_access_is_for_root_and_the_nodes_user(cluster) -> None:
    if os.geteuid() or not shutil.which("setpriv"):
        raise Missing("only root can give files away")
    # Other users may not enter the workspace.
    with TemporaryDirectory(dir="/tmp") as name:
        volume, address = Path(name), free_address()
        os.chown(volume, OWNER, OWNER)
        volume.chmod(0o755)
        copy, data = shutil.copy(cluster.program.command[0], volume), volume / "data"
        owner, other = (
            NodeProgram(["setpriv", f"--reuid={user}", f"--regid={OWNER}", "--clear-groups", copy], cluster.program.environment, volume)
            for user in (OWNER, OTHER)
        )
        with owner.serve(data, address, "--address", address, "--new-cluster"):
            owner.require("status", "--data", data)
            cluster.program.require("status", "--data", data)
            expect_refusal(other, data, f"no permission to read {data / FILE}: run the command as root or as the node's user")
            socket_name = Caller(data).name.decode()
            for path in (data, data / FILE, *([Path(socket_name)] if socket_name[0] == "/" else [])):
                path.chmod(0o777)
            expect_refusal(other, data, "the local node refuses this user")
        with Process([sys.executable, "-c", OTHER_LISTENER, socket_name], os.environ, cluster.folder / "listener.log") as listener:
            listener.wait_for("listening")
            expect_refusal(cluster.program, data, f"belongs to user {OWNER}, but its socket to user {OTHER}")
            listener.wait_for("received b''")


def test_local_access_needs_only_the_same_network_namespace(cluster) -> None:
    wrapper = ["unshare", "--pid", "--fork", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.call([*wrapper, "--net", "true"]):
        raise Missing("no namespaces can be made")
    with start_host(cluster):
        NodeProgram([*wrapper, *cluster.program.command], cluster.program.environment).require("status", "--data", cluster.folder / "1")
        # The socket file of the portable build can be reached from anywhere.
        if not Caller(cluster.folder / "1").name.startswith(b"/"):
            apart = NodeProgram([*wrapper, "--net", *cluster.program.command], cluster.program.environment)
            expect_refusal(apart, cluster.folder / "1", "use nsenter --net")


def test_local_access_dials_only_members(cluster) -> None:
    with start_host(cluster, 1) as leader, start_host(cluster, 2) as spare, Caller(cluster.folder / "1") as caller:
        member = caller.request(tunnelled(spare.address))
        assert caller.ask(member) == NOT_A_MEMBER, "before it is added"
        assert "DIAL" not in leader.output(), "a call of the connect function"
        leader.call("add", id=2, address=tunnelled(spare.address))
        leader.call("add", id=3, address="gone")
        assert [caller.ask(member), caller.ask(caller.request("gone"))] == [PASSED, UNREACHABLE], "members"
        for rest in (b"\xff\xff", b"\x01\0\xff", b"\x05\0gone\0", b"\0\x10" + b"x" * 4096):
            assert caller.ask(caller.token + rest) == NOT_A_MEMBER, f"the address {rest[:8]!r}"
        (cluster.folder / "2/cluster.yaml").write_text(f"- ID: 1\n  Address: {tunnelled(leader.address)}\n")
        with Caller(cluster.folder / "2") as second:
            until("a member that the leader lists", lambda: second.ask(second.request("gone")) == UNREACHABLE)
            assert (second.ask(second.request("stranger")), "stranger" in spare.output()) == (NOT_A_MEMBER, False), "a stranger on a spare"
        leader.call("remove", id=2)
        assert caller.ask(member) == NOT_A_MEMBER, "after its removal"


def test_local_access_keeps_few_silent_callers_briefly(cluster) -> None:
    with start_host(cluster) as node, Caller(cluster.folder / "1") as caller:
        silent = [caller.send(b"") for _ in range(100)]
        assert caller.ask(caller.request()) == SERVED, "a caller behind them"
        assert len(silent) - len(select.select(silent, [], [], 0)[0]) <= WAITING_MAX, "few open connections"
        assert not has_thread(node.pid, "access"), "a thread for them"
        assert silent[-1].recv(1) == b"", "the end of the newest"
        assert sql(cluster, cluster.folder / "1") == ["1"], "afterwards"


def test_local_access_dials_end_with_the_node(cluster) -> None:
    with start_host(cluster, LIBDQLITE_TRACE="3") as node, Caller(cluster.folder / "1") as caller:
        node.call("add", id=2, address="silent/2")
        node.call("add", id=3, address="gone")
        node.call("add", id=4, address="abandoned")
        for _ in range(DIALS_PER_ADDRESS_MAX):
            caller.send(caller.request("silent/2"))
        assert caller.ask(caller.request("silent/2")) == BUSY, "one more dial to a silent member"
        node.wait_for("DIAL silent/2")
        caller.send(caller.request("abandoned")).close()
        assert caller.ask(caller.request("gone")) == UNREACHABLE, "a dial to another member"
        node.wait_for("DIAL gone")
        assert [node.output().count(f"DIAL {name}") for name in ("silent/2", "abandoned")] == [1, 0], "dials in vain"
        node.send_signal(signal.SIGUSR1)

        def is_closed() -> bool:
            try:
                caller.ask(caller.request("gone"))
            except ConnectionError as error:
                return isinstance(error, ConnectionRefusedError)
            return False

        until("the end of the socket", is_closed)
        node.wait_for("STOPPED 0")
        node.wait_for("connect functions did not return")
        node.stop()
        assert "DIAL" not in node.output().partition("STOPPED")[2], "a call of the connect function after the stop"


def test_a_stop_reports_a_dial_to_a_peer_only_after_waiting_for_it(cluster) -> None:
    with start_host(cluster, LIBDQLITE_TRACE="3") as node:
        node.call("add", id=2, address="silent/2")
        node.call("assign", id=2, role=1)
        node.wait_for("DIAL silent/2")
        node.send_signal(signal.SIGUSR1)
        node.wait_for("STOPPED 0")
        node.stop()
        assert node.output().count("connect functions did not return") == 1
