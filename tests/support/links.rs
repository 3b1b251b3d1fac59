//! A proxy between the nodes of a test: drops their messages, or passes them on slowly.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dqlite::runtime::net::connector::Connector;

/// The type of the message that carries a snapshot.
const INSTALL_SNAPSHOT: u64 = 5;

/// The time whose bytes a slow link passes at once.
const BURST: Duration = Duration::from_millis(100);

/// All connections between the nodes of a cluster.
#[derive(Clone, Default)]
pub struct Links(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Addresses of nodes without any connection.
    cut: BTreeSet<String>,
    /// Bytes per second and connection, if that is limited.
    speed: Option<u64>,
    /// Bytes that were passed on, by the address that their connections lead to.
    bytes: BTreeMap<String, usize>,
    /// The receivers of snapshots, connection by connection.
    snapshots: Vec<String>,
    /// All connections, with the addresses of both ends.
    open: Vec<(BTreeSet<String>, UnixStream, TcpStream)>,
    /// The two addresses between which connections are closed at once.
    refused: BTreeSet<String>,
}

impl Links {
    /// Connects as `inner` does, for the node at `from`.
    pub fn around(&self, from: &str, inner: Connector) -> Connector {
        let links = self.clone();
        let from = from.to_owned();
        Connector::new(move |to| {
            let there = TcpStream::from(inner.connect(to).map_err(|_| 16)?);
            let (here, given) = UnixStream::pair().map_err(|_| 16)?;
            links.join((&from, to), &here, &there).map_err(|_| 16)?;
            Ok(OwnedFd::from(given))
        })
    }

    fn join(&self, (from, to): (&str, &str), here: &UnixStream, there: &TcpStream) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        let ends = BTreeSet::from([from, to].map(str::to_owned));
        if state.refused == ends {
            return Ok(());
        }
        state.open.push((ends, here.try_clone()?, there.try_clone()?));
        drop(state);
        there.set_nonblocking(false)?;
        let ends = (here.try_clone()?, there.try_clone()?);
        self.pass((from, to), here.try_clone()?, there.try_clone()?, ends, true);
        let ends = (here.try_clone()?, there.try_clone()?);
        self.pass((from, to), there.try_clone()?, here.try_clone()?, ends, false);
        Ok(())
    }

    fn pass(
        &self,
        (from, to): (&str, &str),
        mut source: impl Read + Send + 'static,
        mut sink: impl Write + Send + 'static,
        (here, there): (UnixStream, TcpStream),
        forward: bool,
    ) {
        let links = self.clone();
        let from = from.to_owned();
        let to = to.to_owned();
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            let mut head = Some(Vec::new());
            let mut spoilt = false;
            let mut due = Instant::now();
            while let Ok(count @ 1..) = source.read(&mut buffer) {
                let (cut, speed) = links.state_between(&from, &to);
                if cut {
                    spoilt = true;
                    continue;
                }
                if forward && let Some(bytes) = &mut head {
                    bytes.extend_from_slice(&buffer[..count]);
                    if let Some(kind) = first_message(bytes) {
                        head = None;
                        if kind == INSTALL_SNAPSHOT {
                            links.0.lock().unwrap().snapshots.push(to.clone());
                        }
                    }
                }
                // Half of a message is worse than none.
                if spoilt || sink.write_all(&buffer[..count]).is_err() {
                    break;
                }
                *links.0.lock().unwrap().bytes.entry(to.clone()).or_default() += count;
                if let Some(speed) = speed {
                    // Late wake-ups are made up for, but an idle link saves nothing up.
                    due = due.max(Instant::now() - BURST)
                        + Duration::from_secs_f64(count as f64 / speed as f64);
                    thread::sleep(due.saturating_duration_since(Instant::now()));
                }
            }
            // A node that is cut off does not notice either that the other side has closed.
            if !links.state_between(&from, &to).0 {
                let _ended = (here.shutdown(Shutdown::Both), there.shutdown(Shutdown::Both));
            }
        });
    }

    fn state_between(&self, from: &str, to: &str) -> (bool, Option<u64>) {
        let state = self.0.lock().unwrap();
        (state.cut.contains(from) || state.cut.contains(to), state.speed)
    }

    /// Drops all messages to and from the node at `address`. The connections stay open.
    pub fn cut(&self, address: &str) {
        self.0.lock().unwrap().cut.insert(address.to_owned());
    }

    /// Closes all connections once, or those between two nodes for good, as a proxy whose target is gone.
    pub fn close(&self, between: Option<(&str, &str)>) {
        let mut state = self.0.lock().unwrap();
        state.refused =
            between.into_iter().flat_map(|(one, other)| [one, other]).map(str::to_owned).collect();
        for (_, here, there) in state.open.iter().filter(|(ends, ..)| state.refused.is_subset(ends)) {
            let _ended = (here.shutdown(Shutdown::Both), there.shutdown(Shutdown::Both));
        }
    }

    /// All nodes reach each other again. Connections that lost messages end when they are used.
    pub fn heal(&self) {
        self.0.lock().unwrap().cut.clear();
    }

    /// Passes on so many bytes a second on each connection.
    pub fn slow_down(&self, speed: u64) {
        self.0.lock().unwrap().speed = Some(speed);
    }

    /// The bytes that connections to the node at `address` have carried.
    pub fn bytes_to(&self, address: &str) -> usize {
        self.0.lock().unwrap().bytes.get(address).copied().unwrap_or(0)
    }

    /// How many snapshots were begun for the node at `address`.
    pub fn snapshots_to(&self, address: &str) -> usize {
        self.0.lock().unwrap().snapshots.iter().filter(|to| *to == address).count()
    }
}

/// The type of the first message after the opening of a connection, once it is there.
fn first_message(bytes: &[u8]) -> Option<u64> {
    let words = u32::from_le_bytes(bytes.get(8..12)?.try_into().ok()?);
    let at = 16 + 8 * usize::try_from(words).ok()?;
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?) & 0xffff)
}
