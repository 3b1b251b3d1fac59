//! Both ends of a link on a pair of sockets. `tests/system/bindings/test_turns.py` has whole turns.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_os::access::frame::Frame;

use super::TurnService;
use super::channel::{self, BYTES_MAX, Receiver};
use super::choice::{AFTER_DECLINE, CONTENTION_MEMORY, Choice};
use super::link::{Broken, Link};
use super::message::{Answer, Call, Database, LockCall};
use super::proxy::{add, announcer, check_end};
use crate::base::error::{VfsError, code};
use crate::group_commit::{Changes, Grant};
use crate::pages::Pages;
use crate::pages::version::Version;

const NOWHERE: &str = "/nonexistent/data";

fn version(number: u64) -> Version {
    Version::from_words([1, number, 3, 4, 1, 6, 7, 8, 9, 512]).unwrap()
}

fn pages() -> Pages {
    Pages::from([(1, [1; 512].into()), (7, [2; 512].into())])
}

fn lock_call() -> Call<'static> {
    let [stale, wait, connect] = [1, 2, 3].map(Duration::from_secs);
    let database = Database { name: "app".to_owned(), stale, allows_any_age: true, wait, connect };
    let wait = Duration::from_millis(50);
    Call::Lock(LockCall {
        database,
        leadership: (4, 5, 6),
        process: 7,
        wait,
        pages: vec![1, 8],
        kept: 0xffff_0000_0001_0002,
    })
}

/// A link, and the node's end of it.
fn link() -> (Link, UnixStream) {
    let (worker, node) = UnixStream::pair().unwrap();
    (Link::new(worker, Path::new(NOWHERE), String::new()).unwrap(), node)
}

#[test]
fn calls_and_answers_are_read_back_and_no_part_of_one_panics() {
    let calls = [
        lock_call(),
        Call::Read(vec![3, 2]),
        Call::Confirm,
        Call::Commit { n_pages: 9, keeps_reading: true },
        Call::End { keeps_reading: false },
        Call::Delete,
        Call::Write(vec![(2, &[5; 512]), (3, &[6; 512])]),
        Call::KeepAlive,
        Call::Release,
    ];
    let id = *b"0123456789abcdef";
    let grant = Grant { base: version(2), is_on_base: true, n_pages: 10, id };
    let changes = |changed| Some(Changes { number: 3, n_pages: 9, changed, pending: [1, 10].into() });
    let answers = [
        Answer::Declined,
        Answer::Failed(VfsError::new(code::IN_DOUBT, "why")),
        Answer::Granted(grant, None, pages()),
        Answer::Granted(grant, changes(None), pages()),
        Answer::Granted(grant, changes(Some([4, 5].into())), Pages::new()),
        Answer::Pages(Pages::new()),
        Answer::Done { committed: None, kept: Some(version(2)) },
        Answer::Done { committed: Some(version(2)), kept: None },
        Answer::Done { committed: Some(version(2)), kept: Some(version(3)) },
        Answer::Announced(id),
    ];
    for call in &calls {
        assert_eq!(Call::decode(&call.encode()).as_ref(), Some(call));
        let mut frame = call.encode();
        while frame.words.pop().is_some() {
            assert_ne!(Call::decode(&frame).as_ref(), Some(call));
        }
    }
    for answer in &answers {
        assert_eq!(Answer::decode(&answer.encode()).as_ref(), Some(answer));
        let mut frame = answer.encode();
        while frame.words.pop().is_some() {
            assert_ne!(Answer::decode(&frame).as_ref(), Some(answer));
        }
    }
    for (words, n_bytes) in
        [(vec![6, 0], 512), (vec![6, 1 << 32], 512), (vec![6, 1, 2], 513), (vec![6, 1], 0)]
    {
        assert_eq!(Call::decode(&Frame { words, bytes: vec![0; n_bytes] }), None);
    }
}

#[test]
fn a_lock_call_has_the_words_that_the_last_release_speaks() {
    let mut frame = lock_call().encode();
    assert_eq!(frame.words.split_off(12), [0xffff_ffff, 0xffff_ffff, 0xffff_0000, 0xffff_0001, 0xffff_0002]);
    assert_eq!(frame.words, [0, 4, 5, 6, 7, 1, 50, 1000, 2000, 3000, 1, 8]);
    assert_eq!(Call::decode(&frame), None);
}

