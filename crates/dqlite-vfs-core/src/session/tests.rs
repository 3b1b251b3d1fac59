use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlite_formats::protocol::OLDEST_PEER_RELEASE;
use dqlite_formats::protocol::pages::STAGE_OFFERED;
use dqlite_wire::Access;

use super::commit::OFFERS_MAX;
use super::idle::{HOST_SHARED_MAX, IDLE_MAX, SessionPool, sessions};
use super::{Cache, ChangedPages, CurrentVersion, LeaderSession, Target, code};
use crate::base::platform::Uptime;

fn target(server: &str) -> Target {
    Target::parse(&format!("dqlite://{server}/db"), Path::new("/")).unwrap()
}

#[test]
fn a_forked_process_keeps_its_own_sessions_and_closes_the_copies() {
    let target = target("a:1");
    let own = std::process::id();
    let parent = own + 1;
    let session_of = |pid| {
        let mut session = LeaderSession::new(&target).unwrap();
        session.connection.pid = pid;
        session
    };
    let pool = SessionPool::new(parent);
    let mut copies = pool.sessions_of(parent);
    copies.push(session_of(parent));
    // A thread of the parent had the mutex at the fork.
    pool.sessions_of(own).push(session_of(own));
    drop(copies);
    assert_eq!([own, parent].map(|pid| pool.sessions_of(pid).len()), [1, 0]);

    // That of a database that the parent had open.
    let mut inherited = session_of(parent);
    inherited.target.directory = Some("/forked".into());
    let target = inherited.target.clone();
    inherited.close();
    assert!(sessions().iter().all(|session| session.target != target));
}

#[test]
fn the_pool_is_bounded_but_keeps_the_connections_that_open_databases_rely_on() {
    for (is_host, shared_max) in [(false, 0), (true, HOST_SHARED_MAX)] {
        let mut idle = Vec::new();
        let mut keep = |shared: Option<Arc<()>>| {
            let mut session = LeaderSession::new(&target("a:1")).unwrap();
            session.leader.shared = shared;
            session.keep_in(&mut idle, is_host);
        };
        let claim = Arc::new(());
        keep(Some(Arc::clone(&claim)));
        (0..2 * HOST_SHARED_MAX).for_each(|_| keep(Some(Arc::default())));
        (0..2 * IDLE_MAX).for_each(|_| keep(None));
        assert_eq!((idle.len(), Arc::strong_count(&claim)), (1 + shared_max + IDLE_MAX, 2));
    }
}

#[test]
fn databases_that_were_closed_keep_no_more_pages_than_one_that_is_open() {
    let target = target("a:1");
    let mut idle = Vec::new();
    for _ in 0..IDLE_MAX + 2 {
        let mut session = LeaderSession::new(&target).unwrap();
        let mut cache = Cache::new(1000);
        (1..=4).for_each(|page| cache.insert(page, vec![0; 100].into()));
        session.current = CurrentVersion::new(cache);
        session.keep_in(&mut idle, false);
    }
    let kept: Vec<usize> = idle.iter().map(LeaderSession::cached_bytes).collect();
    assert_eq!((kept.len(), &kept[IDLE_MAX - 3..]), (IDLE_MAX, &[0, 400, 400][..]));
    assert_eq!(kept.iter().sum::<usize>(), 800);
    // The next connection gets those of the one that was closed last.
    assert_eq!(LeaderSession::take_from(&mut idle, &target).unwrap().cached_bytes(), 400);
}

/// Operations of requests for pages.
pub const BEGIN: u8 = 0;
const READ: u8 = 1;
pub const COMMIT: u8 = 2;
pub const END: u8 = 3;
pub const OUTCOME: u8 = 4;
pub const RELEASE: u8 = 5;
const STAGE: u8 = 7;

/// The log entry that leaders have applied, if none changed the database later.
const APPLIED: u64 = 9;

/// What a leader does on one connection.
#[derive(Clone, Copy)]
pub struct Plan {
    /// The last log entry that may have changed the database.
    pub entry: u64,
    /// The operation with which the connection ends.
    pub last: Option<u8>,
    /// An operation that is refused, and the code.
    pub refused: Option<(u8, u64)>,
    /// How many pages come along with the start of a transaction.
    pub images: u32,
    /// Whether it serves pages, unlike leaders of the C library.
    pub serves: bool,
    /// Whether it takes a commit in several requests, unlike leaders of release 11.
    pub stages: bool,
    /// What it reports.
    pub release: Option<u32>,
    pub digest: u64,
}

/// The leader is lost with the first commit, and those of earlier ones are lost.
pub const PLAN: Plan = Plan {
    entry: 7,
    last: Some(COMMIT),
    refused: Some((OUTCOME, 4)),
    images: 0,
    serves: true,
    stages: true,
    release: Some(OLDEST_PEER_RELEASE),
    digest: 5,
};

