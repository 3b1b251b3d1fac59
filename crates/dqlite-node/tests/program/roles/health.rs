//! `/readyz`, `/livez` and the metrics.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use super::cluster::Cluster;
use crate::support::{address, wait_for};

/// What a connection through a narrow proxy carries to its node: the leader's first message of about 4 MiB, but
/// not the whole backlog.
const NARROW_BYTES: usize = 6 << 20;

/// A proxy in front of a node, which can hold back large transfers to it.
#[derive(Default)]
struct Proxy {
    narrow: Mutex<bool>,
    changed: Condvar,
}

impl Proxy {
    /// The threads end with the process.
    fn start(address: &str, target: String) -> Arc<Self> {
        let (listener, proxy) = (TcpListener::bind(address).unwrap(), Arc::<Self>::default());
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&target) else { continue };
                let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
                for (proxy, (from, to)) in [(Arc::clone(&shared), (near, far)), (Arc::default(), back)] {
                    thread::spawn(move || (proxy.relay(&from, &to), to.shutdown(Shutdown::Both)));
                }
            }
        });
        proxy
    }

    fn relay(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let (mut buffer, mut carried) = ([0; 16 << 10], 0);
        to.set_nodelay(true)?;
        while let count @ 1.. = from.read(&mut buffer)? {
            carried += count;
            drop(self.changed.wait_while(self.narrow.lock().unwrap(), |it| *it && carried > NARROW_BYTES));
            to.write_all(&buffer[..count])?;
        }
        Ok(())
    }

    fn set_narrow(&self, narrow: bool) {
        *self.narrow.lock().unwrap() = narrow;
        self.changed.notify_all();
    }
}

#[test]
fn a_rolling_restart_paced_by_readyz_keeps_the_quorum_though_catching_up_is_slow() {
    let mut cluster = Cluster::default();
    let proxies = [(); 3].map(|()| {
        let (own, bind) = (address(), address());
        let proxy = Proxy::start(&own, bind.clone());
        cluster.add(&own, &["--bind", &bind]);
        proxy
    });
    (0..3).for_each(|at| cluster.wait_until_ready(at));
    assert_eq!(cluster.roles(), "vvv", "ready nodes have their roles");
    for (at, proxy) in proxies.iter().enumerate() {
        cluster.stop(at);
        // This needs both other nodes, of which one has just become ready.
        (0..7).for_each(|_| cluster.write(1 << 20));
        let committed = cluster.metric(cluster.leader(), "dqlite_commit_index");
        proxy.set_narrow(true);
        cluster.start(at);
        wait_for("a node that has heard from its leader", || {
            let leaders = cluster.metric(at, "dqlite_leader_changes_total");
            let (status, text) = cluster.http(at, "GET /readyz");
            assert_eq!(status, 503, "node {at} lacks the last write");
            (leaders > 0).then_some(()).ok_or(text)
        });
        cluster.wait_for_http(at, "GET /livez", 200, "live\n");
        assert_eq!(cluster.metric(at, "dqlite_ready"), 0);
        proxy.set_narrow(false);
        cluster.wait_until_ready(at);
        assert!(cluster.metric(at, "dqlite_applied_index") >= committed);
        assert_eq!(cluster.roles(), "vvv");
    }
}

#[test]
fn nodes_of_every_role_are_ready_with_a_leader_and_only_live_without_one() {
    let mut cluster = Cluster::of("vvvsp", &["--standbys", "1"]);
    (0..5).for_each(|at| cluster.wait_until_ready(at));
    cluster.kill(0);
    cluster.kill(1);
    for (at, reason) in [(2, "no leader\n"), (3, "leader\n"), (4, "\n")] {
        cluster.wait_for_http(at, "GET /readyz", 503, reason);
        cluster.wait_for_http(at, "GET /livez", 200, "live\n");
    }
    cluster.start(0);
    [0, 2, 3, 4].into_iter().for_each(|at| cluster.wait_until_ready(at));
}

#[test]
fn a_node_with_more_voters_than_its_leader_is_ready_so_that_a_rolling_change_goes_on() {
    let mut cluster = Cluster::of("vs", &["--voters", "1"]);
    cluster.add(&address(), &["--voters", "3", "--standbys", "5"]);
    // It claims a vote, which the leader takes back.
    cluster.wait_for_roles("vss");
    cluster.wait_until_ready(2);
}

#[test]
fn head_gets_no_body_and_a_label_has_the_exact_id_of_the_leader() {
    let cluster = Cluster::of("v", &[]);
    for path in ["/readyz", "/livez", "/metrics", "/checksums"] {
        cluster.wait_for_http(0, &format!("HEAD {path}"), 200, "");
        assert_eq!(cluster.http(0, &format!("HEAD {path}")).1, "");
    }
    let id = cluster.metric(0, "dqlite_leader_id");
    assert!(id > 1 << 53, "a float cannot hold it");
    wait_for("the label", || {
        let (_, page) = cluster.http(0, "GET /metrics");
        page.contains(&format!("dqlite_leader_info{{node=\"{id}\",leader=\"{id}\"}} 1\n"))
            .then_some(())
            .ok_or(page)
    });
}
