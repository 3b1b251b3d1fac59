"""Client certificates, which are limited to their databases."""

import json
import re
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from harness import ROOT, Failure, GoApp, free_address, until
from harness.tools import wire_client
from harness.waiting import TIMEOUT
from tls.certificates import NAME, expect, files

READ, WRITE = "SELECT * FROM t", "INSERT INTO t VALUES(1)"


def certify(tls):
    tls.tool("certificate", "a")
    tls.tool("certificate", "--client", "writer", "--database", "app", "second")
    tls.tool("certificate", "--client", "reader", "--database", "app", "--read-only")


def serve(tls):
    certify(tls)
    node = tls.node("node", "--pages", "write", *files("1"))
    for database in ("app", "other"):
        tls.sql(node, files("1"), "CREATE TABLE t(a); INSERT INTO t VALUES('row')", database)
    return node


def test_a_client_uses_only_its_databases(tls):
    node = serve(tls)
    for name, database, text, refusal in (
        ("writer", "app", WRITE, None), ("writer", "second", "CREATE TABLE IF NOT EXISTS t(a)", None), ("reader", "app", READ, None),
        ("writer", "other", READ, "no access to the database 'other'"), ("reader", "app", WRITE, "readonly"), ("reader", "app", "BEGIN IMMEDIATE", "readonly"),
    ):
        expect(tls.sql(node, files(name), text, database, ok=not refusal), refusal or "")
        # On a read-only file SQLite begins a read transaction.
        tls.python(node, name, database, text, ok=not refusal or text == "BEGIN IMMEDIATE")
    tls.python(node, "reader", "app", "VACUUM INTO 'copy.db'; ATTACH 'copy.db' AS copy; INSERT INTO copy.t SELECT * FROM main.t")
    expect(tls.python(node, "reader", "app", f"BEGIN IMMEDIATE; {WRITE}", ok=False), "readonly")
    writer = ["--servers", node.address, *files("writer")]
    tls.tool("backup", "--servers", node.address, *files("reader"), "app", "app.db")
    for command in (["backup", *writer, "other", "other.db"], ["backup", *writer, "--all", "all"]):
        expect(tls.tool(*command, ok=False), "not authorized")
    # A file could hold what defensive mode keeps out.
    expect(tls.tool("load", *writer, "--replace", "app", "app.db", ok=False), "not authorized", "needs a machine's certificate")
    report = json.loads(tls.tool("status", "--json", *writer))["members"][0]["report"]
    if "term" not in report or any("bytes" in name for name in report):
        raise Failure(f"a report without sizes expected, found {report}")
    if sorted(report["databases"].split(",")) != ["app", "second"]:
        raise Failure(f"only the client's own databases expected, found {report['databases']}")
    connection = tls.connect(node, "writer", "ca")
    for request in ("connect", "add", "assign", "remove", "transfer", "weight"):
        expect(connection.call(request)["message"], "not authorized")
    connection.send(wire_client.message(67, bytes(8) + (1).to_bytes(8, "little") + wire_client.text("other")))
    connection.recv_raw()
    expect(connection.call("open", filename="other")["message"], "not authorized")


def test_the_command_takes_lists_and_tells_what_it_issued(tls):
    node = serve(tls)
    expect(tls.tool("certificate", "b"), "b: ./2.crt ./2.key\n  has full access; expires on 2")
    said = tls.tool("certificate", "--client", "list", "--days", "9", "--read-only", "--database", "app, other,", "a\\,b")
    end = ssl.cert_time_to_seconds(tls.run("openssl", "x509", "-in", "list.crt", "-noout", "-enddate").strip().split("=")[1])
    expect(said, f'may only read "app", "other", "a,b"; expires on {time.strftime("%Y-%m-%d", time.gmtime(end))}\n')
    for database in ("app", "other"):
        tls.sql(node, files("list"), READ, database)


def test_a_revoked_client_loses_its_connections_and_no_other_does(tls, debian, c_suite):
    node = serve(tls)
    for kind in ("crt", "key"):
        tls.join(f"earlier.{kind}", f"writer.{kind}")
    tls.tool("certificate", "--client", "writer", "--database", "app")
    earlier, writer, reader = (tls.connect(node, name, "ca") for name in ("earlier", "writer", "reader"))
    for connection in (earlier, writer, reader):
        connection.call("open", filename="app")
    expect(writer.call("exec_sql", db=0, sql="BEGIN; DELETE FROM t")["response"], "result")
    for name, cause in (("1", "reserved"), ("nobody", "found none")):
        expect(tls.tool("certificate", "--revoke", name, ok=False), cause)
    expect(tls.tool("certificate", "--revoke", "writer"), "./1.crt\n", "writer: revoked the certificate")
    node.wait_for("is closed: its certificate is revoked", count=2)
    for connection in (earlier, writer):
        # The failure stays in the thread's queue of OpenSSL errors, where Python would blame the next connection for it.
        with suppress(OSError, EOFError), ThreadPoolExecutor() as pool:
            raise Failure(f"a revoked client gets the answer {pool.submit(connection.call, 'leader').result()}")
    expect(tls.sql(node, files("1"), f"{WRITE}; {READ}"), "row")
    expect(reader.query(READ)["response"], "rows")
    expect(tls.sql(node, files("writer"), READ, ok=False), "on a revocation list")
    # The list outlasts a renewal and a later revocation, and is one that OpenSSL reads.
    tls.tool("certificate", "a")
    tls.tool("certificate", "--client", "writer", "--database", "app")
    tls.tool("certificate", "--revoke", "reader")
    by_ca = tls.node("by-ca", "--cert", "1.crt", "--key", "1.key", "--ca", "ca.crt")
    for server in (node, by_ca):
        if (admitted := [name for name in ("earlier", "reader", "writer") if tls.admits(server, name, "ca")]) != ["writer"]:
            raise Failure(f"admitted: {admitted}")
    if (tls.folder / "1.crt").read_text().count("BEGIN X509 CRL") != 1:
        raise Failure("a new list must replace the old one")
    expect(tls.run("openssl", "verify", "-crl_check", "-CAfile", "ca.crt", "reader.crt", ok=False), "certificate revoked")
    tls.run(debian(c_suite) / "run", "dqlite", "--timeout=40000", "-s", node.address, "-c", "1.crt", "-k", "1.key", "app", READ)


