//! Large uploads that are answered before their body is read.

use std::time::Duration;

use rcgen::KeyPair;

use super::{
    CLOSE, EARLY, PATIENT, Patience, Server, Store, answer, assert_fails, authority, refusal, serve,
    serve_with_tls,
};

/// A request is repeated once.
const HASTY: Patience = Patience { retry_for: Duration::ZERO, ..PATIENT };

/// More than the buffers of a connection on loopback hold.
const LARGE_BYTES: usize = 6 << 20;

fn early(answer: &str) -> String {
    format!("{EARLY}{answer}")
}

fn upload(server: &Server, variables: &[(&str, &str)]) -> anyhow::Result<bool> {
    server.open("bucket", variables, HASTY)?.create("x", &vec![b'a'; LARGE_BYTES])
}

fn methods(server: &Server) -> Vec<String> {
    server.requests().iter().map(|request| request.split(' ').next().unwrap().to_owned()).collect()
}

#[test]
fn each_status_has_its_usual_effect() {
    for (status, code, cause) in [
        (400, "ExpiredToken", "ExpiredToken: check AWS_SESSION_TOKEN"),
        (403, "AccessDenied", "AccessDenied: check the key's permissions"),
        (404, "NoSuchBucket", "create the bucket"),
        (413, "EntityTooLarge", "EntityTooLarge"),
        (301, "PermanentRedirect", "AWS_REGION=eu-west-1"),
        (307, "TemporaryRedirect", "AWS_REGION=eu-west-1"),
        (501, "NotImplemented", "If-None-Match"),
    ] {
        let server = serve(&[early(&refusal(status, code))]);
        assert_fails(upload(&server, &[]), cause);
        assert_eq!(methods(&server), ["PUT"], "{code}");
    }
    for (status, code) in [(409, "ConditionalRequestConflict"), (429, "TooManyRequests"), (503, "SlowDown")] {
        let refused = || early(&refusal(status, code));
        assert!(upload(&serve(&[refused(), answer(200, "")]), &[]).unwrap());
        assert_fails(upload(&serve(&[refused(), refused(), refusal(404, "NoSuchKey")]), &[]), code);
    }
    let server = serve(&[CLOSE.to_owned(), early(&answer(412, ""))]);
    assert!(!upload(&server, &[]).unwrap());
    assert_eq!(methods(&server), ["PUT", "PUT"]);
}

#[test]
fn a_refusal_is_read_on_each_route_and_on_a_used_connection() {
    let key = KeyPair::generate().unwrap();
    let own = authority("127.0.0.1").self_signed(&key).unwrap();
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&bundle, own.pem()).unwrap();
    let refused = || early(&refusal(400, "ExpiredToken"));
    let answers = [refused(), answer(200, ""), refused(), answer(200, "")];
    for (scheme, proxy) in [("http", ""), ("http", "http_proxy"), ("https", ""), ("https", "https_proxy")] {
        let server = if scheme == "https" { serve_with_tls(&answers, &own, &key) } else { serve(&answers) };
        let endpoint = format!("{scheme}://{}", server.address);
        let bundle = bundle.path().to_str().unwrap();
        let store = server.store(&[
            ("AWS_ENDPOINT_URL", &endpoint),
            ("AWS_CA_BUNDLE", bundle),
            (proxy, &server.address),
        ]);
        for _ in 0..2 {
            assert_fails(store.create("x", &vec![b'a'; LARGE_BYTES]), "ExpiredToken");
            assert!(store.create("y", b"abc").unwrap(), "{scheme} {proxy}");
        }
    }
}

#[test]
fn an_early_success_is_no_success() {
    let stored = || early(&answer(200, ""));
    assert_fails(upload(&serve(&[stored(), stored(), refusal(404, "NoSuchKey")]), &[]), "cannot write");
}

#[test]
fn a_refusal_that_is_cut_off_is_repeated_and_names_its_status() {
    let cut = || early(refusal(403, "AccessDenied").split_once("Denied").unwrap().0);
    assert_fails(upload(&serve(&[cut(), cut(), refusal(404, "NoSuchKey")]), &[]), "after the status 403");
}

#[test]
fn a_read_finds_the_cause_if_a_proxy_hides_the_refusal() {
    let first_byte = "HTTP/1.1 206 X\r\nETag: x\r\nContent-Range: bytes 0-0/9\r\nContent-Length: 1\r\n\r\na";
    for hidden in [early(""), early(&answer(502, "Bad Gateway"))] {
        let then = |last: String| serve(&[hidden.clone(), hidden.clone(), last]);
        assert!(!upload(&then(first_byte.to_owned()), &[]).unwrap());
        assert_fails(upload(&then(refusal(400, "ExpiredToken")), &[]), "ExpiredToken");
        for unknown in [refusal(404, "NoSuchKey"), answer(200, "Log in"), CLOSE.to_owned()] {
            assert_fails(upload(&then(unknown), &[]), "cannot write");
        }
    }
}

/// The check for conditional writes relies on this.
#[test]
fn only_the_store_can_refuse_a_small_object() {
    let server = serve(&[CLOSE.to_owned()]);
    assert_fails(server.open("bucket", &[], HASTY).unwrap().create("x", b""), "cannot write");
    assert_eq!(methods(&server), ["PUT", "PUT"]);
}
