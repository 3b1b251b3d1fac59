//! The store against a server on loopback that gives prepared answers.

mod early_refusals;
mod roles;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::{Patience, S3, Store, Unconditional};

const LONG: Duration = Duration::from_secs(100);
const PATIENT: Patience = Patience { retry_for: LONG, silence: LONG, warn: |_| {} };

/// The answer that closes the connection.
const CLOSE: &str = "close";

/// Precedes an answer that is sent after the request's headers. The connection is then closed, with the body unread.
const EARLY: &str = "early ";

struct Server {
    address: String,
    /// With the port of the client.
    requests: Receiver<(u16, String)>,
}

impl Server {
    /// The last answer is repeated. With `tls` it also takes CONNECT, as a proxy to itself.
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn start(answers: &[String], tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (seen, requests) = channel();
        let address = listener.local_addr().unwrap().to_string();
        let script = Script { answers: Arc::new(Mutex::new(answers.to_vec().into())), seen, tls };
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let script = script.clone();
                std::thread::spawn(move || script.accept(socket));
            }
        });
        Self { address, requests }
    }

    fn open(&self, place: &str, more: &[(&str, &str)], patience: Patience) -> anyhow::Result<S3> {
        let endpoint = format!("http://{}", self.address);
        let own =
            [("AWS_ACCESS_KEY_ID", "a\n"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_ENDPOINT_URL", &endpoint)];
        let all: Vec<_> = own.iter().chain(more).map(|&(name, value)| (name.into(), value.into())).collect();
        S3::open(place, &all, patience)
    }

    fn store(&self, more: &[(&str, &str)]) -> S3 {
        self.open("bucket", more, PATIENT).unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.try_iter().map(|(_, request)| request).collect()
    }
}

#[derive(Clone)]
struct Script {
    answers: Arc<Mutex<VecDeque<String>>>,
    seen: Sender<(u16, String)>,
    tls: Option<Arc<ServerConfig>>,
}

impl Script {
    fn accept(&self, mut socket: TcpStream) -> io::Result<()> {
        // Closing a socket with unread bytes discards what it has not sent yet, such as an early answer.
        socket.set_nodelay(true)?;
        let port = socket.peer_addr()?.port();
        let mut first = [0];
        let Some(tls) = self.tls.clone() else { return self.serve(port, socket) };
        if socket.peek(&mut first)? == 1 && first == *b"C" {
            self.seen.send((port, read_head(&mut socket)?)).map_err(io::Error::other)?;
            socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        }
        self.serve(port, StreamOwned::new(ServerConnection::new(tls).unwrap(), socket))
    }

    fn serve(&self, port: u16, mut stream: impl Read + Write) -> io::Result<()> {
        loop {
            let mut request = read_head(&mut stream)?;
            let answer = self.next_answer();
            let early = answer.strip_prefix(EARLY);
            if early.is_none() {
                let length =
                    request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                Read::by_ref(&mut stream).take(length.unwrap_or(0)).read_to_string(&mut request)?;
            }
            self.seen.send((port, request)).map_err(io::Error::other)?;
            if answer == CLOSE {
                return Ok(());
            }
            stream.write_all(early.unwrap_or(&answer).as_bytes())?;
            if early.is_some() || answer.contains("Connection: close") {
                return Ok(());
            }
        }
    }

    fn next_answer(&self) -> String {
        let mut answers = self.answers.lock().unwrap();
        if answers.len() > 1 { answers.pop_front().unwrap() } else { answers[0].clone() }
    }
}

fn read_head(stream: &mut impl Read) -> io::Result<String> {
    let mut head = String::new();
    let mut byte = [0];
    while !head.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }
    Ok(head)
}

fn serve(answers: &[String]) -> Server {
    Server::start(answers, None)
}

