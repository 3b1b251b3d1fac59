//! Outgoing connections of the peer protocol: one channel per peer, created by its first message.
//!
//! Messages go one way only: those of peers arrive on connections that they open.

pub mod channel;
pub mod dial;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::os::fd::OwnedFd;

use mio::{Registry, Token};

use super::net::{Connection, ReadOutcome, Stream, WriteOutcome};
use crate::base::limits::{PEER_CHANNELS_MAX, PEER_SILENCE_MAX};
use crate::base::{NodeId, Time};
use crate::codec::peer::OfferAnswer;
use crate::engine::ConnectionId;
use crate::node::stats::MessageCounts;
use channel::{Action, Channel, EncodedMessage};

/// An action that the channels request from the event loop.
#[derive(Debug, PartialEq, Eq)]
pub enum Wanted {
    /// Connect; [`Peers::handle_dialed`] takes the result.
    Dial { to: NodeId, attempt: u64, address: String },
    /// Report to consensus that an append message to this peer is lost.
    Lost { to: NodeId },
}

/// All channels and their connections.
#[derive(Debug, Default)]
pub struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    by_conn: HashMap<ConnectionId, NodeId>,
    /// Peers whose channels may have actions or bytes.
    touched: BTreeSet<NodeId>,
    /// Counts messages, to find the channel that was used last.
    sent: u64,
    /// The highest dial number of all channels that were removed. Such a dial may still be running, perhaps
    /// to an old address, and must not count for the peer's next channel.
    attempts_forgotten: u64,
    closed: bool,
}

#[derive(Debug)]
struct Peer {
    channel: Channel,
    link: Option<(ConnectionId, Connection)>,
    last_used: u64,
    transfers: MessageCounts,
}

impl Peers {
    /// Queues a message to the peer with this id, whose address is `address` now.
    pub fn send(&mut self, to: NodeId, address: &str, message: EncodedMessage) {
        if let Some(peer) = self.use_peer(to, address) {
            peer.transfers.messages += 1;
            peer.channel.send(address, message);
        }
    }

    /// Connects to the peer, unless there is a connection or an attempt.
    pub fn connect(&mut self, to: NodeId, address: &str) {
        if let Some(peer) = self.use_peer(to, address) {
            peer.channel.connect(address);
        }
    }

    /// Replaces all connections, whose opening bytes are out of date.
    pub fn reconnect(&mut self) {
        for (id, peer) in &mut self.peers {
            peer.channel.reconnect();
            self.touched.insert(*id);
        }
    }

    fn use_peer(&mut self, to: NodeId, address: &str) -> Option<&mut Peer> {
        if self.closed {
            return None;
        }
        self.sent += 1;
        let last_used = self.sent;
        let attempts = self.attempts_forgotten;
        let peer = self.peers.entry(to).or_insert_with(|| Peer {
            channel: Channel::new(address.to_owned(), attempts),
            link: None,
            last_used,
            transfers: MessageCounts::default(),
        });
        peer.last_used = last_used;
        self.touched.insert(to);
        Some(peer)
    }

    /// Counts of the messages that were sent to each peer.
    pub fn transfers(&self) -> impl Iterator<Item = (NodeId, MessageCounts)> {
        self.peers.iter().map(|(id, peer)| (*id, peer.transfers))
    }

    /// Whether this is an outgoing connection to a peer.
    pub fn owns(&self, conn: ConnectionId) -> bool {
        self.by_conn.contains_key(&conn)
    }

