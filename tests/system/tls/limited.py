"""Client certificates, which are limited to their databases."""

import json
import re
import socket
import ssl
import threading
import time
from contextlib import suppress

from harness import ROOT, Failure, free_address, until
from harness.tools import wire_client
from harness.waiting import TIMEOUT
from scene import NAME, expect, files

READ, WRITE = "SELECT * FROM t", "INSERT INTO t VALUES(1)"


def certify(scene):
    scene.tool("certificate", "a")
    scene.tool("certificate", "--client", "writer", "--database", "app", "second")
    scene.tool("certificate", "--client", "reader", "--database", "app", "--read-only")


def serve(scene):
    certify(scene)
    node = scene.node("node", "--pages", "write", *files("1"))
    for database in ("app", "other"):
        scene.sql(node, files("1"), "CREATE TABLE t(a); INSERT INTO t VALUES('row')", database)
    return node


def a_client_uses_only_its_databases(scene):
    node = serve(scene)
    for name, database, text, refusal in (
        ("writer", "app", WRITE, None), ("writer", "second", "CREATE TABLE IF NOT EXISTS t(a)", None), ("reader", "app", READ, None),
        ("writer", "other", READ, "no access to the database 'other'"), ("reader", "app", WRITE, "readonly"), ("reader", "app", "BEGIN IMMEDIATE", "readonly"),
    ):
        expect(scene.sql(node, files(name), text, database, ok=not refusal), refusal or "")
        # On a read-only file SQLite begins a read transaction.
        scene.python(node, name, database, text, ok=not refusal or text == "BEGIN IMMEDIATE")
    scene.python(node, "reader", "app", "VACUUM INTO 'copy.db'; ATTACH 'copy.db' AS copy; INSERT INTO copy.t SELECT * FROM main.t")
    expect(scene.python(node, "reader", "app", f"BEGIN IMMEDIATE; {WRITE}", ok=False), "readonly")
    cluster = ["--servers", node.address, *files("writer")]
    scene.tool("backup", "--servers", node.address, *files("reader"), "app", "app.db")
    for command in (["backup", *cluster, "other", "other.db"], ["backup", *cluster, "--all", "all"]):
        expect(scene.tool(*command, ok=False), "not authorized")
    # A file could hold what defensive mode keeps out.
    expect(scene.tool("load", *cluster, "--replace", "app", "app.db", ok=False), "not authorized", "needs a machine's certificate")
    report = json.loads(scene.tool("status", "--json", *cluster))["members"][0]["report"]
    if "term" not in report or any("bytes" in name for name in report):
        raise Failure(f"a report without sizes expected, found {report}")
    if sorted(report["databases"].split(",")) != ["app", "second"]:
        raise Failure(f"only the client's own databases expected, found {report['databases']}")
    connection = scene.connect(node, "writer", "ca")
    for request in ("connect", "add", "assign", "remove", "transfer", "weight"):
        expect(connection.call(request)["message"], "not authorized")
    connection.send(wire_client.message(67, bytes(8) + (1).to_bytes(8, "little") + wire_client.text("other")))
    connection.recv_raw()
    expect(connection.call("open", filename="other")["message"], "not authorized")


def the_command_takes_lists_and_tells_what_it_issued(scene):
    node = serve(scene)
    expect(scene.tool("certificate", "b"), "b: ./2.crt ./2.key\n  has full access; expires on 2")
    said = scene.tool("certificate", "--client", "list", "--days", "9", "--read-only", "--database", "app, other,", "a\\,b")
    end = ssl.cert_time_to_seconds(scene.run("openssl", "x509", "-in", "list.crt", "-noout", "-enddate").strip().split("=")[1])
    expect(said, f'may only read "app", "other", "a,b"; expires on {time.strftime("%Y-%m-%d", time.gmtime(end))}\n')
    for database in ("app", "other"):
        scene.sql(node, files("list"), READ, database)


