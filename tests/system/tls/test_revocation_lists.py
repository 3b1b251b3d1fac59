"""Revocation lists as tools and people append them: each takes effect or is an error."""

import base64
import re
import ssl
import textwrap

from harness import Failure, until
from tls.certificates import CA, expect, files

COUNT = "1 certificate(s) revoked"


def revoke(tls) -> tuple[bytes, bytes, bytes]:
    """Returns the node's file without a list, and the list that revokes `thief` in PEM and in DER."""
    tls.tool("certificate", "a")
    for name in ("thief", "honest"):
        tls.tool("certificate", "--client", name, "--database", "app")
    own = (tls.folder / "1.crt").read_bytes()
    tls.tool("certificate", "--revoke", "thief")
    pem = tls.run("openssl", "crl", "-in", "ca.crt").encode()
    return own, pem, base64.b64decode(pem.split(b"-----")[2])


def install(tls, content: bytes) -> None:
    (tls.folder / "new").write_bytes(content)
    (tls.folder / "new").replace(tls.folder / "1.crt")


def revoke_with_openssl(tls, name: str) -> None:
    """Writes list.crt, in which the CA `root` revokes this certificate."""
    (tls.folder / "index").touch()
    (tls.folder / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=9\n")
    for action in (["-revoke", f"{name}.crt"], ["-gencrl", "-out", "list.crt"]):
        tls.run("openssl", "ca", "-config", "ca.cnf", "-cert", "root.crt", "-keyfile", "root.key", *action)


def is_closed(connection) -> bool:
    try:
        connection.call("leader")
    except (ConnectionError, EOFError, ssl.SSLError):
        return True
    return False


def block(der: bytes) -> bytes:
    return b"-----BEGIN X509 CRL-----\n" + base64.encodebytes(der) + b"-----END X509 CRL-----\n"


def test_a_list_takes_effect_however_it_is_appended(tls) -> None:
    own, pem, _ = revoke(tls)
    # What is no list stays harmless.
    description = tls.run("openssl", "x509", "-in", "ca.crt", "-text").encode()
    plain = b"# caf\xe9: append the X509 CRL below\n" + own + description + (tls.folder / "1.key").read_bytes() + b"\x1a\0"
    install(tls, plain)
    node = tls.node("node", *files("1"))
    forms = {
        "after no line end": own.rstrip() + pem.rstrip(),
        "twice": own + pem + pem,
        "first": pem + own,
        "indented": own + textwrap.indent(pem.decode(), " \t").encode(),
        "with CR LF": own + pem.replace(b"\n", b"\r\n"),
        "with CR": own + pem.replace(b"\n", b"\r"),
        "on one line": own.rstrip() + b" " + pem.replace(b"\n", b" "),
        "with a short label": own + pem.replace(b"X509 CRL", b"CRL"),
        "with a description": own + tls.run("openssl", "crl", "-in", "ca.crt", "-text").encode(),
        **{encoding: own + pem.decode().encode(encoding) for encoding in ("utf-8-sig", "utf-16", "utf-16-le", "utf-16-be")},
    }
    for form, listed in forms.items():
        install(tls, plain)
        until("the end of the revocation", lambda: tls.admits(node, "thief", "ca"))
        logged = node.output().count(COUNT)
        install(tls, listed)
        if (admitted := [name for name in ("thief", "honest") if tls.admits(node, name, "ca")]) != ["honest"]:
            raise Failure(f"{form}: admitted {admitted}")
        node.wait_for(COUNT, logged + 1)


def test_a_list_that_cannot_be_read_is_an_error(tls) -> None:
    own, pem, der = revoke(tls)
    lines = pem.splitlines(keepends=True)
    # The last UTCTime is that of the entry.
    entry = list(re.finditer(rb"\x17\x0d\d{12}Z", der))[-1].start()
    for appended, cause in (
        (der, "binary data"),
        (pem + der[:40], "binary data"),
        (base64.encodebytes(der), "BEGIN line"),
        (base64.b64encode(pem), "BEGIN line"),
        (base64.b64encode(own + pem), "BEGIN line"),
        (own.split(b"-----")[2] + base64.encodebytes(der), "BEGIN line"),
        (pem.replace(b"-----", "\N{EM DASH}".encode()), "BEGIN line"),
        (b"".join(lines[2:]), "BEGIN line"),
        (b"".join(lines[:-1]), "END line"),
        (b" " + b"".join(lines[:-1]), "END line"),
        (b"".join(lines[:-1]) + pem, "END line"),
        (b" " + pem.replace(b"\n", b"\\n"), "malformed"),
        (block(b""), "malformed"),
        (block(der[:-9]), "malformed"),
        (block(der[:entry] + b"\x04" + der[entry + 1 :]), "malformed"),
        (block(der + der), "more data"),
        (tls.run("openssl", "crl2pkcs7", "-in", "ca.crt").encode(), "PKCS#7"),
    ):
        (tls.folder / "bad.crt").write_bytes(own + appended)
        for options in (["--cert", "bad.crt", "--key", "1.key"], files("1", "bad")):
            expect(tls.refused_start(*options), "bad.crt: ", cause)
    node = tls.node("node", *files("1"))
    node.wait_for(COUNT)
    connection = tls.connect(node, "honest", "ca")
    expect(connection.call("leader")["response"], "server")
    install(tls, own + der)
    if tls.admits(node, "thief", "ca") or tls.admits(node, "honest", "ca"):
        raise Failure("the list may name any certificate")
    node.wait_for("all connections are refused until the revocation list can be read: 1.crt: expected PEM, found binary data")
    expect(tls.tool("status", "--servers", node.address, *files("honest"), ok=False), "revocation list that it cannot read")
    until("the end of the open connection", lambda: is_closed(connection))
    install(tls, own + pem)
    assert [name for name in ("thief", "honest") if tls.admits(node, name, "ca")] == ["honest"]


def test_a_list_takes_effect_although_its_certificate_is_unusable(tls) -> None:
    own, pem, _ = revoke(tls)
    install(tls, own)
    node = tls.node("node", *files("1"))
    connection = tls.connect(node, "thief", "ca")
    expect(connection.call("leader")["response"], "server")
    # The key does not fit the first file, and the second is empty.
    for content in ((tls.folder / "honest.crt").read_bytes() + pem, b""):
        install(tls, content)
        assert [name for name in ("thief", "honest") if tls.admits(node, name, "ca")] == ["honest"]
    node.wait_for("the last certificate stays in use")
    until("the end of the open connection", lambda: is_closed(connection))


def test_a_revoked_machine_gets_no_more_data(tls) -> None:
    tls.openssl("root", extensions=CA)
    for name in "12":
        tls.openssl(name, by="root")
    tls.join("trusted.crt", "root.crt")
    # With one voter, the leader stays the same.
    leader = tls.node("leader", *files("1", "trusted"), "--voters", "1", "--log-level", "info")
    stolen = tls.node("stolen", *files("2", "root"), join=leader)

    def stores(text: str) -> bool:
        return any(text.encode() in path.read_bytes() for path in stolen.directory.glob("open-*"))

    tls.sql(leader, files("1", "root"), "CREATE TABLE t(a)")

    def replicates() -> bool:
        tls.sql(leader, files("1", "root"), "INSERT INTO t VALUES('before the revocation')")
        return stores("before the revocation")

    until("a row in the log of the stand-by", replicates)
    revoke_with_openssl(tls, "2")
    tls.join("trusted.crt", "root.crt", "list.crt")
    leader.wait_for("a connection to 127.0.0.1 is closed: its certificate is revoked")
    leader.wait_for(f"{stolen.address} cannot be reached: its certificate is revoked")
    tls.sql(leader, files("1", "root"), "INSERT INTO t VALUES('after the revocation')")
    assert not stores("after the revocation")


def test_data_that_could_hide_a_list_is_refused_until_it_is_converted(tls) -> None:
    own, _, der = revoke(tls)
    certificate = base64.b64decode(own.split(b"-----")[2])
    bundle = tls.run("openssl", "crl2pkcs7", "-nocrl", "-certfile", "honest.crt").encode()
    for appended, kind in (
        (bytes(range(256)), "binary data"),
        (certificate, "binary data"),
        (base64.b64decode(bundle.split(b"-----")[2]), "binary data"),
        (bundle, "PKCS#7"),
        (base64.encodebytes(certificate), "base64 without a BEGIN line"),
        (base64.b64encode(own), "base64 without a BEGIN line"),
    ):
        install(tls, own + appended)
        expect(tls.refused_start(*files("1")), "1.crt: ", f"found {kind}: remove it, or ")
    (tls.folder / "list.der").write_bytes(der)
    tls.run("openssl", "crl2pkcs7", "-in", "ca.crt", "-out", "list.p7b")
    for number, converted in enumerate(
        (
            tls.run("openssl", "crl", "-inform", "DER", "-in", "list.der").encode(),
            tls.run("openssl", "pkcs7", "-print_certs", "-in", "list.p7b").encode(),
            block(der),
        )
    ):
        install(tls, own + converted)
        node = tls.node(f"node-{number}", *files("1"))
        assert [name for name in ("thief", "honest") if tls.admits(node, name, "ca")] == ["honest"]


def test_a_revoked_intermediate_ca_locks_out_all_below_it(tls) -> None:
    for name, issuer in (("root", None), ("good", "root"), ("stolen", "root"), ("below", "stolen")):
        tls.openssl(name, issuer, CA)
    # A revoked CA that is sent along, but is not part of the path, does no harm.
    for name, chain in {"own": ["root"], "honest": ["good", "stolen"], "thief": ["stolen"], "deep": ["below", "stolen"]}.items():
        tls.openssl(name, chain[0])
        tls.join(f"{name}.crt", *[f"{it}.crt" for it in (name, *chain)])
    tls.openssl("bare", "below")
    revoke_with_openssl(tls, "stolen")

    def trust(*names: str) -> None:
        install(tls, b"".join((tls.folder / f"{name}.crt").read_bytes() for name in names))

    for trusted, thieves in ((["root"], ["thief", "deep"]), (["below", "stolen", "root"], ["thief", "deep", "bare"])):
        trust(*trusted)
        node = tls.node(f"node-{trusted[0]}", *files("own", "1"), "--log-level", "info")
        connections = [tls.connect(node, name, "root") for name in ("honest", *thieves)]
        for connection in connections:
            expect(connection.call("leader")["response"], "server")
        trust(*trusted, "list")
        if (admitted := [name for name in ("honest", *thieves) if tls.admits(node, name, "root")]) != ["honest"]:
            raise Failure(f"trusting {trusted}: admitted {admitted}")
        node.wait_for("is closed: its certificate is revoked", len(thieves))
        expect(connections[0].call("leader")["response"], "server")