    /// When [`Self::handle_time`] has something to do.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.peers.values().filter_map(|peer| peer.channel.poll_timeout()).min()
    }

    /// Handles timeouts.
    pub fn handle_time(&mut self, now: Time) {
        for (id, peer) in &mut self.peers {
            if peer.channel.poll_timeout().is_some_and(|until| until <= now) {
                peer.channel.handle_time(now);
                self.touched.insert(*id);
            }
        }
    }

    /// This peer has connected to this node.
    pub fn handle_heard(&mut self, from: NodeId, now: Time) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.channel.handle_heard();
            peer.channel.handle_time(now);
            self.touched.insert(from);
        }
    }

    /// A dial has ended. The poll knows the new connection by `conn` and `token`.
    pub fn handle_dialed(
        &mut self,
        (to, attempt): (NodeId, u64),
        result: Result<OwnedFd, String>,
        (conn, token): (ConnectionId, Token),
        registry: &Registry,
        now: Time,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        self.touched.insert(to);
        let connected = result.and_then(|socket| register(socket, registry, token));
        match connected {
            Ok(connection) => {
                if peer.channel.handle_connected(attempt, now) {
                    log::debug!("connected to node {to}");
                    self.by_conn.insert(conn, to);
                    peer.link = Some((conn, connection));
                } else {
                    close_connection(connection, registry);
                }
            }
            Err(text) => {
                log::debug!("no connection to node {to}: {text}");
                peer.channel.handle_refused(attempt, now);
            }
        }
    }

    /// The peer cannot be reached and is not a member. It may be gone forever, so only new messages dial it.
    pub fn give_up(&mut self, to: NodeId) {
        if let Some(peer) = self.peers.get_mut(&to).filter(|peer| peer.link.is_none()) {
            peer.channel.drop_waiting();
            self.touched.insert(to);
        }
    }

    /// The poll reported the socket. A peer writes on it only to accept this node's offer of extensions; one
    /// that writes anything else is disconnected.
    pub fn handle_ready(&mut self, conn: ConnectionId, readable: bool, buffer: &mut [u8], now: Time) {
        let Some(to) = self.by_conn.get(&conn) else { return };
        let Some(peer) = self.peers.get_mut(to) else { return };
        self.touched.insert(*to);
        if !readable {
            return;
        }
        let Some((_, connection)) = &mut peer.link else { return };
        // The poll reports the end of the connection only once, perhaps together with the acceptance.
        loop {
            match connection.read(buffer) {
                ReadOutcome::Nothing => return,
                ReadOutcome::Bytes(count) if !peer.channel.has_deltas() => {
                    match buffer.get(..count).and_then(OfferAnswer::decode) {
                        Some(answer) => peer.channel.handle_answer(answer),
                        None => return peer.channel.handle_broken(now),
                    }
                }
                ReadOutcome::Bytes(_) | ReadOutcome::Gone => return peer.channel.handle_broken(now),
            }
        }
    }

    /// Writes what the sockets take. Returns the next action for the event loop, if any.
    pub fn poll(&mut self, registry: &Registry, now: Time) -> Option<Wanted> {
        while let Some(&to) = self.touched.first() {
            let Some(peer) = self.peers.get_mut(&to) else {
                self.touched.remove(&to);
                continue;
            };
            match peer.channel.poll_action() {
                Some(Action::Dial { attempt, address }) => {
                    return Some(Wanted::Dial { to, attempt, address });
                }
                Some(Action::Lost) => return Some(Wanted::Lost { to }),
                Some(Action::HangUp) => {
                    if let Some((conn, connection)) = peer.link.take() {
                        log::debug!("the connection to node {to} is closed");
                        self.by_conn.remove(&conn);
                        close_connection(connection, registry);
                    }
                }
                None => {
                    if !peer.flush(now) {
                        self.touched.remove(&to);
                    }
                }
            }
        }
        self.forget_unused();
        None
    }

    /// Closes all channels and prevents new ones.
    pub fn close(&mut self, registry: &Registry) {
        self.closed = true;
        self.by_conn.clear();
        for (_, peer) in std::mem::take(&mut self.peers) {
            if let Some((_, connection)) = peer.link {
                close_connection(connection, registry);
            }
        }
    }

    /// Removes unused channels. Any client may claim any id and get an answer, so their number must be
    /// limited. Open connections stay.
    fn forget_unused(&mut self) {
        while self.peers.len() > PEER_CHANNELS_MAX {
            let unused = self.peers.iter().filter(|(_, peer)| peer.link.is_none());
            let Some((&oldest, _)) = unused.min_by_key(|(_, peer)| peer.last_used) else { return };
            if let Some(forgotten) = self.peers.remove(&oldest) {
                self.attempts_forgotten = self.attempts_forgotten.max(forgotten.channel.attempts());
            }
        }
    }
}

impl Peer {
    /// Writes once. Returns whether there may be more to do.
    fn flush(&mut self, now: Time) -> bool {
        let Some((_, connection)) = &mut self.link else { return false };
        if !self.channel.has_output() {
            return false;
        }
        let mut slices = Vec::new();
        self.channel.gather(&mut slices);
        match connection.write_parts(&slices) {
            WriteOutcome::Bytes(count) => {
                self.transfers.bytes += count as u64;
                self.channel.handle_written(count);
            }
            // The poll reports when the socket is writable.
            WriteOutcome::Blocked => return false,
            WriteOutcome::Gone => self.channel.handle_broken(now),
        }
        true
    }
}

fn register(socket: OwnedFd, registry: &Registry, token: Token) -> Result<Connection, String> {
    let connection = Stream::try_from(socket).and_then(|stream| Connection::new(stream, registry, token));
    let connection =
        connection.map_err(|error: io::Error| format!("the connection cannot be watched: {error}"))?;
    connection.limit_silence(PEER_SILENCE_MAX);
    Ok(connection)
}

