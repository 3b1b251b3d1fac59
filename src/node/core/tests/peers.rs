//! Connections of other servers, which begin as clients'.

use super::*;
use crate::base::limits::{ADDRESS_BYTES_MAX, PEER_INBOUND_PER_ID_MAX, STRANGER_INBOUND_MAX};
use crate::base::log_lines::lines_of;
use crate::codec::client::PROTOCOL_LEGACY;
use crate::codec::peer::{RequestVote, encode, encode_connect};
use crate::node::cluster::leader_monitor::View;

fn vote() -> Vec<u8> {
    let message = Message::RequestVote(RequestVote {
        term: Term(1),
        candidate: NodeId(2),
        last_index: Index(0),
        last_term: Term(0),
        disrupt_leader: false,
        pre_vote: true,
    });
    let mut bytes = Vec::new();
    encode(&message, &mut bytes).unwrap();
    bytes
}

fn opening(id: u64) -> Vec<u8> {
    opening_from(id, "127.0.0.1:9002")
}

fn opening_from(id: u64, address: &str) -> Vec<u8> {
    let (word, connect) = encode_connect(NodeId(id), address);
    [&word[..], &connect].concat()
}

impl World {
    fn bytes(&mut self, conn: ConnectionId, bytes: &[u8]) {
        self.core.handle_bytes(conn, bytes, self.now);
        self.collect();
    }
}

#[test]
fn a_server_that_connects_is_announced_and_its_messages_are_read_until_they_are_none() {
    let mut world = World::new();
    for (conn, cut) in [(A, 1), (B, 8), (C, 1000)] {
        world.core.handle_connected(conn);
        let stream = [opening(2), vote(), vote()].concat();
        stream.chunks(cut).for_each(|piece| world.bytes(conn, piece));
        assert!(world.core.wants_bytes(conn));
    }
    assert_eq!((&*world.peers, &*world.closed), ([NodeId(2); 3].as_slice(), [].as_slice()));
    world.bytes(B, &vote()[..9]);
    world.bytes(B, &[0xff; 7]);
    assert_eq!(world.closed, [B]);
    assert!(!world.core.wants_bytes(B));
    // The other connections and the clients go on.
    world.bytes(A, &vote());
    let client = ConnectionId(9);
    world.open(client);
    assert_eq!(world.closed, [B]);
}

