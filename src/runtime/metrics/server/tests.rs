use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{ENDPOINTS, Registration, Shared, StatsSource, lock};
use crate::base::NodeId;
use crate::runtime::metrics::space::SpaceGauge;

/// A node that has stopped.
fn stopped(id: u64) -> StatsSource {
    StatsSource {
        id: NodeId(id),
        request: Arc::new(drop),
        meters: Arc::default(),
        space: SpaceGauge::new(|| None),
        write_probe: Arc::new(|| Ok(())),
    }
}

#[test]
fn where_the_thread_has_ended_the_next_node_exposes_the_metrics_of_all_again() {
    let text = "127.0.1.251:0";
    let first = Registration::new(text, stopped(1)).unwrap();
    {
        let endpoints = ENDPOINTS.lock();
        let endpoint = &endpoints[text.as_bytes()];
        endpoint.shared.stop.store(true, Ordering::Release);
        endpoint.shared.waker.wake().unwrap();
        while !endpoint.thread.is_finished() {
            std::thread::yield_now();
        }
    }
    let second = Registration::new(text, stopped(2)).unwrap();
    let ask = |path: &str| {
        let mut client = TcpStream::connect(second.address().unwrap()).unwrap();
        client.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        answer
    };
    let metrics = ask("/metrics");
    let readiness = ask("/readyz");
    assert!(readiness.starts_with("HTTP/1.0 503 Service Unavailable\r\n"), "{readiness}");
    for id in [1, 2] {
        assert!(metrics.contains(&format!("dqlite_up{{node=\"{id}\"}} 0")), "{metrics}");
        assert!(readiness.contains(&format!("node {id}: it does not answer\n")), "{readiness}");
    }
    drop((first, second));
    assert!(!ENDPOINTS.lock().contains_key(text.as_bytes()), "it ends with its last node");
}

#[test]
fn a_node_says_whether_it_is_ready_while_checksums_are_computed() {
    let source = stopped(1);
    let meters = Arc::clone(&source.meters);
    let node = Registration::new("127.0.1.252:0", source).unwrap();
    let computing = lock(&meters.checksums);
    let ask = |path: &str| {
        let mut client = TcpStream::connect(node.address().unwrap()).unwrap();
        client.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client
    };
    let waiting = [ask("/checksums"), ask("/checksums")];
    let mut answer = String::new();
    ask("/readyz").read_to_string(&mut answer).unwrap();
    assert!(answer.ends_with("node 1: it does not answer\n"), "{answer}");
    drop(computing);
    for mut client in waiting {
        let mut answer = String::new();
        client.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.0 200 OK\r\n"), "{answer}");
    }
}

#[test]
fn a_forked_process_exposes_the_metrics_of_its_own_nodes() {
    let text = "127.0.1.250:0";
    let first = Registration::new(text, stopped(1)).unwrap();
    let inherited = {
        let mut endpoints = ENDPOINTS.lock();
        let endpoint = endpoints.get_mut(text.as_bytes()).unwrap();
        endpoint.process += 1;
        Arc::clone(&endpoint.shared)
    };
    let second = Registration::new(text, stopped(2)).unwrap();
    assert_ne!(first.address(), second.address());
    let own = Arc::clone(&ENDPOINTS.lock()[text.as_bytes()].shared);
    let nodes = |shared: &Shared| lock(&shared.sources).values().map(|node| node.id.0).collect::<Vec<_>>();
    assert_eq!((nodes(&inherited), nodes(&own)), (vec![1], vec![2]));
    // It belongs to the other process.
    std::mem::forget(first);
    drop(second);
    assert!(!ENDPOINTS.lock().contains_key(text.as_bytes()));
}

#[test]
fn nodes_of_two_clusters_with_one_id_have_different_series_and_a_stopped_one_is_not_live() {
    let nodes = [1, 1].map(|id| Registration::new("127.0.1.249:0", stopped(id)).unwrap());
    let ask = |path: &str| {
        let mut client = TcpStream::connect(nodes[0].address().unwrap()).unwrap();
        client.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        std::io::read_to_string(client).unwrap()
    };
    let metrics = ask("/metrics");
    let live = ask("/livez");
    assert!(metrics.contains("dqlite_up{node=\"1\"} 0\ndqlite_up{node=\"1#2\"} 0\n"), "{metrics}");
    assert!(live.starts_with("HTTP/1.0 503 ") && live.ends_with("node 1#2: it does not answer\n"), "{live}");
}