def test_the_limits_are_read_at_any_length_and_from_other_tools(tls):
    node = serve(tls)
    # The length of the extension takes one, two and three bytes.
    for count in (1, 2, 5, 255):
        tls.tool("certificate", "--client", "many", "--database", "app", *[f"{number:060}" for number in range(count)])
        tls.sql(node, files("many"), READ)
    oid = re.search(r"`(1\.2\.840[\d.]+)`", (ROOT / "docs/reference/certificates.md").read_text())[1]
    value = "DER:3010" + "".join(f"0c{len(text):02x}{text.encode().hex()}" for text in ("read-only", "app"))
    for name, extension in (("right", f"critical,{value}"), ("not-critical", value), ("malformed", "critical,DER:0500")):
        tls.openssl(name, by="ca", extensions=["subjectAltName=DNS:dqlite", f"{oid}={extension}"])
        if tls.admits(node, name, "ca") != (name == "right"):
            raise Failure(f"{name}: wrongly admitted or refused")
    expect(tls.sql(node, files("right", "ca"), WRITE, ok=False), "readonly")
    # Being listed gives it no more rights.
    tls.join("listed.crt", "reader.crt")
    listing = tls.node("listing", *files("1", "listed"))
    expect(tls.sql(listing, files("reader"), READ, "other", ok=False), "not authorized")


def test_a_node_that_waits_for_its_peers_serves_nothing_and_logs_refusals(tls, cluster):
    certify(tls)
    address = free_address()
    node = cluster.serve("node", address, "--peers", f"{address},{free_address()}", *files("1"), wait=False)
    node.wait_for("waiting")
    expect(tls.connect(node, "writer", "ca").call("open", filename="app")["message"], "waits for its peers")
    tls.openssl("stranger")
    if tls.admits(node, "stranger", "ca"):
        raise Failure("a stranger is admitted")
    node.wait_for("is refused: its certificate is from an unknown CA")


def test_a_client_certificate_is_no_node(tls):
    certify(tls)
    expect(tls.refused_start(*files("writer")), "found one of a client")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tls.folder / "writer.crt", tls.folder / "writer.key")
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
            said = tls.tool("sql", "--servers", f"127.0.0.1:{listener.getsockname()[1]}", *files(name), "app", READ, ok=False)
            expect(said, "that of a client, not of a node")


def test_bad_names_are_refused_and_replace_nothing(tls):
    certify(tls)
    tls.openssl("foreign", extensions=[NAME])
    before = {path: path.read_bytes() for path in tls.folder.iterdir()}
    for name, cause in (("ca", "reserved"), ("1", "reserved"), ("../x", "letters"), ("", "letters"), ("a" * 65, "up to 64"), ("foreign", "something else")):
        expect(tls.tool("certificate", "--client", name, "--database", "app", ok=False), cause)
    for options, cause in (
        (["--client", "x"], "--database"), (["--client", "x", "--database", ""], "1 to 504"), (["--read-only", "a"], "--read-only"),
        (["--client", "x", "--database", *map(str, range(257))], "1 to 256"), (["a", "--database", "app"], "--database"),
    ):
        expect(tls.tool("certificate", *options, ok=False), cause)
    if before != {path: path.read_bytes() for path in tls.folder.iterdir()}:
        raise Failure("files have changed")


def test_debians_shell_works_and_its_node_refuses(tls, cluster, debian, c_suite):
    node = serve(tls)

    def shell(server, name, database, text, ok=True):
        return tls.run(debian(c_suite) / "run", "dqlite", "--timeout=40000", "-s", server.address, "-c", f"{name}.crt", "-k", f"{name}.key", database, text, ok=ok)

    shell(node, "writer", "app", WRITE)
    expect(shell(node, "reader", "app", READ), "row")
    expect(shell(node, "reader", "app", ".cluster"), node.address)
    expect(shell(node, "reader", "app", WRITE, ok=None), "readonly")
    expect(shell(node, "writer", "app", f".remove {node.address}", ok=None), "not authorized")
    demo = cluster.start(cluster.new(host=GoApp(c_suite, c_suite)), "-c", str(tls.folder / "1.crt"), "-k", str(tls.folder / "1.key"), wait=False)
    tls.tool("certificate", "b")
    until("the Go node", lambda: tls.admits(demo, "2", "ca"))
    if tls.admits(demo, "writer", "ca"):
        raise Failure("go-dqlite accepts a client certificate")
    expect(tls.sql(demo, files("writer"), READ, ok=False), "go-dqlite and older nodes refuse")
