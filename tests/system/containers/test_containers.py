"""Runs the examples for containers in namespaces, and clusters whose name servers fail."""

import http.client
import json
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from containers import manifests
from harness import until

ROWS = ["dqlite-node", "sql", "--format", "csv", "app", "SELECT a FROM t"]


def voters(container):
    """The IDs of the voters of a healthy cluster of three; False as long as there is none."""
    status = json.loads(container.run("dqlite-node", "status", "--json").stdout)
    ids = [member["id"] for member in status["members"] if member["role"] == "voter"]
    return status["state"] == "healthy" and len(ids) == 3 and ids


@pytest.mark.full
def test_compose(engine):
    """`up`, the manual's commands, `down`, and `up` again with other IP addresses."""
    names = [name for name, service in manifests.services().items() if "healthcheck" in service]

    def up():
        for job in {job for name in names for job in manifests.services()[name]["depends_on"]}:
            engine.start(manifests.service(engine, job)).wait()
        nodes = {name: engine.start(manifests.service(engine, name)) for name in names}
        for name, node in nodes.items():
            kind, *check = manifests.services()[name]["healthcheck"]["test"]
            assert kind == "CMD"
            until(f"the health of {name}", lambda node=node, check=check: node.run(*check).returncode == 0)
        until("three voters", lambda: voters(nodes[names[0]]))
        return nodes

    nodes = up()
    for name, *command in manifests.documented("docker compose -f examples/containers/compose.yaml exec "):
        nodes[name].output(*command)
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda node: node.stop(), nodes.values()))
    assert up()[names[-1]].output(*ROWS) == "a\nhello\n"


def probe(pod, kind):
    """The HTTP status of a probe of the StatefulSet; None without an answer."""
    container = manifests.pod_container()
    get = container[f"{kind}Probe"]["httpGet"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
    connection = http.client.HTTPConnection(pod.address, port, timeout=5)
    try:
        connection.request("GET", get["path"])
        return connection.getresponse().status
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def wait_for_probes(pod, *kinds):
    for kind in kinds:
        until(f"the {kind} probe of {pod.log}", lambda kind=kind: probe(pod, kind) == 200)


def test_stateful_set(engine):
    """A pod that is scheduled long before the others, the manual's commands, a rolling update, and a lost volume."""
    work = engine.volume("work")
    (arguments,) = manifests.documented("dqlite-node ")
    library = {"LD_LIBRARY_PATH": str(engine.programs["lib/libdqlitevfs.so"].parent)}
    subprocess.run([engine.programs["bin/dqlite-node"], *arguments], cwd=work, env=library, check=True, capture_output=True)
    ((secret, _, certificate, _, key),) = manifests.documented("kubectl create secret tls ")
    for source, name in ((certificate, "tls.crt"), (key, "tls.key")):
        shutil.copy(work / source, engine.volume(f"secret-{secret}") / name)

    def start(ordinal):
        return engine.start(manifests.pod(engine, ordinal))

    early = start(0)
    wait_for_probes(early, "startup", "liveness")
    assert probe(early, "readiness") == 503
    early.stop()
    pods = [start(ordinal) for ordinal in range(manifests.resource("StatefulSet")["spec"]["replicas"])]
    for pod in pods:
        wait_for_probes(pod, "startup", "liveness", "readiness")
    before = until("three voters", lambda: voters(pods[0]))
    for name, _, *command in manifests.documented("kubectl exec "):
        pods[int(name.rsplit("-", 1)[1])].output(*command)
    for ordinal in reversed(range(len(pods))):
        pods[ordinal].stop()
        if ordinal == 0:
            shutil.rmtree(engine.volume("data-dqlite-0"))
        pods[ordinal] = start(ordinal)
        wait_for_probes(pods[ordinal], "startup", "readiness")
    after = until("three voters", lambda: voters(pods[0]))
    assert after[0] != before[0] and after[1:] == before[1:], (before, after)
    assert pods[0].output(*ROWS) == "a\nhello\n"


def test_name_servers(engine):
    """With the first name server down each look-up takes 5 s; with both down, none succeeds."""

    def start(name, *arguments):
        environment = {"DQLITE_NODE_INSECURE": "1", "DQLITE_NODE_PAGES": "write", "DQLITE_NODE_ADDRESS": f"{name}:9001"}
        node = engine.start(manifests.image(name, list(arguments), environment, {"/var/lib/dqlite": (engine.volume(name), False)}))
        node.wait_for_line("serves at")
        return node

    def sql(container, text):
        return container.output("dqlite-node", "sql", "--servers", "one:9001", "--timeout", "3", "--format", "csv", "app", text)

    one = start("one", "--new-cluster")
    until("a leader", lambda: one.run("dqlite-node", "status", "--servers", "one:9001").returncode == 0)
    sql(one, "CREATE TABLE t(a)")
    client = manifests.image("client", [], {}, {})
    client.command = ["sleep", "600"]
    client = engine.start(client)
    engine.silent.add(engine.name_servers[0])
    program = "import sqlite3; db = sqlite3.connect('dqlite://one:9001/app'); db.execute('SELECT * FROM t')"
    with ThreadPoolExecutor() as pool:
        command = pool.submit(sql, client, "SELECT count(*) AS n FROM t")
        linked = pool.submit(client.output, "python3", "-c", program, LD_PRELOAD="/usr/local/lib/libdqlitevfs.so")
        two = start("two", "--join", "one:9001")
        assert command.result() == "n\n0\n" and linked.result() == ""

    def has_two_voters():
        return (engine.volume("one") / "node/node-store").read_text().count("voter") == 2

    until("two voters", has_two_voters)
    # The second node finds the first in its /etc/hosts. The first has only the address that it saw last.
    engine.silent.update(engine.name_servers)
    two.kill()
    two.spec.hosts = f"{one.address} one\n"
    two = engine.start(two.spec, two.address)
    # Either may be elected, and only the second container can look up both.
    write = ["dqlite-node", "sql", "--servers", "one:9001", "app", "INSERT INTO t VALUES(1)"]
    until("a write without name servers", lambda: two.run(*write).returncode == 0)


def test_own_name(engine):
    """Debian's /etc/hosts."""
    spec = manifests.image("db1", [], {}, {"/var/lib/dqlite": (engine.volume("db1"), False)})
    del spec.environment["DQLITE_NODE_BIND"]
    spec.command = ["sh", "-c", "echo 127.0.1.1 db1 > /etc/hosts && exec dqlite-node --address db1:9001 --new-cluster"]
    engine.start(spec).wait_for_line("db1 is the loopback address 127.0.1.1")
