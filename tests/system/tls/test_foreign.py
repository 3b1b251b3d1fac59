"""Certificates of other tools: those that Go accepts work, and the refusal of others names the cause."""

import json
import re
import signal
import ssl
import time
import urllib.request

from harness import Failure, free_address, until
from tls.certificates import BOTH, CA, NAME, curve, expect, files


def test_what_go_accepts_forms_a_cluster(tls, debian, c_suite):
    for name, key in (("p256", curve(256)), ("p384", curve(384)), ("p521", curve(521))):
        tls.openssl(name, extensions=CA, key=key)
    tls.run("openssl", "req", "-new", "-nodes", "-newkey", "rsa:2048", "-subj", "/CN=v1", "-keyout", "v1.key", "-out", "v1.csr")
    tls.run("openssl", "x509", "-req", "-in", "v1.csr", "-signkey", "v1.key", "-days", "90", "-out", "v1.crt",
              *(["-x509v1"] if "-x509v1" in tls.run("openssl", "x509", "-help", ok=None) else []))
    kinds = {
        "wildcard-first": dict(by="p256", extensions=["subjectAltName=DNS:*.db.example,DNS:db.example", BOTH], digest="-sha512"),
        "wildcard-only": dict(by="p384", extensions=["subjectAltName=DNS:*.db.example"], digest="-sha512"),
        "marked-as-ca": dict(by="v1", extensions=[NAME, BOTH, CA[0]], key=("ed25519",)),
        "largest-curve": dict(by="p521", key=curve(521)),
    }
    for kind, how in kinds.items():
        # Each has a certificate of its own, so the chains are verified.
        for number in "12":
            tls.openssl(kind + number, **how)
        first = tls.node(kind + "1", *files(kind + "1", how["by"]))
        second = tls.node(kind + "2", *files(kind + "2", how["by"]), join=first)
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            if not tls.admits(first, kind + "2", how["by"], version):
                raise Failure(f"{kind}: OpenSSL is refused with {version}: {first.output()}")
        if "wildcard" not in kind:
            tls.join("go.crt", f"{kind}2.crt", f"{how['by']}.crt")
            expect(tls.run(debian(c_suite) / "run", "dqlite", "--timeout=40000", "-s", first.address, "-c", "go.crt", "-k", f"{kind}2.key", "app", ".cluster"), second.address)
        first.kill(), second.kill()


def test_keys_need_no_public_part(tls):
    for bits in (256, 384, 521):
        name = f"p{bits}"
        tls.openssl(name, key=curve(bits))
        tls.run("openssl", "ec", "-in", f"{name}.key", "-no_public", "-out", "sec1.key")
        tls.run("openssl", "pkcs8", "-topk8", "-nocrypt", "-in", "sec1.key", "-out", "pkcs8.key")
        node = tls.node(name, "--cert", f"{name}.crt", "--key", "pkcs8.key")
        tls.sql(node, ["--cert", f"{name}.crt", "--key", "sec1.key"], "SELECT 1")
        node.kill()


def test_a_certificate_marked_as_a_ca_gets_all_other_checks(tls):
    tls.openssl("ca", extensions=[*CA, "nameConstraints=permitted;DNS:db.example"])
    tls.openssl("node", by="ca")
    tls.join("real.crt", "ca.crt")
    node = tls.node("node", *files("node", "real"))
    tls.openssl("good", by="ca", extensions=[NAME, CA[0]])
    tls.openssl("server-only", by="ca", extensions=[NAME, CA[0], "extendedKeyUsage=serverAuth"])
    tls.openssl("other-name", by="ca", extensions=["subjectAltName=DNS:shop.example", CA[0]])
    tls.openssl("critical", by="ca", extensions=[NAME, CA[0], "1.2.3.4=critical,ASN1:NULL"])
    tls.openssl("by-a-leaf", by="node", extensions=[NAME, CA[0]])
    tls.join("by-a-leaf.crt", "by-a-leaf.crt", "node.crt")
    # Another CA of the same name.
    tls.openssl("ca", extensions=CA)
    tls.openssl("same-issuer-name", by="ca", extensions=[NAME, CA[0]])
    admitted = [name for name in ("good", "server-only", "other-name", "critical", "by-a-leaf", "same-issuer-name") if tls.admits(node, name, "real")]
    if admitted != ["good"]:
        raise Failure(f"admitted: {admitted}")