/// Answers a client until the last operation of the plan, which each request asks for. Returns whether that came.
fn serve(mut client: &TcpStream, address: &str, plan: impl Fn() -> Plan) -> std::io::Result<bool> {
    let mut word = [0; 8];
    client.read_exact(&mut word)?;
    loop {
        client.read_exact(&mut word)?;
        let [a, b, c, d, kind, ..] = word;
        let mut body = vec![0; u32::from_le_bytes([a, b, c, d]) as usize * 8];
        client.read_exact(&mut body)?;
        let plan = plan();
        let entry = plan.entry;
        let applied = APPLIED.max(plan.entry);
        let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<u8>>();
        let (kind, mut answer) = match (kind, body[0]) {
            (0, _) => {
                let mut name = address.as_bytes().to_vec();
                name.resize((name.len() + 1).next_multiple_of(8), 0);
                (1, [words(&[1]), name].concat())
            }
            (1, _) => {
                (2, words(&[15_000, u64::from(plan.serves) | (u64::from(plan.stages) * STAGE_OFFERED)]))
            }
            (64, _) => match plan.release {
                Some(release) => {
                    (64, [words(&[1]), format!("release\0{release:\0<8}").into_bytes()].concat())
                }
                None => (64, words(&[0])),
            },
            (3, _) => (4, words(&[0])),
            (66, operation) if Some(operation) == plan.last => return Ok(true),
            (66, operation) if plan.refused.is_some_and(|(refused, _)| operation == refused) => {
                (0, words(&[plan.refused.unwrap().1, 0]))
            }
            (66, RELEASE) => continue,
            (66, READ) => {
                let head = words(&[1, 2, entry, applied, 1 | 4096 << 32, 1 << 32, 1]);
                (66, [head, vec![7; 4096]].concat())
            }
            (66, END | OUTCOME | STAGE) => (8, words(&[0])),
            (66, BEGIN) => {
                let counts = u64::from(u32::MAX) | u64::from(plan.images) << 32;
                let mut numbers: Vec<u8> = (1..=plan.images).flat_map(u32::to_le_bytes).collect();
                numbers.resize(numbers.len().next_multiple_of(8), 0);
                let head = words(&[1, 2, entry, applied, 1 | 4096 << 32, counts]);
                (66, [head, numbers, vec![7; 4096 * plan.images as usize]].concat())
            }
            // A database of one page; any may have changed, and none comes along.
            _ => (66, words(&[1, 2, entry, applied, 1 | 4096 << 32, u64::from(u32::MAX)])),
        };
        if kind == 66 {
            answer.extend(words(&[plan.digest, 2, 3]));
        }
        let mut message = u32::try_from(answer.len() / 8).unwrap().to_le_bytes().to_vec();
        message.extend([kind, 0, 0, 0]);
        message.extend(answer);
        client.write_all(&message)?;
    }
}

/// A leader that serves one client after the other, each as `plan` says. Counts those that sent their last operation.
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
pub fn leader(plan: impl Fn(usize) -> Plan + Send + 'static) -> (Target, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let target = target(&address);
    let ended = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&ended);
    std::thread::spawn(move || {
        for (number, client) in listener.incoming().enumerate() {
            // It is counted before the connection ends.
            let client = client.unwrap();
            let came = serve(&client, &address, || plan(number)).unwrap_or(false);
            counted.fetch_add(usize::from(came), Ordering::Relaxed);
        }
    });
    (target, ended)
}

#[test]
fn a_transaction_goes_on_with_the_next_leader_unless_another_program_has_written() {
    // A leader that began with a snapshot knows only that nobody has written since that.
    for (entry, goes_on) in [(7, true), (APPLIED, true), (APPLIED + 1, false)] {
        let (target, lost) = leader(move |number| match number {
            0 => Plan { last: Some(READ), ..PLAN },
            _ => Plan { entry, ..PLAN },
        });
        let mut session = LeaderSession::open(&target).unwrap();
        let page = session.page(1).map(<[u8]>::to_vec);
        assert_eq!(page.is_ok_and(|page| page == [7; 4096]), goes_on, "{}", session.last_error);
        assert_eq!(lost.load(Ordering::Relaxed), 1);
        // SQLite may have pages of the old version.
        assert_eq!(session.begin(Access::Upgrade, Duration::ZERO).is_ok(), goes_on, "{}", session.last_error);
    }
}

#[test]
fn a_reader_that_another_program_has_overtaken_on_the_next_leader_is_refused_as_on_the_same() {
    let (target, _) = leader(|number| Plan { entry: if number == 0 { 7 } else { APPLIED + 1 }, ..PLAN });
    let mut session = LeaderSession::open(&target).unwrap();
    session.connection.set(None);
    assert_eq!(session.begin(Access::Upgrade, Duration::ZERO).unwrap_err().code, code::BUSY_SNAPSHOT);
}

