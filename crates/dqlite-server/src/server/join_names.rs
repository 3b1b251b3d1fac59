//! A name in `--join` that stands for a group of machines, such as a headless service.
//!
//! A dial takes the first address that accepts. That may be this node, or another that has not joined yet. So each
//! address of such a name counts as a server of its own.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dqlite_os::resolver::FIRST_TIMEOUT;
use dqlite_wire::with_port;

use super::{Plan, Start};

/// How long a look-up may delay a start that may not need it.
const BRIEF: Duration = Duration::from_millis(200);

/// The servers of `--join`, with each name of a group replaced by its addresses, except this node's.
pub fn servers(plan: &Plan) -> Vec<String> {
    let given = &plan.settings.join;
    if !plan.settings.peers.is_empty() || given.is_empty() {
        return given.clone();
    }
    let patience = if matches!(plan.start, Start::Join) && given.len() == 1 { FIRST_TIMEOUT } else { BRIEF };
    let own = [resolve(&plan.bind, BRIEF), resolve(&plan.address, BRIEF)].concat();
    given.iter().flat_map(|name| expand(name, &resolve(name, patience), &own)).collect()
}

/// A name that is not found stays in the list, and its dial reports why.
fn resolve(name: &str, patience: Duration) -> Vec<SocketAddr> {
    dqlite_os::resolver::resolve(&with_port(name), patience).unwrap_or_default()
}

fn expand(name: &str, found: &[SocketAddr], own: &[SocketAddr]) -> Vec<String> {
    let others: Vec<_> = found.iter().filter(|it| !own.iter().any(|own| reaches(**it, *own))).collect();
    let ipv4 = found.iter().filter(|it| it.is_ipv4()).count();
    let is_one_machine = ipv4 <= 1 && found.len() - ipv4 <= 1;
    if is_one_machine && others.len() == found.len() {
        return vec![name.to_owned()];
    }
    others.into_iter().map(SocketAddr::to_string).collect()
}

/// Whether a connection to `address` arrives at a socket of this machine that is bound to `bound`.
fn reaches(address: SocketAddr, bound: SocketAddr) -> bool {
    // The system sends to an address of its own from that same address. Connecting a UDP socket sends nothing.
    let is_local = || {
        let source = UdpSocket::bind((bound.ip(), 0)).and_then(|it| it.connect(address).and(it.local_addr()));
        source.is_ok_and(|source| address.ip().is_loopback() || source.ip().to_canonical() == address.ip())
    };
    address == bound || (address.port() == bound.port() && bound.ip().is_unspecified() && is_local())
}

#[cfg(test)]
mod tests {
    use super::expand;

    #[test]
    fn the_name_of_a_group_stands_for_its_other_machines() {
        for (found, own, expected) in [
            ("", "127.0.0.1:1", "db"),
            ("127.0.0.2:1 [::1]:1", "127.0.0.1:1", "db"),
            ("127.0.0.1:2", "0.0.0.0:1", "db"),
            ("127.0.0.1:1", "127.0.0.1:1", ""),
            ("127.0.0.2:1", "0.0.0.0:1", ""),
            ("127.0.0.1:1 127.0.0.2:1", "127.0.0.1:1", "127.0.0.2:1"),
            ("127.0.0.2:1 127.0.0.3:1", "127.0.0.1:1", "127.0.0.2:1 127.0.0.3:1"),
        ] {
            let addresses: Vec<_> = found.split_whitespace().map(|it| it.parse().unwrap()).collect();
            assert_eq!(
                expand("db", &addresses, &[own.parse().unwrap()]).join(" "),
                expected,
                "{found}, {own}"
            );
        }
    }
}
