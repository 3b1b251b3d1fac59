//! Host names in the addresses of nodes: looks them up, and warns of one that leads only to this machine.

use std::io;
use std::net::{IpAddr, SocketAddr};

use dqlite_os::resolver::FIRST_TIMEOUT;
use dqlite_wire::with_port;

/// The addresses of `HOST:PORT`; the last good ones if the look-up is slow or fails.
pub async fn resolve(place: String) -> io::Result<std::vec::IntoIter<SocketAddr>> {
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
    use super::loopback_warning;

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