#[test]
fn a_transaction_does_not_go_on_with_a_cluster_that_has_other_pages_at_the_same_entries() {
    // The leader is lost when the transaction reads, begins to write, or commits.
    for (last, digest) in [READ, BEGIN, COMMIT].into_iter().flat_map(|last| [(last, 5), (last, 6)]) {
        let has_begun = Arc::new(AtomicBool::new(false));
        let is_lost = Arc::clone(&has_begun);
        let (target, _) = leader(move |number| match number {
            0 => Plan { last: is_lost.load(Ordering::Relaxed).then_some(last), ..PLAN },
            _ => Plan { last: None, digest, ..PLAN },
        });
        let mut session = LeaderSession::open(&target).unwrap();
        session.begin(Access::Read, Duration::ZERO).unwrap();
        has_begun.store(true, Ordering::Relaxed);
        let outcome = session.page(1).map(drop).and_then(|()| session.begin(Access::Upgrade, Duration::ZERO));
        let outcome =
            outcome.and_then(|()| session.commit(1, BTreeMap::from([(1, vec![7; 4096].into())]), false));
        assert_eq!(outcome.is_ok(), digest == 5, "{last}: {}", session.last_error);
    }
}

#[test]
fn a_leader_of_too_early_a_release_is_refused_until_it_is_upgraded() {
    for (release, found) in [(Some(10), "found release 10"), (None, "found an earlier one")] {
        let (target, _) = leader(move |number| if number == 0 { Plan { release, ..PLAN } } else { PLAN });
        let text = LeaderSession::open(&target).err().unwrap().text;
        assert!(
            text.contains(&format!("expected release {OLDEST_PEER_RELEASE} or later, {found}")),
            "{text}"
        );
        LeaderSession::open(&target).unwrap();
    }
}

#[test]
fn a_leader_is_told_to_release_a_version_if_no_later_read_needs_that() {
    for (stale, is_told) in [(0, true), (100, false)] {
        let (mut target, told) = leader(move |_| Plan { last: Some(RELEASE), ..PLAN });
        target.stale = Duration::from_millis(stale);
        let mut session = LeaderSession::open(&target).unwrap();
        session.begin(Access::Read, Duration::ZERO).unwrap();
        assert_eq!(told.load(Ordering::Relaxed), usize::from(is_told));
    }
}