fn close_connection(mut connection: Connection, registry: &Registry) {
    connection.deregister(registry);
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use mio::{Poll, Token};

    use super::channel::EncodedMessage;
    use super::{Peers, Wanted};
    use crate::base::limits::PEER_DIAL_RETRY;
    use crate::base::{NodeId, Payload, Time};
    use crate::engine::ConnectionId;

    const TO: NodeId = NodeId(2);
    const NOW: Time = Time(0);
    const LINK: (ConnectionId, Token) = (ConnectionId(9), Token(11));

    fn dial(attempt: u64) -> Option<Wanted> {
        Some(Wanted::Dial { to: TO, attempt, address: "a".to_owned() })
    }

    #[test]
    fn messages_cross_a_socket_that_takes_a_part_at_a_time() {
        let poll = Poll::new().unwrap();
        let mut peers = Peers::default();
        let registry = poll.registry();
        let data = Payload::from_bytes(&vec![7; 4 << 20]);
        peers.send(TO, "a", EncodedMessage::append(b"head".to_vec(), std::iter::once(&data)));
        assert_eq!(peers.poll(registry, NOW), dial(1));
        assert_eq!(peers.poll(registry, NOW), None);
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        peers.handle_dialed((TO, 1), Ok(near.into()), LINK, registry, NOW);
        assert!(peers.owns(LINK.0));
        let mut found = Vec::new();
        let mut buffer = vec![0; 64 << 10];
        while found.len() < 4 + data.len() {
            peers.handle_ready(LINK.0, false, &mut [], NOW);
            assert_eq!(peers.poll(registry, NOW), None);
            let count = far.read(&mut buffer).unwrap();
            found.extend_from_slice(&buffer[..count]);
        }
        assert_eq!(found[..4], *b"head");
        assert_eq!(found[4..], *data.contiguous());

        // The peer closes its side while the queue is empty, so the second message from now dials.
        drop(far);
        peers.handle_ready(LINK.0, true, &mut buffer, NOW);
        assert_eq!(peers.poll(registry, NOW), None);
        assert!(!peers.owns(LINK.0));
        peers.send(TO, "a", EncodedMessage::new(b"next".to_vec()));
        assert_eq!(peers.poll(registry, NOW), None);
        peers.send(TO, "a", EncodedMessage::new(b"and on".to_vec()));
        assert_eq!(peers.poll(registry, NOW), dial(2));
        peers.handle_dialed((TO, 2), Err("planned".to_owned()), LINK, registry, NOW);
        assert_eq!(peers.poll(registry, NOW), None);
        let again = NOW.after(PEER_DIAL_RETRY);
        assert_eq!(peers.poll_timeout(), Some(again));
        peers.handle_heard(TO, NOW);
        assert_eq!(peers.poll(registry, NOW), dial(3));
        assert_eq!(peers.poll_timeout(), None);
    }

    /// Otherwise a peer that never stops writing would keep the event loop reading.
    #[test]
    fn a_peer_that_writes_on_a_connection_to_it_is_hung_up() {
        let poll = Poll::new().unwrap();
        let mut peers = Peers::default();
        peers.send(TO, "a", EncodedMessage::new(b"x".to_vec()));
        assert_eq!(peers.poll(poll.registry(), NOW), dial(1));
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        peers.handle_dialed((TO, 1), Ok(near.into()), LINK, poll.registry(), NOW);
        far.write_all(b"bytes").unwrap();
        peers.handle_ready(LINK.0, true, &mut [0; 8], NOW);
        assert_eq!(peers.poll(poll.registry(), NOW), None);
        assert!(!peers.owns(LINK.0));
    }

    #[test]
    fn a_socket_that_comes_too_late_is_closed() {
        let poll = Poll::new().unwrap();
        let mut peers = Peers::default();
        peers.send(TO, "old", EncodedMessage::new(b"x".to_vec()));
        peers.send(TO, "a", EncodedMessage::new(b"x".to_vec()));
        while peers.poll(poll.registry(), NOW).is_some() {}
        for attempt in [1, 2] {
            let (near, mut far) = UnixStream::pair().unwrap();
            near.set_nonblocking(true).unwrap();
            peers.handle_dialed((TO, attempt), Ok(near.into()), LINK, poll.registry(), NOW);
            assert_eq!(peers.owns(LINK.0), attempt == 2);
            if attempt == 2 {
                peers.close(poll.registry());
                peers.send(TO, "a", EncodedMessage::new(b"x".to_vec()));
                assert_eq!(peers.poll(poll.registry(), NOW), None);
            }
            assert_eq!(far.read(&mut [0]).unwrap(), 0);
        }
    }

    #[test]
    fn a_connection_that_was_made_for_a_forgotten_channel_is_not_taken_for_that_of_the_next() {
        let poll = Poll::new().unwrap();
        let mut peers = Peers::default();
        for (id, address) in
            std::iter::once((2, "old")).chain((10..300).map(|id| (id, "a"))).chain([(2, "new")])
        {
            peers.send(NodeId(id), address, EncodedMessage::new(vec![0; 100]));
            while peers.poll(poll.registry(), NOW).is_some() {}
        }
        let (near, mut far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        peers.handle_dialed((TO, 1), Ok(near.into()), LINK, poll.registry(), NOW);
        assert!(!peers.owns(LINK.0));
        assert_eq!(far.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn whoever_claims_many_ids_does_not_fill_the_memory() {
        let poll = Poll::new().unwrap();
        let mut peers = Peers::default();
        for id in 0..266 {
            peers.send(NodeId(id), "a", EncodedMessage::new(vec![0; 100]));
            while peers.poll(poll.registry(), NOW).is_some() {}
        }
        assert_eq!(peers.peers.len(), 256);
        assert!(peers.peers.contains_key(&NodeId(256)), "the newest stay");
    }
}
