//! Lingering sockets: an abstract name that the kernel chose stays connectable for a while after its node has stopped.
//!
//! With external connections go-dqlite panics if a peer's connection arrives for a node that has stopped. It
//! also cuts all connections before it stops a node, so each follower waits out its lease promise. In a
//! program that stops several nodes, the leader would dial the first of them while the second one waits.
//!
//! A socket file does not linger: it would stay behind if the process ended meanwhile.

use std::time::Duration;

use super::Acceptor;
use crate::base::ProcessMutex;
use crate::runtime::os::threads;

/// Long enough for the other nodes of a cluster to stop one after another.
const LINGER: Duration = Duration::from_secs(10);

/// The sockets, by abstract name. No connection is accepted on them.
static SOCKETS: ProcessMutex<Vec<(Vec<u8>, Acceptor)>> = ProcessMutex::new(Vec::new());

/// Closes the socket later if its name is one that the kernel chooses, and otherwise immediately: another
/// process may want it.
pub fn linger(mut acceptor: Acceptor) {
    let Some(name) = chosen_name(&mut acceptor) else { return };
    SOCKETS.lock().push((name.clone(), acceptor));
    let kept = name.clone();
    let close_later = move || {
        std::thread::park_timeout(LINGER);
        close(&kept);
    };
    if threads::start("dqlite-linger", close_later).is_err() {
        close(&name);
    }
}

/// Closes the lingering socket with this abstract name, if there is one.
pub(super) fn close(name: &[u8]) {
    SOCKETS.lock().retain(|(other, _)| other != name);
}

/// The socket's abstract name, if it has five hexadecimal digits.
fn chosen_name(acceptor: &mut Acceptor) -> Option<Vec<u8>> {
    let name = acceptor.socket.keep_abstract_name()?.to_vec();
    (name.len() == 5 && name.iter().all(u8::is_ascii_hexdigit)).then_some(name)
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_os = "linux")]
    fn only_a_name_that_the_kernel_chose_stays_connectable_and_a_new_node_can_take_it() {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixStream};

        use super::super::listener::Listener;
        use super::linger;

        for (text, stays) in [("@".to_owned(), true), (format!("@lingering-{}", std::process::id()), false)] {
            let listener = Listener::bind(text.as_bytes()).unwrap();
            listener.listen().unwrap();
            let name = listener.reported().to_vec();
            linger(listener.into());
            let address = SocketAddr::from_abstract_name(&name[1..]).unwrap();
            assert_eq!(UnixStream::connect_addr(&address).is_ok(), stays, "{text}");
            if stays {
                Listener::bind(&name).unwrap();
            }
        }
    }
}