def a_revoked_client_loses_its_connections_and_no_other_does(scene):
    node = serve(scene)
    for kind in ("crt", "key"):
        scene.join(f"earlier.{kind}", f"writer.{kind}")
    scene.tool("certificate", "--client", "writer", "--database", "app")
    earlier, writer, reader = (scene.connect(node, name, "ca") for name in ("earlier", "writer", "reader"))
    for connection in (earlier, writer, reader):
        connection.call("open", filename="app")
    expect(writer.call("exec_sql", db=0, sql="BEGIN; DELETE FROM t")["response"], "result")
    for name, cause in (("1", "reserved"), ("nobody", "found none")):
        expect(scene.tool("certificate", "--revoke", name, ok=False), cause)
    expect(scene.tool("certificate", "--revoke", "writer"), "./1.crt\n", "writer: revoked the certificate")
    node.wait_for("is closed: its certificate is revoked", count=2)
    for connection in (earlier, writer):
        with suppress(OSError, EOFError):
            raise Failure(f"a revoked client gets the answer {connection.call('leader')}")
    expect(scene.sql(node, files("1"), f"{WRITE}; {READ}"), "row")
    expect(reader.query(READ)["response"], "rows")
    expect(scene.sql(node, files("writer"), READ, ok=False), "on a revocation list")
    # The list outlasts a renewal and a later revocation, and is one that OpenSSL reads.
    scene.tool("certificate", "a")
    scene.tool("certificate", "--client", "writer", "--database", "app")
    scene.tool("certificate", "--revoke", "reader")
    by_ca = scene.node("by-ca", "--cert", "1.crt", "--key", "1.key", "--ca", "ca.crt")
    for server in (node, by_ca):
        if (admitted := [name for name in ("earlier", "reader", "writer") if scene.admits(server, name, "ca")]) != ["writer"]:
            raise Failure(f"admitted: {admitted}")
    if (scene.folder / "1.crt").read_text().count("BEGIN X509 CRL") != 1:
        raise Failure("a new list must replace the old one")
    expect(scene.run("openssl", "verify", "-crl_check", "-CAfile", "ca.crt", "reader.crt", ok=False), "certificate revoked")
    if scene.peers:
        scene.run(scene.peers / "run", "dqlite", "-s", node.address, "-c", "1.crt", "-k", "1.key", "app", READ)


def the_limits_are_read_at_any_length_and_from_other_tools(scene):
    node = serve(scene)
    # The length of the extension takes one, two and three bytes.
    for count in (1, 2, 5, 255):
        scene.tool("certificate", "--client", "many", "--database", "app", *[f"{number:060}" for number in range(count)])
        scene.sql(node, files("many"), READ)
    oid = re.search(r"`(1\.2\.840[\d.]+)`", (ROOT / "docs/tls.md").read_text())[1]
    value = "DER:3010" + "".join(f"0c{len(text):02x}{text.encode().hex()}" for text in ("read-only", "app"))
    for name, extension in (("right", f"critical,{value}"), ("not-critical", value), ("malformed", "critical,DER:0500")):
        scene.openssl(name, by="ca", extensions=["subjectAltName=DNS:dqlite", f"{oid}={extension}"])
        if scene.admits(node, name, "ca") != (name == "right"):
            raise Failure(f"{name}: wrongly admitted or refused")
    expect(scene.sql(node, files("right", "ca"), WRITE, ok=False), "readonly")
    # Being listed gives it no more rights.
    scene.join("listed.crt", "reader.crt")
    listing = scene.node("listing", *files("1", "listed"))
    expect(scene.sql(listing, files("reader"), READ, "other", ok=False), "not authorized")


def a_node_that_waits_for_its_peers_serves_nothing_and_logs_refusals(scene):
    certify(scene)
    address = free_address()
    node = scene.start("node", [scene.program, "--data", "node", "--address", address, "--peers", f"{address},{free_address()}", *files("1")], address)
    node.wait_for("waiting")
    expect(scene.connect(node, "writer", "ca").call("open", filename="app")["message"], "waits for its peers")
    scene.openssl("stranger")
    if scene.admits(node, "stranger", "ca"):
        raise Failure("a stranger is admitted")
    node.wait_for("is refused: its certificate is from an unknown CA")