fn answer(status: u16, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\nETag: x\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn refusal(status: u16, code: &str) -> String {
    answer(status, &format!("<Error><Code>{code}</Code><Region>eu-west-1</Region></Error>"))
}

/// With a token, even an empty one, the page is not the last.
fn page(keys: &str, token: Option<&str>) -> String {
    let entry = |key: &str| match key.strip_suffix('*') {
        Some(folder) => format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>"),
        None => format!(
            "<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        ),
    };
    let more = |token| {
        format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
    };
    let content: String = keys.split_whitespace().map(entry).chain(token.map(more)).collect();
    answer(200, &format!("<ListBucketResult>{content}</ListBucketResult>"))
}

#[track_caller]
fn assert_fails<T>(outcome: anyhow::Result<T>, expected: &str) {
    let found = format!("{:#}", outcome.err().unwrap());
    assert!(found.contains(expected), "{found}");
}

#[test]
fn a_location_is_checked() {
    let server = serve(&[]);
    let open = |place| server.open(place, &[], PATIENT).map(|store| store.describe("a/b"));
    assert_eq!(open("bucket").unwrap(), "s3://bucket/a/b");
    assert_eq!(open("bucket/x/y/").unwrap(), "s3://bucket/x/y/a/b");
    for place in ["", "/x", "a b/x", "bucket/../x"] {
        assert!(open(place).is_err(), "{place}");
    }
    assert_fails(open("localhost:9000/bucket"), "AWS_ENDPOINT_URL");
}

#[test]
fn writes_are_conditional_have_a_signed_checksum_and_share_a_connection() {
    let server = serve(&[answer(200, ""), refusal(412, "PreconditionFailed")]);
    let store = server.store(&[]);
    assert_eq!([(); 2].map(|()| store.create("x", b"abc").unwrap()), [true, false]);
    let [(first, request), (second, _)] = [(); 2].map(|()| server.requests.recv().unwrap());
    for part in ["content-md5: kAFQmDzST7DWlj99KOF/cg==", "content-md5;", "if-none-match: *", "Credential=a/"]
    {
        assert!(request.contains(part), "{request}");
    }
    assert_eq!(first, second);
}

#[test]
fn each_kind_of_request_outlasts_throttling_and_broken_connections() {
    let faults =
        [refusal(503, "SlowDown"), answer(429, ""), CLOSE.to_owned(), refusal(400, "RequestTimeout")];
    let then = |last| serve(&[&faults[..], &[last]].concat());
    assert!(then(answer(200, "")).store(&[]).create("x", b"abc").unwrap());
    assert_eq!(then(refusal(404, "NoSuchKey")).store(&[]).read("x", 9).unwrap(), None);
    assert_eq!(then(page("x", None)).store(&[]).list("").unwrap(), ["x"]);
    let deleted = answer(200, "<DeleteResult><Deleted><Key>x</Key></Deleted></DeleteResult>");
    then(deleted).store(&[]).delete(&["x".to_owned()]).unwrap();
}

#[test]
fn a_silent_request_is_repeated_and_patience_ends() {
    let hasty = Patience { silence: Duration::from_millis(200), ..PATIENT };
    let half = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n<".to_owned();
    let server = serve(&[answer(503, ""), String::new(), half, page("x", None)]);
    assert_eq!(server.open("bucket", &[], hasty).unwrap().list("").unwrap(), ["x"]);
    let server = serve(&[String::new()]);
    let store = server.open("bucket", &[], Patience { retry_for: Duration::ZERO, ..hasty }).unwrap();
    assert_fails(store.create("x", b"abc"), "no answer in time");
}

#[test]
fn a_conflict_is_no_proof_that_the_object_exists() {
    let conflict = || refusal(409, "ConditionalRequestConflict");
    let create = |answers: &[String]| serve(answers).store(&[]).create("x", b"abc");
    assert!(create(&[conflict(), answer(200, "")]).unwrap());
    assert!(!create(&[conflict(), conflict(), answer(200, "abc")]).unwrap());
    assert_fails(create(&[conflict(), conflict(), refusal(404, "NoSuchKey")]), "ConditionalRequestConflict");
}

#[test]
fn a_refusal_is_not_repeated_and_names_its_cause() {
    for (status, code, advice) in [
        (404, "NoSuchBucket", "create the bucket"),
        (403, "SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY"),
        (400, "AuthorizationHeaderMalformed", "AWS_REGION=eu-west-1"),
    ] {
        let server = serve(&[refusal(status, code)]);
        assert_fails(server.store(&[]).read("x", 9), advice);
        assert_eq!(server.requests().len(), 1);
    }
    let error = serve(&[refusal(501, "NotImplemented")]).store(&[]).create("x", b"").unwrap_err();
    assert!(error.is::<Unconditional>() && error.to_string().contains("If-None-Match"), "{error:#}");
}

#[test]
fn an_object_is_read_although_its_range_is_refused_or_ignored() {
    let read = |answers: &[String]| serve(answers).store(&[]).read("x", 2).unwrap().unwrap();
    assert_eq!(read(&[refusal(416, "InvalidRange"), answer(200, "")]), b"");
    assert_eq!(read(&[answer(200, "abc")]), b"ab");
}

#[test]
fn a_listing_is_whole_or_an_error() {
    let server =
        serve(&[page("f/ f/a", Some("1")), page("", Some("2")), page("f/b/*", Some("")), page("f/c", None)]);
    assert_eq!(server.store(&[]).list("f").unwrap(), ["a", "b", "c"]);
    for (request, part) in
        server.requests().iter().zip(["prefix=f%2F", "token=1", "token=2", "after=f%2Fb%2F"])
    {
        assert!(request.contains(part), "{request}");
    }
    let list = |answer| serve(&[answer]).store(&[]).list("");
    assert_fails(list(page("a", Some(""))), "ListObjectsV2");
    assert_fails(list(page("a", Some("1"))), "repeats a page");
    assert_fails(list(answer(200, "<html><body>Log in</body></html>")), "expected a listing of S3");
    assert_fails(list(answer(404, "")), "404");
}

#[test]
fn plain_http_goes_only_through_its_own_proxy_and_without_a_tunnel() {
    let [server, proxy] = [(); 2].map(|()| serve(&[answer(200, "")]));
    let url = &*format!("http://u:p@{}", proxy.address);
    for variables in [&[("HTTPS_PROXY", url)][..], &[("http_proxy", url), ("NO_PROXY", "a, 127.0.0.0/8")]] {
        server.store(variables).create("x", b"").unwrap();
        assert_eq!((server.requests().len(), proxy.requests().len()), (1, 0));
    }
    let body = "/".repeat(300_000);
    for name in ["http_proxy", "HTTP_PROXY", "ALL_PROXY"] {
        let store = server.store(&[(name, url)]);
        for _ in 0..2 {
            store.create("x", body.as_bytes()).unwrap();
            let request = proxy.requests().concat();
            let address = &server.address;
            let head = request.strip_suffix(&body).unwrap();
            assert!(head.starts_with(&format!("PUT http://{address}/bucket/x HTTP/1.1\r\n")), "{head}");
            assert!(head.contains(&format!("host: {address}")) && head.contains("Basic dTpw"), "{head}");
        }
    }
}

#[test]
fn only_the_store_can_say_that_an_object_is_missing() {
    let read = |answers: &[String]| serve(answers).store(&[]).read("x", 9).unwrap();
    let bare = || answer(404, "no route");
    for listing in [bare(), page("x", None), page("", Some("1"))] {
        assert_eq!(read(&[bare(), listing, answer(200, "abc")]).unwrap(), b"abc");
    }
    assert_eq!(read(&[bare(), page("xy", None)]), None);
    let store = serve(&[bare()]);
    let hasty = store.open("bucket", &[], Patience { retry_for: Duration::ZERO, ..PATIENT }).unwrap();
    assert_fails(hasty.read("x", 9), "404");
    assert_fails(hasty.delete(&["x".to_owned()]), "404");
}

#[test]
fn a_pasted_character_fails_requests_by_the_name_of_its_variable() {
    let server = serve(&[page("", None)]);
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
        let store = server.store(&[(name, "ab\u{200b}")]);
        let expected = format!("{name}: expected only ASCII");
        assert_fails(store.create("x", b""), &expected);
        assert_fails(store.read("x", 1), "found U+200B as character 3");
    }
    let unsent = [("AWS_SECRET_ACCESS_KEY", "é"), ("AWS_REGION", "r"), ("AWS_DEFAULT_REGION", "é")];
    assert!(server.store(&unsent).list("").unwrap().is_empty());
}

#[test]
fn a_download_goes_on_where_it_broke_however_often() {
    let one_byte = |(at, byte)| {
        let range = format!("Content-Range: bytes {at}-4/5\r\nContent-Length: {}", 5 - at);
        format!("HTTP/1.1 206 X\r\nETag: x\r\nConnection: close\r\n{range}\r\n\r\n{byte}")
    };
    let server = serve(&"abcde".char_indices().map(one_byte).collect::<Vec<_>>());
    let store = server.open("bucket", &[], Patience { retry_for: Duration::ZERO, ..PATIENT }).unwrap();
    assert_eq!(store.read("x", 9).unwrap().unwrap(), b"abcde");
    for (at, request) in server.requests().iter().enumerate() {
        assert!(request.contains(&format!("range: bytes={at}-8")), "{request}");
    }
}

#[test]
fn plain_http_never_goes_to_the_proxy_for_https() {
    let proxy = serve(&[answer(200, "")]);
    let server = serve(&[CLOSE.to_owned()]);
    let hasty = Patience { retry_for: Duration::ZERO, ..PATIENT };
    let create = |name| server.open("bucket", &[(name, &proxy.address)], hasty).unwrap().create("x", b"");
    assert_fails(create("https_proxy"), &server.address);
    assert_eq!(proxy.requests(), [""; 0]);
    assert!(create("http_proxy").unwrap());
}

/// A store with TLS that gives these answers, and the file with its certificate.
fn secure_store(answers: &[String]) -> (Server, tempfile::NamedTempFile) {
    let key = KeyPair::generate().unwrap();
    let own = authority("127.0.0.1").self_signed(&key).unwrap();
    let bundle = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&bundle, own.pem()).unwrap();
    (serve_with_tls(answers, &own, &key), bundle)
}