#[test]
fn a_server_that_sends_what_is_no_message_again_and_again_is_told_once() {
    let lines = lines_of(|| {
        let mut world = World::new();
        for conn in (100..200).map(ConnectionId) {
            world.core.handle_connected(conn);
            world.bytes(conn, &[opening(2), vec![0xff; 16]].concat());
        }
        assert_eq!(world.closed.len(), 100);
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
}

#[test]
fn a_server_that_leaves_connections_behind_is_told_once() {
    let lines = lines_of(|| {
        let mut world = World::new();
        for conn in (100..200).map(ConnectionId) {
            world.core.handle_connected(conn);
            world.bytes(conn, &opening(2));
        }
        assert_eq!(world.closed.len(), 100 - PEER_INBOUND_PER_ID_MAX);
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
}

/// Servers are answered at the address that they sent, so it is kept when their connections are closed.
#[test]
fn a_server_with_an_endless_address_is_refused() {
    let mut world = World::new();
    for (conn, bytes) in [(A, ADDRESS_BYTES_MAX), (B, ADDRESS_BYTES_MAX + 1)] {
        world.core.handle_connected(conn);
        world.bytes(conn, &opening_from(conn.0 + 1, &"a".repeat(bytes)));
    }
    assert_eq!(world.closed, [B]);
}

#[test]
fn a_client_of_the_old_protocol_may_be_a_server_too() {
    let mut world = World::new();
    world.core.handle_connected(A);
    world.bytes(A, &PROTOCOL_LEGACY.to_le_bytes());
    world.bytes(A, &opening(2)[8..]);
    assert_eq!(world.peers, [NodeId(2)]);
}

#[test]
fn a_client_that_becomes_a_server_in_the_middle_of_a_transaction_has_it_rolled_back() {
    let mut world = World::new();
    world.open(A);
    world.open(B);
    world.exec(A, "BEGIN IMMEDIATE");
    world.run_write(true);
    assert_eq!(world.answers(A), ["result 0"]);
    world.exec(B, "UPDATE t SET a = 1");
    assert_eq!(world.jobs.len(), 0, "it waits for the transaction");
    world.bytes(A, &opening(2)[8..]);
    assert_eq!(world.peers, [NodeId(2)]);
    assert_eq!(world.run_write(false), B);
    world.sync();
    assert_eq!(world.answers(B), ["result 1"]);
    world.bytes(A, &vote());
    assert_eq!(world.closed, []);
    world.core.handle_gone(A, world.now);
    assert!(!world.core.wants_bytes(A));
}

#[test]
fn a_server_with_no_id_or_with_ours_is_turned_away() {
    let mut world = World::new();
    for (conn, id) in [(A, 0), (B, 1)] {
        world.core.handle_connected(conn);
        world.bytes(conn, &opening(id));
    }
    world.core.handle_connected(C);
    let not_text = Request::Connect { id: NodeId(2), address: b"\xff\xfe" }.encode().unwrap();
    world.bytes(C, &[&PROTOCOL_VERSION.to_le_bytes()[..], &not_text].concat());
    assert_eq!((&*world.peers, &*world.closed), ([].as_slice(), [A, B, C].as_slice()));
}

#[test]
fn what_was_sent_in_an_earlier_term_on_a_replaced_connection_gets_no_answer_that_reads_as_success() {
    let mut world = World::new();
    let append = |prev| {
        let append = crate::codec::peer::AppendEntries {
            term: Term(0),
            prev_index: Index(prev),
            prev_term: Term(0),
            commit: Index(0),
            entries: Vec::new(),
            tag: None,
            summary: None,
        };
        let mut bytes = Vec::new();
        encode(&Message::AppendEntries(append), &mut bytes).unwrap();
        bytes
    };
    let answers = |world: &World| {
        world.sent.iter().filter(|message| matches!(message, Message::AppendResult(_))).count()
    };
    for conn in [A, B] {
        world.core.handle_connected(conn);
        world.bytes(conn, &opening(2));
        world.bytes(conn, &append(0));
    }
    assert_eq!(answers(&world), 2);
    world.bytes(A, &append(0));
    assert_eq!(answers(&world), 2, "the server has connected again since");
    world.bytes(A, &append(1));
    world.bytes(B, &append(0));
    assert_eq!(answers(&world), 4);
}

#[test]
fn connections_of_servers_are_limited_and_the_silent_ones_go_first() {
    let mut world = World::new();
    // Two connections for each of the first ids, which send messages all the time.
    let real: Vec<ConnectionId> = (0..4).map(ConnectionId).collect();
    for conn in &real {
        world.core.handle_connected(*conn);
        world.bytes(*conn, &opening(2 + conn.0 / 2));
    }
    for number in 0..1000 {
        world.now = world.now.after(Duration::from_millis(1));
        let conn = ConnectionId(100 + number);
        world.core.handle_connected(conn);
        // Half of them claim the id of a connected server, the others one id each.
        world.bytes(conn, &opening(if number % 2 == 0 { 2 } else { 1000 + number }));
        assert!(world.core.peers.ids().count() <= STRANGER_INBOUND_MAX);
        let same = world.core.peers.ids().filter(|id| *id == NodeId(2)).count();
        assert!(same <= PEER_INBOUND_PER_ID_MAX);
        real.iter().for_each(|conn| world.bytes(*conn, &vote()));
    }
    assert!(world.closed.len() > 900);
    assert!(real.iter().all(|conn| world.core.wants_bytes(*conn) && !world.closed.contains(conn)));
    // Clients do not count.
    let client = ConnectionId(9999);
    world.open(client);
}

#[test]
fn an_id_belongs_to_who_uses_it_at_the_address_that_the_members_know() {
    let member = ConnectionId(11);
    let other = ConnectionId(12);
    let moved = ConnectionId(13);
    let claim = |address| opening_from(2, address);
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    world.sync();
    assert_eq!(world.answers(A), ["empty"]);
    // While no other server uses its id, a server may have another address than the configuration.
    for conn in [other, member, moved] {
        world.core.handle_connected(conn);
    }
    world.bytes(other, &[claim("127.0.0.1:7000"), vote()].concat());
    assert_eq!(world.closed, []);
    world.bytes(member, &[opening(2), vote()].concat());
    world.bytes(other, &vote());
    assert_eq!(world.closed, [other], "the member is there");
    world.bytes(moved, &claim("127.0.0.1:7001"));
    assert_eq!(world.closed, [other, moved]);
    world.bytes(member, &vote());
    assert_eq!(world.closed, [other, moved]);
    // The member is silent: its machine may have failed, and it may run at another address now. An address
    // that was refused before stays refused.
    world.pass(Duration::from_secs(60));
    let later = ConnectionId(14);
    let again = ConnectionId(15);
    world.core.handle_connected(later);
    world.bytes(later, &[claim("127.0.0.1:7002"), vote()].concat());
    world.core.handle_connected(again);
    world.bytes(again, &claim("127.0.0.1:7001"));
    assert_eq!(world.closed, [other, moved, again]);
}

#[test]
fn a_server_that_was_removed_and_added_again_may_come_from_where_another_one_was_before() {
    let mut world = World::new();
    world.connect(A);
    let add = Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" };
    let elsewhere = [opening_from(2, "127.0.0.1:7000"), vote()].concat();
    world.send(A, &add);
    world.sync();
    assert_eq!(world.answers(A), ["empty"]);
    let member = ConnectionId(11);
    let other = ConnectionId(12);
    let later = ConnectionId(13);
    for conn in [member, other, later] {
        world.core.handle_connected(conn);
    }
    world.bytes(member, &[opening(2), vote()].concat());
    world.bytes(other, &elsewhere);
    world.bytes(member, &vote());
    assert_eq!(world.closed, [other]);
    world.core.handle_gone(member, world.now);
    world.send(A, &Request::Remove { id: NodeId(2) });
    world.sync();
    assert_eq!(world.answers(A), ["empty"]);
    world.send(A, &add);
    world.sync();
    assert_eq!(world.answers(A), ["empty"]);
    world.bytes(later, &elsewhere);
    assert_eq!(world.closed, [other], "nobody else says to be it");
}

#[test]
fn who_was_turned_away_is_judged_anew_after_a_leaders_snapshot() {
    let mut world = World::following(Role::Voter);
    let elsewhere = [opening_from(2, "127.0.0.1:7000"), vote()].concat();
    let member = ConnectionId(11);
    let other = ConnectionId(12);
    let later = ConnectionId(13);
    for conn in [member, other, later] {
        world.core.handle_connected(conn);
    }
    world.bytes(member, &[opening(2), vote()].concat());
    world.bytes(other, &elsewhere);
    world.bytes(member, &vote());
    assert_eq!(world.closed, [other]);
    world.core.handle_gone(member, world.now);
    // The server may have been removed and added again, in entries that the snapshot replaces.
    world.begin_intake();
    world.core.intake.handle_end(C);
    assert!(world.core.handle_intake_stored(world.now));
    world.core.handle_restored(Vec::new(), world.now);
    world.collect();
    world.bytes(later, &elsewhere);
    assert_eq!(world.closed, [other], "nobody else says to be it");
}

#[test]
fn a_server_that_moves_at_once_is_let_in_when_its_old_connection_has_been_silent_for_a_while() {
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    world.sync();
    let old = ConnectionId(11);
    let early = ConnectionId(12);
    let later = ConnectionId(13);
    world.core.handle_connected(old);
    world.bytes(old, &[opening(2), vote()].concat());
    // Its machine failed without closing the connection, and the node runs on another one.
    world.pass(Duration::from_secs(1));
    let moved = [opening_from(2, "127.0.0.1:7000"), vote()].concat();
    world.core.handle_connected(early);
    world.bytes(early, &moved);
    assert_eq!(world.closed, [early], "perhaps there are two");
    world.pass(Duration::from_secs(10));
    world.core.handle_connected(later);
    world.bytes(later, &moved);
    assert_eq!(world.closed, [early]);
}

#[test]
fn a_second_server_is_remembered_however_many_others_have_claimed_the_id_before() {
    let mut world = World::new();
    world.connect(A);
    world.send(A, &Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    world.sync();
    let member = ConnectionId(11);
    world.core.handle_connected(member);
    world.bytes(member, &[opening(2), vote()].concat());
    let mut claim = |conn, port: u64| {
        world.core.handle_connected(ConnectionId(conn));
        world.bytes(ConnectionId(conn), &opening_from(2, &format!("127.0.0.1:{port}")));
        // The member is there.
        world.bytes(member, &vote());
        world.closed.contains(&ConnectionId(conn))
    };
    // A program with the wrong id that gets a new port with each start.
    assert!((0..100).all(|start| claim(100 + start, 7000 + start)));
    // The member fails. The other one is still there, and lacks what the member has.
    world.pass(Duration::from_secs(60));
    world.core.handle_connected(B);
    world.bytes(B, &opening_from(2, "127.0.0.1:7099"));
    assert!(world.closed.contains(&B));
}

#[test]
fn the_last_error_of_a_connection_is_not_that_of_a_server_which_was_added_under_the_same_id() {
    let mut world = World::new();
    world.connect(A);
    let mut change = |request: &Request<'_>| {
        world.send(A, request);
        world.sync();
        assert_eq!(world.answers(A), ["empty"]);
    };
    change(&Request::Add { id: NodeId(2), address: b"127.0.0.1:9002" });
    change(&Request::Add { id: NodeId(3), address: b"127.0.0.1:9003" });
    for id in [2, 3] {
        world.core.handle_unreachable(NodeId(id), "no route to host", world.now);
    }
    let mut change = |request: &Request<'_>| {
        world.send(A, request);
        world.sync();
        assert_eq!(world.answers(A), ["empty"]);
    };
    change(&Request::Remove { id: NodeId(2) });
    change(&Request::Add { id: NodeId(2), address: b"127.0.0.1:9012" });
    let server = |id| Server { id: NodeId(id), address: "there".to_owned(), role: Role::Voter };
    let configuration = Configuration { servers: vec![server(1), server(2), server(3)] };
    let view =
        View { id: NodeId(1), term: Term(9), leader: None, configuration: &configuration, lacks: None };
    let told = world.core.leader_monitor.poll_line(view, Duration::ZERO, world.now).unwrap().unwrap_err();
    assert!(told.contains("node 2 at there: never heard from; node 3"), "{told}");
    assert!(told.ends_with("no route to host"), "{told}");
}