def test_a_certificate_marked_as_a_ca_signs_only_if_it_may(tls):
    for length in (0, 1):
        tls.openssl(f"root{length}", extensions=[f"{CA[0]},pathlen:{length}"])
    tls.join("roots.crt", "root0.crt", "root1.crt")
    tls.openssl("node", by="root0")
    node = tls.node("node", *files("node", "roots"))
    for name, root, extensions in (
        ("too-long", "root0", CA), ("no-signer", "root1", [CA[0], "keyUsage=digitalSignature"]), ("signer", "root1", CA), ("any-usage", "root1", CA[:1]),
    ):
        tls.openssl(f"{name}-issuer", by=root, extensions=[NAME, *extensions])
        tls.openssl(name, by=f"{name}-issuer")
        tls.join(f"{name}.crt", f"{name}.crt", f"{name}-issuer.crt", f"{root}.crt")
    admitted = [name for name in ("too-long", "no-signer", "signer", "any-usage") if tls.admits(node, name, "roots")]
    if admitted != ["signer", "any-usage"]:
        raise Failure(f"admitted: {admitted}")
    node.wait_for("longer than a CA's pathlen allows")


def test_refusals_name_the_cause(tls):
    tls.openssl("ca", extensions=CA)
    tls.openssl("node", by="ca")
    (tls.folder / "bom").write_bytes(b"\xef\xbb\xbf")
    tls.join("marked.crt", "bom", "node.crt", "bom", "ca.crt")
    tls.join("marked.key", "bom", "node.key")
    node = tls.node("node", *files("marked"))
    tls.run("openssl", "pkey", "-in", "node.key", "-aes256", "-passout", "pass:test", "-out", "pkcs8.key")
    tls.run("openssl", "ec", "-in", "node.key", "-aes256", "-passout", "pass:test", "-out", "sec1.key")
    tls.run("openssl", "x509", "-in", "node.crt", "-outform", "DER", "-out", "der.crt")
    tls.openssl("small", by="ca", key=("rsa:1024",))
    for cert, key, cause in (
        ("node.crt", "pkcs8.key", "encrypted"), ("node.crt", "sec1.key", "encrypted"), ("der.crt", "node.key", "found DER"),
        ("node.crt", "node.crt", "expected a private key in PEM format"), ("small.crt", "small.key", "RSA with 2048"), ("/dev/zero", "node.key", "4 MiB"),
    ):
        expect(tls.refused_start("--cert", cert, "--key", key), cause)
    tls.openssl("server-only", by="ca", extensions=[NAME, "extendedKeyUsage=serverAuth"])
    expect(tls.sql(node, files("server-only", "ca"), "SELECT 1", ok=False), "lacks clientAuth")
    node.wait_for("is refused: its certificate has the wrong extendedKeyUsage")
    tls.openssl("wildcard", by="ca", extensions=["subjectAltName=DNS:*.db.example"])
    expect(tls.sql(node, files("wildcard", "ca"), "SELECT 1", ok=False), "different DNS name")
    tls.openssl("sha1", by="ca", digest="-sha1")
    expect(tls.sql(tls.node("sha1", *files("sha1", "ca")), files("node", "ca"), "SELECT 1", ok=False), "SHA-1")


def test_an_expired_ca_is_refused(tls):
    tls.openssl("renewed", extensions=CA)
    tls.openssl("leaf", by="renewed")
    tls.run("openssl", "x509", "-in", "renewed.crt", "-signkey", "renewed.key", "-days", "0", "-out", "expired.crt")
    expired = int(time.time())
    tls.openssl("other", extensions=CA)
    tls.openssl("node", by="other")
    tls.join("trusted.crt", "other.crt", "expired.crt")
    node = tls.node("node", *files("node", "trusted"))
    until("the expiry", lambda: time.time() >= expired + 1)
    expect(tls.refused_start(*files("leaf", "expired")), "the CA of the certificate expired on")
    expect(tls.sql(node, files("leaf", "other"), "SELECT 1", ok=False), "has expired, or its CA has")
    tls.join("trusted.crt", "other.crt", "expired.crt", "renewed.crt")
    tls.sql(node, files("leaf", "other"), "SELECT 1")