#[test]
fn what_a_write_without_a_change_found_is_true_or_the_write_fails() {
    // The version that it began with was not committed, or was the newest one.
    for (entry, is_true) in [(0, false), (7, true)] {
        let (target, lost) = leader(move |number| match number {
            0 => Plan { entry, last: Some(END), ..PLAN },
            _ => PLAN,
        });
        let mut session = LeaderSession::open(&target).unwrap();
        session.begin(Access::Write { provisional: true }, Duration::ZERO).unwrap();
        assert_eq!(session.end().is_ok(), is_true, "{}", session.last_error);
        assert_eq!(lost.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn a_forked_process_sends_nothing_on_the_connection_of_its_parent() {
    let (target, _) = leader(|_| PLAN);
    let mut session = LeaderSession::open(&target).unwrap();
    session.connection.pid += 1;
    let outcomes = [
        session.begin(Access::Upgrade, Duration::ZERO),
        session.page(1).map(drop),
        session.commit(1, BTreeMap::from([(1, vec![7; 4096].into())]), false),
    ];
    for outcome in outcomes {
        assert!(outcome.unwrap_err().text.contains("forked"));
    }
    session.end().unwrap();
    assert!(session.is_connected(), "{}", session.last_error);
    assert_eq!((session.counts.begins, session.counts.reads, session.counts.commits), (1, 0, 0));
}

#[test]
fn a_transaction_that_each_leader_is_lost_with_is_not_offered_for_ever() {
    let (target, commits) = leader(|_| PLAN);
    let mut session = LeaderSession::open(&target).unwrap();
    session.begin(Access::Write { provisional: false }, Duration::ZERO).unwrap();
    let page: Box<[u8]> = vec![7; 4096].into();
    let error = session.commit(1, BTreeMap::from([(1, page)]), false).unwrap_err();
    assert!(error.text.starts_with("not committed"), "{error:?}");
    assert_eq!(commits.load(Ordering::Relaxed), OFFERS_MAX as usize + 1);
}

#[test]
fn a_transaction_that_a_leader_refuses_since_it_hands_over_is_offered_to_the_next_one() {
    // Not leader; no database is open.
    for code in [10250, 12] {
        let (target, _) = leader(move |number| Plan {
            last: None,
            refused: (number == 0).then_some((COMMIT, code)),
            ..PLAN
        });
        let mut session = LeaderSession::open(&target).unwrap();
        session.begin(Access::Write { provisional: false }, Duration::ZERO).unwrap();
        session.commit(1, BTreeMap::from([(1, vec![7; 4096].into())]), false).unwrap();
        assert_eq!((session.counts.connects, session.counts.commits), (2, 1));
    }
}

#[test]
fn the_time_to_find_a_leader_begins_when_the_old_one_is_lost() {
    let (target, lost) = leader(|number| Plan { last: (number == 0).then_some(BEGIN), ..PLAN });
    let mut session = LeaderSession::new(&target).unwrap();
    let deadline = || Instant::now() + target.connect;
    session.connect(deadline()).unwrap();
    let begun = session.begin_by(Access::Read, Duration::ZERO, || {
        assert_eq!(lost.load(Ordering::Relaxed), 1);
        deadline()
    });
    begun.unwrap();
}

#[test]
fn a_refused_page_is_a_failure_after_which_sqlite_ends_the_transaction() {
    // The transaction was rolled back while it idled; its version is no longer kept.
    for refusal in [5, 9] {
        let (target, _) = leader(move |_| Plan { refused: Some((READ, refusal)), ..PLAN });
        assert_eq!(LeaderSession::open(&target).unwrap().page(1).unwrap_err().code, code::IOERR);
    }
}

#[test]
fn a_database_is_opened_with_its_first_page_at_hand() {
    let (target, _) = leader(|_| Plan { last: Some(READ), images: 4, ..PLAN });
    let mut session = LeaderSession::open(&target).unwrap();
    session.current = CurrentVersion::new(Cache::new(2 * 4096));
    session.close();
    // SQLite reads the header before it begins a transaction.
    let mut session = LeaderSession::open(&target).unwrap();
    assert_eq!(session.page(1).unwrap(), [7; 4096]);
}

#[test]
fn a_commit_is_called_in_doubt_where_nobody_can_tell_its_outcome() {
    for directory in [None, Some("/data".into())] {
        let (target, _) = leader(|number| Plan { serves: number == 0, ..PLAN });
        let mut session = LeaderSession::open(&target).unwrap();
        session.target.directory = directory;
        session.begin(Access::Write { provisional: false }, Duration::ZERO).unwrap();
        let error = session.commit(1, BTreeMap::from([(1, vec![7; 4096].into())]), false).unwrap_err();
        assert!(error.text.starts_with("commit in doubt"), "{error:?}");
        assert_eq!(error.code, 7690);
    }
}

#[test]
fn the_age_of_a_version_counts_from_the_question() {
    let heard = Arc::new(Mutex::new(Uptime::now()));
    let last = Arc::clone(&heard);
    let (target, _) = leader(move |_| {
        *last.lock().unwrap() = Uptime::now();
        Plan { last: None, ..PLAN }
    });
    let mut session = LeaderSession::open(&target).unwrap();
    assert!(session.current.validated_at().unwrap() <= *heard.lock().unwrap());
    session.begin(Access::Write { provisional: false }, Duration::ZERO).unwrap();
    session.commit(1, BTreeMap::from([(1, vec![7; 4096].into())]), false).unwrap();
    // Another test may have committed meanwhile.
    assert!(session.current.validated_at().is_none_or(|at| at <= *heard.lock().unwrap()));
}

fn commit_large(target: &Target) -> Result<usize, i32> {
    let mut pages = ChangedPages::default();
    (1..=20).for_each(|page| pages.insert(page, &[7; 4096]).unwrap());
    let mut session = LeaderSession::open(target).unwrap();
    session.begin(super::EXACT, Duration::ZERO).unwrap();
    session.commit(20, pages, false).map(|()| session.cached_bytes()).map_err(|error| error.code)
}

#[test]
fn a_large_commit_is_sent_again_to_the_next_leader_and_stays_out_of_the_cache() {
    // The outcome of a commit whose last request was never sent is known without the next leader.
    for (last, outcome, expected) in
        [(STAGE, 4, Ok(4096)), (STAGE, 1, Ok(4096)), (COMMIT, 4, Ok(4096)), (COMMIT, 1, Err(code::IN_DOUBT))]
    {
        let (target, lost) = leader(move |number| Plan {
            last: (number == 0).then_some(last),
            refused: Some((OUTCOME, outcome)),
            ..PLAN
        });
        assert_eq!((commit_large(&target), lost.load(Ordering::Relaxed)), (expected, 1), "{last} {outcome}");
    }
}

#[test]
fn pages_are_staged_only_on_a_leader_that_offers_it() {
    for (stages, expected) in [(true, Err(code::FULL)), (false, Ok(4096))] {
        let (target, _) = leader(move |_| Plan { last: None, refused: Some((STAGE, 13)), stages, ..PLAN });
        assert_eq!(commit_large(&target), expected);
    }
}
