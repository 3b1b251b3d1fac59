//! Host names in the addresses of nodes: resolves them, expands those in `--join`, and warns of one that resolves to loopback.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use dqlite_os::resolver::FIRST_TIMEOUT;
use dqlite_wire::with_port;

use super::{Plan, Start};

/// How long a look-up may delay a start that may not need it.
const BRIEF: Duration = Duration::from_millis(200);

/// The servers of `--join`, with each name of several machines replaced by its addresses, except this node's.
///
/// A name may resolve to several machines, as that of a headless service does. A dial uses the first address that accepts,
/// which may be this node or another that has not joined yet. So each address is treated as a separate server.
pub fn join_servers(plan: &Plan) -> Vec<String> {
    let given = &plan.settings.join;
    if !plan.settings.peers.is_empty() || given.is_empty() {
        return given.clone();
    }
    let patience = if matches!(plan.start, Start::Join) && given.len() == 1 { FIRST_TIMEOUT } else { BRIEF };
    let own = [resolve_blocking(&plan.bind, BRIEF), resolve_blocking(&plan.address, BRIEF)].concat();
    given.iter().flat_map(|name| expand(name, &resolve_blocking(name, patience), &own)).collect()
}

/// A name that is not found stays in the list, and its dial reports why.
fn resolve_blocking(name: &str, patience: Duration) -> Vec<SocketAddr> {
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
    // For a local destination, the system picks that same address as the source. Connecting a UDP socket sends nothing.
    let is_local = || {
        let source = UdpSocket::bind((bound.ip(), 0)).and_then(|it| it.connect(address).and(it.local_addr()));
        source.is_ok_and(|source| address.ip().is_loopback() || source.ip().to_canonical() == address.ip())
    };
    address == bound || (address.port() == bound.port() && bound.ip().is_unspecified() && is_local())
}

/// The addresses of `HOST:PORT`; the last good ones if the look-up is slow or fails.
pub async fn resolve(place: String) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    if let Ok(address) = place.parse() {
        return Ok(vec![address].into_iter());
    }
    let found = tokio::task::spawn_blocking(move || dqlite_os::resolver::resolve(&place, FIRST_TIMEOUT));
    Ok(found.await??.into_iter())
}

/// A warning if the name `bind` has made the node listen on loopback. Debian and cloud-init give a machine's own name the
/// address 127.0.1.1 in `/etc/hosts`.
pub fn loopback_warning(bind: &str, listens: SocketAddr) -> Option<String> {
    let place = with_port(bind).to_ascii_lowercase();
    let host = place.rsplit_once(':')?.0.trim_matches(['[', ']', '.']);
    let is_meant = host.parse::<IpAddr>().is_ok() || host.split(['.', '-']).any(|part| part == "localhost");
    (listens.ip().is_loopback() && !is_meant).then(|| {
        format!(
            "{host} is the loopback address {} on this machine, so other machines cannot reach the node: give --bind \
             0.0.0.0:{}, or correct /etc/hosts",
            listens.ip(),
            listens.port()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::{expand, loopback_warning};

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

    #[test]
    fn only_a_name_that_hides_loopback_gets_a_warning() {
        let warning = |bind, listens: &str| loopback_warning(bind, listens.parse().unwrap());
        let text = warning("db1:9001", "127.0.1.1:9001").unwrap();
        assert!(text.contains("127.0.1.1") && text.contains("--bind 0.0.0.0:9001"), "{text}");
        assert!(warning("db1", "[::1]:8080").is_some());
        assert_eq!(warning("db1:1", "10.0.0.1:1"), None);
        for meant in ["localhost:1", "a.LOCALHOST.:1", "ip6-localhost", "127.0.1.1:1", "[::1]:1"] {
            assert_eq!(warning(meant, "127.0.0.1:1"), None, "{meant}");
        }
    }
}
