//! The calls of a worker, and the answers of the node's process. The first word of a frame is its kind.

use std::collections::BTreeSet;
use std::time::Duration;

use dqlite_os::access::frame::Frame;
use dqlite_wire::CommitId;

use crate::base::error::VfsError;
use crate::group_commit::{Changes, Grant};
use crate::pages::Pages;
use crate::pages::version::Version;
use crate::session::Leadership;
use crate::stubs::target::Target;

/// Precedes [`LockCall::kept`], which follows the expected pages in four parts of 16 bits. No page has this
/// number.
const KEPT_MARK: u64 = 0xffff_ffff;

/// Set in each of those parts.
const PART_BITS: u64 = 0xffff_0000;

/// The part of a worker's target that is passed to the node's process. The directory and certificate are
/// always the node's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Database {
    pub name: String,
    pub stale: Duration,
    pub allows_any_age: bool,
    pub wait: Duration,
    pub connect: Duration,
}

impl Database {
    pub fn of(target: &Target) -> Self {
        let Target { stale, allows_any_age, wait, connect, .. } = *target;
        Self { name: target.database.clone(), stale, allows_any_age, wait, connect }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockCall {
    pub database: Database,
    /// The leadership of the worker's own session, to which its parsed schema belongs.
    pub leadership: Leadership,
    /// A random number that stands for the worker.
    pub process: u64,
    /// How long to wait for the leader's write lock.
    pub wait: Duration,
    /// Pages that the statement is likely to read.
    pub pages: Vec<u32>,
    /// The number of the version of which the worker has kept pages.
    pub kept: u64,
}

/// A worker's request. The last three have no answer. `keeps_reading` means that SQLite may read before its
/// next transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// Begins a turn.
    Lock(LockCall),
    /// Reads pages. The answer has the first, and any of the others that need not be fetched from the leader.
    Read(Vec<u32>),
    /// Answered once all that the statement can read is committed.
    Confirm,
    /// Ends the turn with the pages of [`Call::Write`].
    Commit { n_pages: u32, keeps_reading: bool },
    /// Ends the turn without changes.
    End { keeps_reading: bool },
    /// Ends the turn, and deletes the database.
    Delete,
    /// Some of the changed pages.
    Write(Vec<(u32, &'a [u8])>),
    /// The statement is not idle.
    KeepAlive,
    /// The version that was kept after the turn is not needed any more.
    Release,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The worker has to ask the leader by itself.
    Declined,
    Failed(VfsError),
    /// Without changes, the worker can use no kept page.
    Granted(Grant, Option<Changes>, Pages),
    Pages(Pages),
    /// `committed` has the statement's changes. `kept` can be read until [`Call::Release`].
    Done {
        committed: Option<Version>,
        kept: Option<Version>,
    },
    /// Precedes the answer at the end of a turn: the statement's commit has this ID now.
    Announced(CommitId),
}

impl<'a> Call<'a> {
    pub fn encode(&self) -> Frame {
        let words = match self {
            Self::Lock(LockCall { database, leadership, process, wait, pages, kept }) => {
                let mut words = vec![0, leadership.0, leadership.1, leadership.2, *process];
                words.push(database.allows_any_age.into());
                let times = [*wait, database.stale, database.wait, database.connect];
                words.extend(times.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)));
                words.extend(pages.iter().copied().map(u64::from));
                words.push(KEPT_MARK);
                words.extend([48, 32, 16, 0].map(|shift| PART_BITS | ((*kept >> shift) & 0xffff)));
                return Frame { words, bytes: database.name.clone().into_bytes() };
            }
            Self::Read(pages) => [1].into_iter().chain(pages.iter().copied().map(u64::from)).collect(),
            Self::Confirm => vec![2],
            Self::Commit { n_pages, keeps_reading } => vec![3, (*n_pages).into(), (*keeps_reading).into()],
            Self::End { keeps_reading } => vec![4, (*keeps_reading).into()],
            Self::Delete => vec![5],
            Self::Write(images) => return with_images(vec![6], images.iter().copied()),
            Self::KeepAlive => vec![7],
            Self::Release => vec![8],
        };
        Frame { words, bytes: Vec::new() }
    }

    pub fn decode(frame: &'a Frame) -> Option<Self> {
        Some(match *frame.words {
            [0, instance, term, run, process, any_age, lock_wait, stale, wait, connect, ref pages @ ..] => {
                let (pages, [KEPT_MARK, parts @ ..]) = pages.split_last_chunk::<5>()? else { return None };
                let kept = parts.iter().fold(0_u64, |number, part| (number << 16) | (part & 0xffff));
                let database = Database {
                    name: String::from_utf8(frame.bytes.clone()).ok()?,
                    stale: Duration::from_millis(stale),
                    allows_any_age: any_age == 1,
                    wait: Duration::from_millis(wait),
                    connect: Duration::from_millis(connect),
                };
                Self::Lock(LockCall {
                    database,
                    leadership: (instance, term, run),
                    process,
                    wait: Duration::from_millis(lock_wait),
                    pages: page_numbers(pages)?,
                    kept,
                })
            }
            [1, ref pages @ ..] => Self::Read(page_numbers(pages)?),
            [2] => Self::Confirm,
            [3, n_pages, keeps_reading] => {
                Self::Commit { n_pages: n_pages.try_into().ok()?, keeps_reading: keeps_reading == 1 }
            }
            [4, keeps_reading] => Self::End { keeps_reading: keeps_reading == 1 },
            [5] => Self::Delete,
            [6, ref pages @ ..] => Self::Write(images(pages, &frame.bytes)?),
            [7] => Self::KeepAlive,
            [8] => Self::Release,
            _ => return None,
        })
    }
}

impl Answer {
    pub fn encode(&self) -> Frame {
        match self {
            Self::Declined => Frame { words: vec![0], bytes: Vec::new() },
            Self::Failed(VfsError { code, text }) => {
                Frame { words: vec![1, code.unsigned_abs().into()], bytes: text.clone().into_bytes() }
            }
            Self::Granted(grant, changes, pages) => {
                let kind = if changes.is_some() { 6 } else { 2 };
                let mut words = vec![kind, grant.is_on_base.into(), grant.n_pages.into()];
                words.extend(id_words(grant.id));
                words.extend(grant.base.to_words());
                words.extend(changes.iter().flat_map(changes_words));
                with_images(words, pages.iter().map(|(page, image)| (*page, &**image)))
            }
            Self::Pages(pages) => with_images(vec![3], pages.iter().map(|(page, image)| (*page, &**image))),
            Self::Done { committed, kept } => {
                let mut words = vec![4, committed.is_some().into()];
                words.extend(committed.iter().chain(kept).flat_map(|version| version.to_words()));
                Frame { words, bytes: Vec::new() }
            }
            Self::Announced(id) => {
                Frame { words: [5].into_iter().chain(id_words(*id)).collect(), bytes: Vec::new() }
            }
        }
    }