def a_client_certificate_is_no_node(scene):
    certify(scene)
    expect(scene.refused_start(*files("writer")), "found one of a client")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(scene.folder / "writer.crt", scene.folder / "writer.key")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT)

        def answer():
            # A client that is slow tries again.
            while True:
                try:
                    client = listener.accept()[0]
                except OSError:
                    return
                try:
                    with context.wrap_socket(client, server_side=True) as secured:
                        secured.recv(8)
                except OSError:
                    pass

        threading.Thread(target=answer, daemon=True).start()
        for name in ("1", "writer"):
            said = scene.tool("sql", "--servers", f"127.0.0.1:{listener.getsockname()[1]}", *files(name), "app", READ, ok=False)
            expect(said, "that of a client, not of a node")


def bad_names_are_refused_and_replace_nothing(scene):
    certify(scene)
    scene.openssl("foreign", extensions=[NAME])
    before = {path: path.read_bytes() for path in scene.folder.iterdir()}
    for name, cause in (("ca", "reserved"), ("1", "reserved"), ("../x", "letters"), ("", "letters"), ("a" * 65, "up to 64"), ("foreign", "something else")):
        expect(scene.tool("certificate", "--client", name, "--database", "app", ok=False), cause)
    for options, cause in (
        (["--client", "x"], "--database"), (["--client", "x", "--database", ""], "1 to 504"), (["--read-only", "a"], "--read-only"),
        (["--client", "x", "--database", *map(str, range(257))], "1 to 256"), (["a", "--database", "app"], "--database"),
    ):
        expect(scene.tool("certificate", *options, ok=False), cause)
    if before != {path: path.read_bytes() for path in scene.folder.iterdir()}:
        raise Failure("files have changed")


def debians_shell_works_and_its_node_refuses(scene):
    node = serve(scene)

    def shell(server, name, database, text, ok=True):
        return scene.run(scene.peers / "run", "dqlite", "-s", server.address, "-c", f"{name}.crt", "-k", f"{name}.key", database, text, ok=ok)

    shell(node, "writer", "app", WRITE)
    expect(shell(node, "reader", "app", READ), "row")
    expect(shell(node, "reader", "app", ".cluster"), node.address)
    expect(shell(node, "reader", "app", WRITE, ok=None), "readonly")
    expect(shell(node, "writer", "app", f".remove {node.address}", ok=None), "not authorized")
    address = free_address()
    demo = scene.start("demo", [scene.peers / "run", "dqlite-demo", "--api", free_address(), "--db", address, "--dir", "demo", "-c", "1.crt", "-k", "1.key"], address)
    scene.tool("certificate", "b")
    until("the Go node", lambda: scene.admits(demo, "2", "ca"))
    if scene.admits(demo, "writer", "ca"):
        raise Failure("go-dqlite accepts a client certificate")
    expect(scene.sql(demo, files("writer"), READ, ok=False), "go-dqlite and older nodes refuse")


def an_earlier_release_refuses(scene):
    certify(scene)
    scene.tool("certificate", "b")
    old = {"LD_LIBRARY_PATH": str(scene.old)}
    scene.join("listed.crt", "writer.crt")
    for name, authority in (("signed", None), ("listed", "listed")):
        node = scene.node(name, *files("1", authority), program=scene.old / "dqlite-node", **old)
        if scene.admits(node, "writer", "ca") or not scene.admits(node, "2", "ca"):
            raise Failure(f"{name}: only the certificate of a machine must be accepted")
    # That library could not enforce the limits.
    start = [scene.program, "--data", "library", "--address", free_address(), "--new-cluster", *files("1")]
    expect(scene.run(*start, ok=False, **old), "undefined symbol")


TESTS = [
    a_client_uses_only_its_databases,
    the_command_takes_lists_and_tells_what_it_issued,
    a_revoked_client_loses_its_connections_and_no_other_does,
    the_limits_are_read_at_any_length_and_from_other_tools,
    a_node_that_waits_for_its_peers_serves_nothing_and_logs_refusals,
    a_client_certificate_is_no_node,
    bad_names_are_refused_and_replace_nothing,
]
