"""Revocation lists as tools and people append them: each takes effect or is an error."""

import base64
import re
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
    install(tls, own + der)
    if tls.admits(node, "thief", "ca") or not tls.admits(node, "honest", "ca"):
        raise Failure("the last good files must stay in use")
    expect(node.output(), "the last certificate stays in use", "binary data")


def test_other_appended_data_gets_a_warning(tls) -> None:
    own, pem, _ = revoke(tls)
    certificate = base64.b64decode(own.split(b"-----")[2])
    bundle = tls.run("openssl", "crl2pkcs7", "-nocrl", "-certfile", "honest.crt").encode()
    client = (tls.folder / "honest.crt").read_bytes()
    install(tls, own + b"\x01")
    node = tls.node("node", *files("1"))
    forms = (
        (bytes(range(256)), "binary data"),
        (certificate, "binary data"),
        (base64.b64decode(bundle.split(b"-----")[2]), "binary data"),
        (bundle, "PKCS#7"),
        (base64.encodebytes(certificate), "base64 without a BEGIN line"),
        (base64.b64encode(own), "base64 without a BEGIN line"),
    )
    for listed in (b"", b"\n" + pem):
        for appended, kind in forms:
            logged = node.output().count(warning := f"1.crt: {kind} is ignored")
            install(tls, own + appended + listed)
            if tls.admits(node, "thief", "ca") == bool(listed):
                raise Failure(f"{kind}: only a list after it must lock the client out")
            node.wait_for(warning, logged + 1)
    for appended, _ in forms:
        (tls.folder / "honest.crt").write_bytes(client + appended)
        expect(tls.sql(node, files("honest"), "SELECT 6 * 7"), "42")


def test_a_revoked_intermediate_ca_locks_out_all_below_it(tls) -> None:
    for name, issuer in (("root", None), ("good", "root"), ("stolen", "root"), ("below", "stolen")):
        tls.openssl(name, issuer, CA)
    # A revoked CA that is sent along, but is not part of the path, does no harm.
    for name, chain in {"own": ["root"], "honest": ["good", "stolen"], "thief": ["stolen"], "deep": ["below", "stolen"]}.items():
        tls.openssl(name, chain[0])
        tls.join(f"{name}.crt", *[f"{it}.crt" for it in (name, *chain)])
    tls.openssl("bare", "below")
    (tls.folder / "index").touch()
    (tls.folder / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=9\n")
    for action in (["-revoke", "stolen.crt"], ["-gencrl", "-out", "list.crt"]):
        tls.run("openssl", "ca", "-config", "ca.cnf", "-cert", "root.crt", "-keyfile", "root.key", *action)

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
