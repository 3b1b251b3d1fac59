//! Requests and responses of clients that run SQLite themselves, on pages of this node.
//!
//! A transaction is `begin`, any number of `read`, `stage` and `flush`, and at most one `commit` or `end`. The response
//! to all but `stage`, `end` and `outcome` is a [`PageSet`]. Afterwards the client may send `release`, which has no response.
//!
//! New fields go at the end of a message, where earlier releases ignore them.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use crate::protocol::delta::{self, Delta};
use crate::protocol::frame::{begin, finish, finish_head};
use crate::protocol::{DecodeError, Reader, Writer, memory};
use crate::protocol::{Failure, Schema};

pub use crate::protocol::request::PAGES;

// The first word of a request is its operation.
pub const BEGIN: u64 = 0;
pub const READ: u64 = 1;
pub const COMMIT: u64 = 2;
pub const END: u64 = 3;
pub const OUTCOME: u64 = 4;
pub const RELEASE: u64 = 5;
pub const FLUSH: u64 = 6;
pub const STAGE: u64 = 7;

/// The bit of the welcome's second word that offers [`STAGE`], and a load in several requests.
pub const STAGE_OFFERED: u64 = 256;

/// The bit of the welcome's second word that offers [`FLUSH`], a commit that keeps the write lock.
pub const FLUSH_OFFERED: u64 = 64;

/// The version in [`BEGIN`] of a client that has none in its cache.
pub const NO_VERSION: u64 = u64::MAX;

/// The option of [`BEGIN`] with which a client promises [`RELEASE`].
pub const RELEASES: u64 = 1;

/// The option of [`BEGIN`] with which a client takes deltas: the changed blocks of a page instead of its image.
pub const DELTAS: u64 = 2;

/// The option of [`BEGIN`] after which a [`Witness`] follows.
pub const WITNESSED: u64 = 4;

/// In place of the number of changed pages: any page may have changed.
pub const ALL_CHANGED: u32 = u32::MAX;

/// The failure code of [`OUTCOME`] for a commit that has not happened and never will: `SQLITE_ABORT`.
pub const LOST: u64 = 4;

/// A random number that a client gives to a commit, so that it can ask for the outcome. It is never used again.
pub type CommitId = [u8; 16];

/// The maximum number of pages in one `read`.
pub const READ_PAGES_MAX: u64 = 4096;

/// The maximum number of page images in the response to `begin`.
pub const BEGIN_IMAGES_MAX: u64 = 1024;

/// The failure for a commit that has not happened and never will.
pub const COMMIT_LOST: Failure = Failure { code: LOST, text: Cow::Borrowed(b"this commit is lost") };

/// The body of `release`: the client is outside a transaction, and needs its version no longer.
pub const RELEASE_BODY: [u8; 8] = RELEASE.to_le_bytes();

/// The number of a page within a database, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageNo(pub u32);

impl fmt::Display for PageNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

const WRITES: u64 = 1;
const PROVISIONAL: u64 = 2;
const UPGRADES: u64 = 4;

/// How a transaction begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It reads the newest committed version.
    Read,
    /// It takes the write lock and starts from the newest version.
    Write {
        /// The version may be uncommitted: the client relies on it only after the response to its commit or end.
        provisional: bool,
    },
    /// The reader of the current version wants to write. It fails with 517 if that is not the newest version.
    Upgrade,
}

impl Access {
    /// The flags in [`BEGIN`].
    pub fn flags(self) -> u64 {
        match self {
            Self::Read => 0,
            Self::Write { provisional: false } => WRITES,
            Self::Write { provisional: true } => WRITES | PROVISIONAL,
            Self::Upgrade => UPGRADES,
        }
    }

    /// The access with these flags, if there is one.
    pub fn from_flags(flags: u64) -> Option<Self> {
        [Self::Read, Self::Write { provisional: false }, Self::Write { provisional: true }, Self::Upgrade]
            .into_iter()
            .find(|access| access.flags() == flags)
    }
}

/// One run of a leader in one term. A recovery or a restore may use a term again, but never with the same run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The term of the last log entry that the node has applied.
    pub term: u64,
    /// Random number of this run of the node.
    pub run: u64,
}

impl Leadership {
    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { term: r.u64("term")?, run: r.u64("run")? })
    }
}

/// A follower, and the term in which a client has seen it after the client's read began. The follower had then helped to
/// elect no later leader, so it counts towards the majority that confirms the read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Witness {
    pub node: u64,
    pub term: u64,
}