#[test]
fn https_never_goes_to_the_proxy_for_plain_http() {
    let (proxy, bundle) = secure_store(&[answer(200, "")]);
    let address = closing_address();
    let create = |name| {
        let variables = [
            ("AWS_ENDPOINT_URL", &*format!("https://{address}")),
            ("AWS_CA_BUNDLE", bundle.path().to_str().unwrap()),
            (name, &proxy.address),
        ];
        let hasty = Patience { retry_for: Duration::ZERO, ..PATIENT };
        proxy.open("bucket", &variables, hasty).unwrap().create("x", b"")
    };
    assert_fails(create("http_proxy"), &address);
    assert_eq!(proxy.requests(), [""; 0]);
    assert!(create("https_proxy").unwrap() && create("all_proxy").unwrap());
}

fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Stands for a firewall: each connection is closed at once.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn closing_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    address
}

#[expect(deprecated, reason = "the provider with post-quantum algorithms is aws-lc-rs")]
fn serve_with_tls(answers: &[String], own: &rcgen::Certificate, key: &KeyPair) -> Server {
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
    Server::start(answers, Some(Arc::new(config.unwrap())))
}

/// Writes directly and through a tunnel, to a server with this certificate.
fn write_with_tls(
    own: &rcgen::Certificate,
    key: &KeyPair,
    variable: &str,
    bundle: &str,
) -> anyhow::Result<()> {
    let server = serve_with_tls(&[answer(200, "")], own, key);
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("ca");
    let endpoint = format!("https://{}", server.address);
    std::fs::write(&file, bundle)?;
    let path = if variable.ends_with("DIR") { folder.path() } else { &file }.to_str().unwrap();
    let closed = format!("https://{}", closing_address());
    for (endpoint, proxy, first) in [
        (&endpoint, "http_proxy", "PUT /bucket/x"),
        (&endpoint, "https_proxy", "CONNECT"),
        (&closed, "https_proxy", "CONNECT"),
    ] {
        let variables = [("AWS_ENDPOINT_URL", &**endpoint), (variable, path), (proxy, &server.address)];
        server.store(&variables).create("x", &vec![b'a'; 300_000])?;
        assert!(server.requests()[0].starts_with(first));
    }
    Ok(())
}

