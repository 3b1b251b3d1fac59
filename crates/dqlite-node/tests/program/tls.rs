//! Nodes with certificates: who may connect, and what the others hear.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::support::{Node, address, run};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tempfile::TempDir;

/// Makes an authority with pairs for this many machines.
fn certify(directory: &Path, machines: &[&str]) {
    let output = run(&[&["certificate", "--dir", directory.to_str().unwrap()], machines].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The options for the pair with this name.
fn pair(directory: &Path, name: &str) -> [String; 4] {
    let file = |kind: &str| directory.join(format!("{name}.{kind}")).to_str().unwrap().to_owned();
    ["--cert".to_owned(), file("crt"), "--key".to_owned(), file("key")]
}

fn start(place: &Path, name: &str, pair: &[String], options: &[&str]) -> Node {
    let pair: Vec<&str> = pair.iter().map(String::as_str).collect();
    Node::start(&place.join(name), &[&pair[..], &["--address", &address()], options].concat())
}

/// What the program says when it cannot join.
fn refusal(place: &Path, options: &[String], first: &Node) -> String {
    let data = place.join("refused");
    let own = address();
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let fixed = ["--data", data.to_str().unwrap(), "--join", &first.address, "--address", &own];
    let output = run(&[&fixed, &options[..]].concat());
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && text.lines().count() == 1, "{text}");
    assert!(!data.exists(), "it leaves nothing");
    text
}

/// A pair as `openssl req -x509` makes it: its own authority.
fn self_signed(directory: &Path, name: &str, change: impl FnOnce(&mut CertificateParams)) -> [String; 4] {
    let mut params = CertificateParams::new(vec!["cluster".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    fs::write(directory.join(format!("{name}.crt")), params.self_signed(&key).unwrap().pem()).unwrap();
    fs::write(directory.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    pair(directory, name)
}

#[test]
fn nodes_with_certificates_of_one_authority_make_a_cluster() {
    let place = TempDir::new().unwrap();
    let certs = place.path().join("certs");
    certify(&certs, &["127.0.0.1", "db-2.example", "::1"]);
    let mode = |name: &str| fs::metadata(certs.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["ca.key", "1.key", "3.key"].map(mode), [0o600; 3]);
    let first = start(place.path(), "1", &pair(&certs, "1"), &["--new-cluster"]);
    let join = ["--join", first.address.as_str()];
    let others = ["2", "3"].map(|name| start(place.path(), name, &pair(&certs, name), &join));
    first.wait_for_roles(3, 0);
    let [second, third] = others;
    second.stop();
    let second = Node::start(&place.path().join("2"), &[]);
    for node in [&first, &second, &third] {
        node.wait_for_roles(3, 0);
    }
}

#[test]
fn a_self_signed_pair_is_accepted_by_all_that_share_it() {
    let place = TempDir::new().unwrap();
    let pair = self_signed(place.path(), "cluster", |_| {});
    let first = start(place.path(), "1", &pair, &["--new-cluster"]);
    let _second = start(place.path(), "2", &pair, &["--join", &first.address]);
    first.wait_for_roles(2, 0);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_node_joins_one_that_closes_connections_while_it_starts() {
    let place = TempDir::new().unwrap();
    let own = address();
    let pair = self_signed(place.path(), "cluster", |_| {});
    let starting = TcpListener::bind(&own).unwrap();
    std::thread::scope(|scope| {
        let second = scope.spawn(|| start(place.path(), "2", &pair, &["--join", &own]));
        // With no unread bytes, the client sees the end of the stream instead of a reset.
        let (mut early, _) = starting.accept().unwrap();
        early.shutdown(Shutdown::Write).unwrap();
        early.read_to_end(&mut Vec::new()).unwrap();
        drop((starting, early));
        let mut options = vec!["--new-cluster", "--address", &own];
        options.extend(pair.iter().map(String::as_str));
        let first = Node::start(&place.path().join("1"), &options);
        let _second = second.join().unwrap();
        first.wait_for_roles(2, 0);
    });
}

#[test]
fn other_certificates_are_refused_with_the_reason() {
    let place = TempDir::new().unwrap();
    let certs = place.path().join("certs");
    let others = place.path().join("others");
    certify(&certs, &["127.0.0.1"]);
    certify(&others, &["127.0.0.1"]);
    let first = start(place.path(), "1", &pair(&certs, "1"), &["--new-cluster"]);
    let past = rcgen::date_time_ymd(2020, 1, 1);
    let expired = self_signed(place.path(), "old", |params| params.not_after = past);
    let mixed = [&pair(&certs, "1")[..2], &pair(&others, "1")[2..]].concat();
    let trusting =
        [&pair(&others, "1")[..], &["--ca".to_owned(), certs.join("ca.crt").display().to_string()]].concat();
    for (part, options) in [
        ("both need a certificate from the same CA", pair(&others, "1").to_vec()),
        // The node's certificate is trusted here, but not this one there.
        ("it refuses this certificate", trusting),
        ("expired on", expired.to_vec()),
        ("is not the key of", mixed),
        ("give --cert and --key", Vec::new()),
    ] {
        let text = refusal(place.path(), &options, &first);
        assert!(text.contains(part), "'{part}' expected: {text}");
    }
}

#[test]
fn a_refused_client_gets_the_alert_and_no_reset() {
    let place = TempDir::new().unwrap();
    let first = start(place.path(), "1", &self_signed(place.path(), "cluster", |_| {}), &["--new-cluster"]);
    let mut client = TcpStream::connect(&first.address).unwrap();
    // More than the node reads for a handshake, and more than the sockets' buffers hold.
    client.write_all(&vec![1; 16 << 20]).unwrap();
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).unwrap();
    assert!(answer.starts_with(&[21, 3]), "an alert expected: {answer:?}");
}

#[test]
fn with_an_expired_certificate_status_does_not_say_that_the_cluster_serves() {
    let place = TempDir::new().unwrap();
    let expired =
        self_signed(place.path(), "old", |params| params.not_after = rcgen::date_time_ymd(2020, 1, 1));
    let expired = expired.each_ref().map(String::as_str);
    let output = run(&[&["status", "--json", "--servers", &address()], &expired[..]].concat());
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8(output.stdout).unwrap().contains("expired on"));
}

#[test]
fn a_renewed_certificate_is_in_use_without_a_restart() {
    let place = TempDir::new().unwrap();
    let certs = place.path().join("certs");
    certify(&certs, &["127.0.0.1", "127.0.0.2"]);
    let first = start(place.path(), "1", &pair(&certs, "1"), &["--new-cluster"]);
    let before = fs::read(certs.join("1.crt")).unwrap();
    certify(&certs, &["127.0.0.1"]);
    assert_ne!(fs::read(certs.join("1.crt")).unwrap(), before);
    assert!(!certs.join("3.crt").exists(), "the machine keeps its number");
    let _second = start(place.path(), "2", &pair(&certs, "2"), &["--join", &first.address]);
    first.wait_for_line("the new certificate is in use");
    first.wait_for_roles(2, 0);
}

#[test]
fn noise_and_silence_at_the_port_keep_nobody_out() {
    let place = TempDir::new().unwrap();
    let certs = place.path().join("certs");
    certify(&certs, &["127.0.0.1", "127.0.0.2"]);
    let first = start(place.path(), "1", &pair(&certs, "1"), &["--new-cluster"]);
    let connect = || TcpStream::connect(&first.address).unwrap();
    let mut silent: Vec<TcpStream> = (0..600).map(|_| connect()).collect();
    for noise in
        [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 4096], &[0x16, 3, 1, 0xff, 0xff, 1], &1_u64.to_le_bytes()]
    {
        let mut client = connect();
        client.write_all(noise).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        // An alert, and the end. The node may have reset the connection already.
        let _ = client.read_to_end(&mut Vec::new());
    }
    let _second = start(place.path(), "2", &pair(&certs, "2"), &["--join", &first.address]);
    first.wait_for_roles(2, 0);
    // The first of the silent ones made room for the last.
    assert_eq!(silent[0].read(&mut [0]).unwrap_or(0), 0);
}