impl Witness {
    fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { node: r.u64("witness")?, term: r.u64("witness's term")? })
    }
}

/// A request of a client that runs SQLite itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PagesRequest {
    Begin {
        access: Access,
        /// The version in the client's cache: instance of the database, and number.
        known: Option<(u64, u64)>,
        /// How long to wait for the write lock.
        wait: Duration,
        /// The maximum number of page images to include in the response.
        images_max: u64,
        /// The client sends `release` when this transaction is over.
        releases: bool,
        /// The client takes deltas in place of images.
        deltas: bool,
        witness: Option<Witness>,
    },
    /// Sends pages of the version that the transaction began with.
    Read { pages: Vec<PageNo> },
    /// Adds pages to the next commit or flush, which may replace them. Page 1 must come with that request.
    Stage { pages: Vec<PageNo>, images: Vec<u8> },
    /// Replaces pages, and ends the write. The response comes when a majority has stored the transaction.
    Commit {
        id: CommitId,
        /// Page count of the database afterwards.
        n_pages: u32,
        pages: Vec<PageNo>,
        /// The images of `pages`, in their order.
        images: Vec<u8>,
        /// This is a `flush`: the write continues, from the new version.
        keeps_lock: bool,
    },
    /// Releases the write lock without a commit. The response comes when the version that the transaction began
    /// with is committed.
    End,
    /// Asks whether a commit whose response was lost has succeeded.
    Outcome {
        id: CommitId,
        /// The log entry that the commit's transaction began after.
        entry: u64,
        /// The leader that had applied that entry, if the client knows it.
        leader: Option<Leadership>,
    },
    /// A whole transaction that replaces all pages. It has a message type of its own.
    Load(crate::protocol::load::LoadRequest),
}

impl PagesRequest {
    /// Whether the request continues a transaction, which must not have been rolled back.
    pub fn continues_transaction(&self) -> bool {
        matches!(
            self,
            Self::Read { .. }
                | Self::Stage { .. }
                | Self::Commit { .. }
                | Self::End
                | Self::Begin { access: Access::Upgrade, .. }
        )
    }
}

/// The reason why a body is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PagesError {
    Body(DecodeError),
    Operation(u64),
    Flags(u64),
    /// There is no memory for the request.
    NoMemory,
}

impl From<DecodeError> for PagesError {
    fn from(error: DecodeError) -> Self {
        Self::Body(error)
    }
}

impl fmt::Display for PagesError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Body(error) => error.fmt(f),
            Self::Operation(found) => write!(f, "operation: expected 0 to 7, found {found}"),
            Self::Flags(found) => write!(f, "flags: expected 0, 1, 3 or 4, found {found}"),
            Self::NoMemory => f.write_str("out of memory"),
        }
    }
}

impl PagesRequest {
    /// Decodes the body of a message of type [`PAGES`]. No count is trusted beyond the bytes that are present.
    pub fn decode(body: &[u8]) -> Result<Self, PagesError> {
        let mut r = Reader::new(body);
        Ok(match r.u64("operation")? {
            BEGIN => {
                let instance = r.u64("instance")?;
                let version = r.u64("version")?;
                let flags = r.u64("flags")?;
                let access = Access::from_flags(flags).ok_or(PagesError::Flags(flags))?;
                let known = (version != NO_VERSION).then_some((instance, version));
                let wait = Duration::from_millis(r.u64("wait")?);
                let images_max = r.u64("images")?.min(BEGIN_IMAGES_MAX);
                let options = if r.rest().is_empty() { 0 } else { r.u64("options")? };
                let releases = options & RELEASES != 0;
                let deltas = options & DELTAS != 0;
                let witness = if options & WITNESSED == 0 { None } else { Some(Witness::decode(&mut r)?) };
                Self::Begin { access, known, wait, images_max, releases, deltas, witness }
            }
            READ => {
                let count = r.count("pages", READ_PAGES_MAX, 4)?;
                Self::Read { pages: decode_numbers(&mut r, count)? }
            }
            operation @ (COMMIT | FLUSH) => {
                let id = decode_id(&mut r)?;
                let n_pages = r.u32("page count")?;
                let (pages, images) = decode_images(&mut r)?;
                Self::Commit { id, n_pages, pages, images, keeps_lock: operation == FLUSH }
            }
            STAGE => {
                r.u32("unused")?;
                let (pages, images) = decode_images(&mut r)?;
                Self::Stage { pages, images }
            }
            END => Self::End,
            OUTCOME => {
                let id = decode_id(&mut r)?;
                let entry = r.u64("entry")?;
                let leader = if r.is_empty() { None } else { Some(Leadership::decode(&mut r)?) };
                Self::Outcome { id, entry, leader }
            }
            operation => return Err(PagesError::Operation(operation)),
        })
    }