#[test]
fn a_bundle_has_the_servers_ca_or_its_own_certificate() {
    let [key, ca_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let ca = authority("ca").self_signed(&ca_key).unwrap().pem();
    let params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let signed = params.signed_by(&key, &Issuer::new(authority("ca"), ca_key)).unwrap();
    for variable in ["AWS_CA_BUNDLE", "SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_DIR"]
    {
        write_with_tls(&signed, &key, variable, &ca).unwrap();
    }
    let own = authority("127.0.0.1").self_signed(&key).unwrap();
    let as_saved = format!("\u{feff}{}", own.pem().replace('\n', "\r\n  "));
    write_with_tls(&own, &key, "AWS_CA_BUNDLE", &as_saved).unwrap();

    assert_fails(write_with_tls(&own, &key, "AWS_CA_BUNDLE", &ca), "its certificate is refused");
    assert_fails(write_with_tls(&signed, &key, "UNKNOWN", &ca), "its certificate is refused");
    let mut expired = authority("127.0.0.1");
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    for (params, reason) in [(expired, "expired"), (authority("other"), "not valid for name")] {
        let own = params.self_signed(&key).unwrap();
        assert_fails(write_with_tls(&own, &key, "AWS_CA_BUNDLE", &own.pem()), reason);
    }
}
