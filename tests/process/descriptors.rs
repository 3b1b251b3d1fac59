//! A process without free file descriptors for a while.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(clippy::disallowed_methods, reason = "gives another thread time to fail")]
#![allow(dead_code, reason = "shared helpers")]

#[path = "../support/mod.rs"]
mod support;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite::disk::DirectoryLock;
use dqlite::runtime::net::listener::Listener;
use dqlite::runtime::{RunningNode, StartError};
use rustix::net::{AddressFamily, SocketType, connect, socket};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use support::node::TestNode;

/// The limit is that of the process: one test at a time.
static LIMIT: Mutex<()> = Mutex::new(());

/// Runs `body` while no descriptor from `limit` on is available.
fn within<R>(limit: Option<u64>, body: impl FnOnce() -> R) -> R {
    let usual = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.or(usual.current), ..usual }).unwrap();
    let result = body();
    setrlimit(Resource::Nofile, usual).unwrap();
    result
}

fn open_descriptors() -> usize {
    std::fs::read_dir("/dev/fd").unwrap().count()
}

fn start(directory: &Path, limit: Option<u64>) -> Result<RunningNode, StartError> {
    let listener = Listener::bind(b"127.0.0.1:0").unwrap();
    let options = support::node::options(directory, &listener.ip_address().unwrap().to_string());
    within(limit, || RunningNode::start(options, listener))
}

#[test]
fn the_directory_is_free_when_a_start_has_failed() {
    let _alone = LIMIT.lock().unwrap_or_else(PoisonError::into_inner);
    let directory = tempfile::tempdir().unwrap();
    let mut texts = Vec::new();
    for descriptors in 4.. {
        match start(directory.path(), Some(descriptors)) {
            Ok(node) => {
                node.stop();
                break;
            }
            Err(error) => texts.push(error.text),
        }
        let free = DirectoryLock::take(directory.path());
        assert!(free.is_ok(), "{texts:#?}");
    }
    // The start got as far as the threads.
    assert!(texts.iter().any(|text| text.contains("threads could not be started")), "{texts:#?}");
    assert_eq!(start(directory.path(), None).unwrap().stop(), 0);
}

#[test]
fn who_asked_for_figures_meanwhile_is_told_them_afterwards() {
    let _alone = LIMIT.lock().unwrap_or_else(PoisonError::into_inner);
    let before = open_descriptors();
    let node = TestNode::start_with(|options| options.settings.metrics = Some("127.0.0.1:0".to_owned()));
    let place = node.metrics_address().unwrap();
    let client = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    within(Some(3), || {
        connect(&client, &place).unwrap();
        std::thread::sleep(Duration::from_millis(200));
    });
    let mut client = TcpStream::from(client);
    client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    client.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("dqlite_up{node=\"1\"}"), "{answer}");
    // A descriptor that the node's threads close late would let the other test skip a step of its start.
    drop((client, node));
    let deadline = Instant::now() + Duration::from_secs(60);
    while open_descriptors() > before {
        assert!(Instant::now() < deadline, "the stopped node keeps descriptors");
        std::thread::sleep(Duration::from_millis(10));
    }
}