def test_a_full_chain_admits_no_strangers(tls):
    tls.openssl("root", extensions=CA)
    tls.openssl("issuer", by="root", extensions=CA)
    for name, host in (("db", "db"), ("db2", "db"), ("shop", "shop")):
        tls.openssl(name, by="issuer", extensions=[f"subjectAltName=DNS:{host}.example", BOTH])
        tls.join(f"{name}.crt", f"{name}.crt", "issuer.crt")
    implied, named = tls.node("implied", *files("db")), tls.node("named", *files("db", "root"))
    found = [tls.admits(node, name, "root") for node in (implied, named) for name in ("db2", "shop")]
    if found != [True, False, True, True]:
        raise Failure(f"admitted: {found}")
    implied.wait_for("unless --ca names the CA")


def test_an_appended_root_admits_no_strangers(tls):
    tls.openssl("root", extensions=CA)
    tls.tool("certificate", "a")
    tls.openssl("self-signed", extensions=[NAME, BOTH, CA[0]])
    for name, issuer, host in (("db", "root", "db"), ("db2", "root", "db"), ("shop", "root", "shop"), ("own", "ca", "x"), ("below", "self-signed", "x")):
        tls.openssl(name, by=issuer, extensions=[f"subjectAltName=DNS:{host}.example", BOTH])
    tls.join("all.crt", "root.crt", "ca.crt", "self-signed.crt")
    for name in ("db", "1", "self-signed"):
        tls.join(f"{name}.crt", f"{name}.crt", "root.crt")
    # The CA of `certificate` and a node's own certificate sign for one cluster, whatever else the file has.
    for number, (options, expected) in enumerate((
        (files("db"), ["db2"]), (files("1"), ["own"]), (files("self-signed"), ["db2", "below"]), (files("db", "root"), ["db2", "shop"]),
    )):
        node = tls.node(f"node{number}", *options)
        assert [name for name in ("db2", "shop", "own", "below") if tls.admits(node, name, "all")] == expected, options
        node.kill()


def test_status_and_metrics_show_the_expiry_and_sighup_reloads(tls):
    tls.tool("certificate", "--days", "40", "a")
    metrics = free_address()
    node = tls.node("node", *files("1"), "--metrics", metrics)

    def ends(name):
        return ssl.cert_time_to_seconds(tls.run("openssl", "x509", "-in", name, "-noout", "-enddate").strip().split("=")[1])

    def page():
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{metrics}/metrics", timeout=60).read().decode()

    def scraped():
        return {kind: int(at) for kind, at in re.findall(r'^dqlite_certificate_expiry_timestamp_seconds\{.*certificate="(\w+)"\} (\d+)', page(), re.M)}

    def status(*options, ok=True):
        return tls.tool("status", "--servers", node.address, *files("1"), *options, ok=ok)

    until("the dates", lambda: scraped() == {"node": ends("1.crt"), "ca": ends("ca.crt")})
    expect(status(), "EXPIRES", time.strftime("%Y-%m-%d", time.gmtime(ends("1.crt"))), "healthy")
    expect(str(json.loads(status("--json"))["members"][0]["report"]["ca_expires"]), str(ends("ca.crt")))
    renewal = re.search(r"^dqlite_certificate_renewal_timestamp_seconds\S* (\d+)", page(), re.M)[1]
    expect(renewal, str(json.loads(status("--json"))["members"][0]["report"]["renew_by"]))
    node.send_signal(signal.SIGHUP)
    node.wait_for("the new certificate is in use")
    tls.join("good.key", "1.key")
    (tls.folder / "1.key").write_text("")
    node.send_signal(signal.SIGHUP)
    node.wait_for("the last certificate stays in use")
    # A CA with a day left.
    tls.run("openssl", "x509", "-in", "ca.crt", "-signkey", "ca.key", "-days", "1", "-out", "short.crt")
    tls.join("ca.crt", "short.crt")
    tls.tool("certificate", "a")
    node.send_signal(signal.SIGHUP)
    until("the new dates", lambda: scraped() == {"node": ends("1.crt"), "ca": ends("short.crt")})
    expect(status(ok=False), "degraded", "has a CA that expires on")
    plain = tls.node("plain")
    plain.send_signal(signal.SIGHUP)
    plain.wait_for("no certificate to reload")
    if "EXPIRES" in tls.tool("status", "--servers", plain.address):
        raise Failure("a cluster without TLS has no dates")