    pub fn decode(frame: &Frame) -> Option<Self> {
        let pages = |numbers| -> Option<Pages> {
            Some(
                images(numbers, &frame.bytes)?
                    .into_iter()
                    .map(|(page, image)| (page, image.into()))
                    .collect(),
            )
        };
        Some(match *frame.words {
            [0] => Self::Declined,
            [1, code @ 1..=u64::MAX] => {
                Self::Failed(VfsError::new(code.try_into().ok()?, String::from_utf8_lossy(&frame.bytes)))
            }
            [kind @ (2 | 6), is_on_base, n_pages, low, high, ref rest @ ..] => {
                let (base, mut rest) = rest.split_first_chunk()?;
                let changes = if kind == 6 { Some(take_changes(&mut rest)?) } else { None };
                let grant = Grant {
                    base: Version::from_words(*base)?,
                    is_on_base: is_on_base == 1,
                    n_pages: n_pages.try_into().ok()?,
                    id: id_of(low, high),
                };
                Self::Granted(grant, changes, pages(rest)?)
            }
            [3, ref numbers @ ..] => Self::Pages(pages(numbers)?),
            [4, has_committed, ref rest @ ..] => {
                let (versions, []) = rest.as_chunks() else { return None };
                let versions: Vec<_> =
                    versions.iter().copied().map(Version::from_words).collect::<Option<_>>()?;
                let mut versions = versions.into_iter();
                let committed = if has_committed == 1 { versions.next() } else { None };
                Self::Done { committed, kept: versions.next() }
            }
            [5, low, high] => Self::Announced(id_of(low, high)),
            _ => return None,
        })
    }
}

fn changes_words(changes: &Changes) -> Vec<u64> {
    let mut words = vec![changes.number, changes.n_pages.into(), changes.changed.is_some().into()];
    for list in changes.changed.iter().chain([&changes.pending]) {
        words.push(list.len() as u64);
        words.extend(list.iter().copied().map(u64::from));
    }
    words
}

fn take_changes(words: &mut &[u64]) -> Option<Changes> {
    let number = *words.split_off_first()?;
    let n_pages = u32::try_from(*words.split_off_first()?).ok()?;
    let changed = if *words.split_off_first()? == 1 { Some(take_list(words)?) } else { None };
    Some(Changes { number, n_pages, changed, pending: take_list(words)? })
}

fn take_list(words: &mut &[u64]) -> Option<BTreeSet<u32>> {
    let count = usize::try_from(*words.split_off_first()?).ok()?;
    page_numbers(words.split_off(..count)?).map(BTreeSet::from_iter)
}

fn with_images<'a>(words: Vec<u64>, images: impl Iterator<Item = (u32, &'a [u8])> + Clone) -> Frame {
    let bytes = Vec::with_capacity(images.clone().map(|(_, image)| image.len()).sum());
    let mut frame = Frame { words, bytes };
    for (page, image) in images {
        frame.words.push(page.into());
        frame.bytes.extend_from_slice(image);
    }
    frame
}

/// Splits `bytes` into one image of equal size for each page.
fn images<'a>(numbers: &[u64], bytes: &'a [u8]) -> Option<Vec<(u32, &'a [u8])>> {
    let Some(size) = bytes.len().checked_div(numbers.len()) else { return bytes.is_empty().then(Vec::new) };
    if size == 0 || size * numbers.len() != bytes.len() {
        return None;
    }
    Some(page_numbers(numbers)?.into_iter().zip(bytes.chunks_exact(size)).collect())
}

fn page_numbers(words: &[u64]) -> Option<Vec<u32>> {
    words.iter().map(|word| u32::try_from(*word).ok().filter(|page| *page > 0)).collect()
}

fn id_words(id: CommitId) -> Vec<u64> {
    id.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

fn id_of(low: u64, high: u64) -> CommitId {
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}