#[test]
fn a_frame_survives_a_timeout_and_a_long_one_is_refused() {
    let (mut sender, socket) = UnixStream::pair().unwrap();
    socket.set_nonblocking(true).unwrap();
    let mut receiver = Receiver::new(Arc::new(socket));
    let frame = lock_call().encode();
    for byte in frame.to_bytes() {
        assert_eq!(receiver.receive().unwrap(), None);
        sender.write_all(&[byte]).unwrap();
    }
    sender.write_all(&((BYTES_MAX as u64 + 1) << 32).to_le_bytes()).unwrap();
    assert_eq!(receiver.receive().unwrap(), Some(frame));
    assert_eq!(receiver.receive().unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_worker_knows_the_last_id_that_a_killed_node_has_announced() {
    let (mut link, node) = link();
    let mut id = [0; 16];
    let kill = std::thread::spawn(move || {
        // The rest of the call stays unread, which resets the connection.
        (&node).read_exact(&mut [0]).unwrap();
        let announce = announcer(Arc::new(node));
        assert!(announce([1; 16]) && announce([2; 16]));
    });
    let call = Call::Confirm.encode().to_bytes();
    assert_eq!(link.call(&call, Duration::from_secs(120), &mut id), Err(Broken::Ended));
    kill.join().unwrap();
    assert_eq!(id, [2; 16]);
    assert_eq!(link.call(&call, Duration::ZERO, &mut id), Err(Broken::NotSent));
}

#[test]
fn a_killed_worker_needs_no_announcement_and_one_that_reads_nothing_blocks_nobody() {
    let (link, node) = link();
    let announce = announcer(Arc::new(node));
    assert!((0..1_000_000).any(|_| !announce([1; 16])));
    drop(link);
    assert!(announce([1; 16]));
}

#[test]
fn a_node_that_takes_no_turns_closes_the_link() {
    let (mut link, node) = link();
    drop(node);
    assert_eq!(link.ask(&lock_call()), None);
}

#[test]
fn a_call_outside_its_turn_ends_the_connection() {
    let service = TurnService::new(Path::new(NOWHERE));
    let commit = Call::Commit { n_pages: 1, keeps_reading: false };
    for call in [Call::Read(vec![1]), Call::Write(vec![(1, &[0; 512])]), commit, Call::Delete] {
        let (mut link, node) = link();
        service.accept(node);
        let answer = link.call(&call.encode().to_bytes(), Duration::from_secs(120), &mut [0; 16]);
        assert_eq!(answer, Err(Broken::Ended));
    }
}

#[test]
fn a_node_that_stops_admits_nobody_and_ends_its_connections() {
    let service = TurnService::new(Path::new(NOWHERE));
    let connect = || {
        let (worker, node) = UnixStream::pair().unwrap();
        service.accept(node);
        worker
    };
    let is_closed = |worker: &UnixStream| channel::send_at_once(worker, &Call::KeepAlive.encode()).is_err();
    let workers: Vec<_> = (0..4).map(|_| connect()).collect();
    let open_turn = service.open_turn();
    assert!(open_turn.is_some());
    service.drain();
    assert!(service.open_turn().is_none() && is_closed(&connect()));
    service.close();
    for mut worker in workers {
        assert_eq!(worker.read(&mut [0]).unwrap(), 0);
    }
}

#[test]
fn pages_that_the_leader_would_refuse_do_not_enter_a_group() {
    let mut written = crate::session::ChangedPages::default();
    add(&mut written, &[(1, &[1; 512]), (7, &[2; 512])], 512).unwrap();
    assert_eq!(add(&mut written, &[(2, &[1; 1024])], 512).unwrap_err().code, code::IOERR);
    assert_eq!(check_end(7, written).unwrap().into_memory(), pages());
    assert!(check_end(6, pages().into()).is_err() && check_end(0, Pages::new().into()).is_err());
}

#[test]
fn a_worker_asks_for_turns_only_after_it_has_met_a_writer_and_not_in_a_pause() {
    let start = Instant::now();
    let mut choice = Choice::new(start);
    assert_eq!(choice.next_turn(start), None);
    choice.handle_contention(start);
    assert_eq!(choice.next_turn(start), Some(vec![]));
    choice.handle_turn_end(vec![1, 5], start);
    choice.pause(AFTER_DECLINE, start);
    let after = [Duration::ZERO, AFTER_DECLINE, CONTENTION_MEMORY].map(|time| choice.next_turn(start + time));
    assert_eq!(after, [None, Some(vec![1, 5]), None]);
}

#[test]
fn after_a_turn_a_worker_asks_again_until_it_is_declined() {
    let start = Instant::now();
    let mut choice = Choice::new(start);
    choice.handle_turn_end(vec![1], start);
    let later = start + 100 * CONTENTION_MEMORY;
    assert_eq!(choice.next_turn(later), Some(vec![1]));
    choice.pause(AFTER_DECLINE, later);
    assert_eq!(choice.next_turn(later + AFTER_DECLINE), None);
}