    /// The body of a message with this request.
    pub fn encode(&self) -> Vec<u8> {
        let mut w = Writer::new();
        self.encode_body(&mut w);
        w.into_bytes()
    }

    /// Encodes the whole message, header included. `None` when it is too long for a header.
    pub fn encode_message(&self) -> Option<Vec<u8>> {
        let mut w = begin();
        self.encode_body(&mut w);
        finish(w, if matches!(self, Self::Load(_)) { crate::protocol::request::LOAD } else { PAGES }, 0)
    }

    fn encode_body(&self, w: &mut Writer) {
        match self {
            Self::Begin { access, known, wait, images_max, releases, deltas, witness } => {
                let (instance, version) = known.unwrap_or((0, NO_VERSION));
                let wait = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
                w.u64(BEGIN).u64(instance).u64(version).u64(access.flags()).u64(wait).u64(*images_max);
                let options = (u64::from(*releases) * RELEASES) | (u64::from(*deltas) * DELTAS);
                match witness {
                    Some(witness) => w.u64(options | WITNESSED).u64(witness.node).u64(witness.term),
                    None => w.u64(options),
                };
            }
            Self::Read { pages } => encode_numbers(w.u64(READ).u64(pages.len() as u64), pages),
            Self::Commit { id, n_pages, pages, images, keeps_lock } => {
                encode_commit_head(w, id, *n_pages, pages, *keeps_lock);
                w.bytes(images);
            }
            Self::Stage { pages, images } => {
                encode_stage_head(w, pages);
                w.bytes(images);
            }
            Self::Load(load) => load.encode(w),
            Self::End => {
                w.u64(END);
            }
            Self::Outcome { id, entry, leader } => {
                w.u64(OUTCOME).bytes(id).u64(*entry);
                if let Some(leader) = leader {
                    w.u64(leader.term).u64(leader.run);
                }
            }
        }
    }
}

/// The message of a commit, without the images. They must follow in order, padded to a whole word.
/// `None` when it is too long for a header.
pub fn encode_commit_start<'a>(
    id: &CommitId,
    n_pages: u32,
    pages: impl Iterator<Item = (u32, &'a [u8])> + Clone,
    keeps_lock: bool,
) -> Option<Vec<u8>> {
    let mut w = begin();
    let numbers: Vec<_> = pages.clone().map(|(page, _)| PageNo(page)).collect();
    encode_commit_head(&mut w, id, n_pages, &numbers, keeps_lock);
    finish_head(w, PAGES, 0, pages.map(|(_, image)| image.len() as u64).sum::<u64>().next_multiple_of(8))
}

/// The message of a stage, without its `images`. `None` unless those are whole words that fit a header.
pub fn encode_stage_start(pages: &[PageNo], images: &[u8]) -> Option<Vec<u8>> {
    let mut w = begin();
    encode_stage_head(&mut w, pages);
    finish_head(w, PAGES, 0, images.len() as u64).filter(|_| images.len().is_multiple_of(8))
}

fn encode_stage_head(w: &mut Writer, pages: &[PageNo]) {
    encode_numbers(w.u64(STAGE).u32(0).u32(count(pages)), pages);
}

fn encode_commit_head(w: &mut Writer, id: &CommitId, n_pages: u32, pages: &[PageNo], keeps_lock: bool) {
    let operation = if keeps_lock { FLUSH } else { COMMIT };
    encode_numbers(w.u64(operation).bytes(id).u32(n_pages).u32(count(pages)), pages);
}

/// A count, the numbers of so many pages, and their images, which end the message.
fn decode_images(r: &mut Reader<'_>) -> Result<(Vec<PageNo>, Vec<u8>), PagesError> {
    let count = r.u32("pages")?;
    // Each page has at least 512 bytes, so this reserves little beyond what has arrived.
    if u64::from(count) * 512 > r.rest().len() as u64 {
        let max = r.rest().len() as u64 / 512;
        return Err(DecodeError::Range { field: "pages", max, found: count.into() }.into());
    }
    let pages = decode_numbers(r, count as usize)?;
    Ok((pages, memory::concat(&[r.rest()]).ok_or(PagesError::NoMemory)?))
}

fn decode_id(r: &mut Reader<'_>) -> Result<CommitId, DecodeError> {
    let bytes = r.take("commit id", 16)?;
    Ok(std::array::from_fn(|at| bytes.get(at).copied().unwrap_or_default()))
}

/// Numbers of pages, padded to whole words.
fn decode_numbers(r: &mut Reader<'_>, count: usize) -> Result<Vec<PageNo>, DecodeError> {
    let numbers = (0..count).map(|_| r.u32("page").map(PageNo)).collect::<Result<_, _>>()?;
    if count % 2 == 1 {
        r.u32("padding")?;
    }
    Ok(numbers)
}

fn encode_numbers(w: &mut Writer, pages: &[PageNo]) {
    for page in pages {
        w.u32(page.0);
    }
    w.pad();
}

/// A response without its images: a version of the database, and which pages are sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageSet {
    /// A random ID of the database in this run of the node. Versions of different instances are unrelated.
    pub instance: u64,
    pub version: u64,
    /// The last log entry that may have changed the database; 0 unless this version is the newest committed one.
    pub entry: u64,
    /// The last log entry that the node has applied.
    pub applied: u64,
    /// Page count of the database.
    pub n_pages: u32,
    pub page_size: u32,
    /// Pages that differ from the version that the client knows; `None`: any page may.
    pub changed: Option<Vec<PageNo>>,
    /// Pages whose images follow.
    pub images: Vec<PageNo>,
    /// Identifies the content of the version, on any node of any cluster.
    pub digest: u64,
    pub leader: Leadership,
    /// Deltas for changed pages that are sent without an image.
    pub deltas: Vec<Delta>,
}

/// The size of the fields after a response's images, without deltas.
const TAIL_BYTES: u64 = 24;

impl PageSet {
    /// The message up to the images, of which each must have `page_size` bytes.
    pub fn encode_head(&self) -> Vec<u8> {
        let mut w = begin();
        w.u64(self.instance).u64(self.version).u64(self.entry).u64(self.applied);
        w.u32(self.n_pages).u32(self.page_size);
        let changed = self.changed.as_ref().map_or(ALL_CHANGED, |changed| count(changed));
        w.u32(changed).u32(count(&self.images));
        encode_numbers(&mut w, self.changed.as_deref().unwrap_or_default());
        encode_numbers(&mut w, &self.images);
        let images = self.images.len() as u64 * u64::from(self.page_size);
        finish_head(w, PAGES, Schema::V0.code(), images + TAIL_BYTES + delta::encoded_len(&self.deltas))
            .unwrap_or_default()
    }

    /// Encodes the part of the message that follows the images.
    pub fn encode_tail(&self) -> Vec<u8> {
        let mut w = Writer::new();
        delta::encode(&self.deltas, w.u64(self.digest).u64(self.leader.term).u64(self.leader.run));
        w.into_bytes()
    }

    /// Decodes the body of a response, and returns the images with it.
    ///
    /// # Errors
    /// [`DecodeError`] when the body does not hold what it announces.
    pub fn decode(body: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let mut r = Reader::new(body);
        let instance = r.u64("instance")?;
        let version = r.u64("version")?;
        let entry = r.u64("entry")?;
        let applied = r.u64("applied")?;
        let n_pages = r.u32("page count")?;
        let page_size = r.u32("page size")?;
        if !page_size.is_power_of_two() || !(512..=65536).contains(&page_size) {
            let field = "page size";
            let expected = "a power of two from 512 to 65536";
            return Err(DecodeError::Value { field, expected, found: page_size.into() });
        }
        let changed = r.u32("changed")?;
        let images = r.u32("images")?;
        let changed = if changed == ALL_CHANGED { None } else { Some(decode_listed(&mut r, changed)?) };
        let images = decode_listed(&mut r, images)?;
        let bytes = r.take("images", images.len().saturating_mul(page_size as usize))?;
        let digest = r.u64("digest")?;
        let leader = Leadership::decode(&mut r)?;
        let deltas = delta::decode(&mut r, page_size)?;
        let set = Self {
            instance,
            version,
            entry,
            applied,
            n_pages,
            page_size,
            changed,
            images,
            digest,
            leader,
            deltas,
        };
        Ok((set, bytes))
    }
}

/// Like [`decode_numbers`], for a count that was not checked against the bytes.
fn decode_listed(r: &mut Reader<'_>, count: u32) -> Result<Vec<PageNo>, DecodeError> {
    r.clone().take("pages", (count as usize).saturating_mul(4))?;
    decode_numbers(r, count as usize)
}

fn count(pages: &[PageNo]) -> u32 {
    u32::try_from(pages.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
