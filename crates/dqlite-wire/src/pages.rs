//! Page-level requests, for programs that run SQLite themselves on pages fetched from the leader.

use std::time::Duration;

use dqlite_formats::protocol::delta::Delta;
use dqlite_formats::protocol::pages::{
    self, LOST, Leadership, PagesRequest, RELEASE_BODY, encode_commit_start,
};
use dqlite_formats::protocol::{DecodeError, PageNo, Part, Request};

use crate::codec::answer;
use crate::connection::{Connection, Encoded};
use crate::error::Error;

pub use dqlite_formats::protocol::pages::{Access, CommitId, Witness};

/// A larger commit is sent in parts of this size, so that it needs no second copy of its pages.
const PART_BYTES: usize = 256 << 10;

/// Distinguishes a version from those of a recovered or restored cluster, which reuses the same log indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A digest of the version's content, which is the same on every server.
    pub digest: u64,
    /// The term of the last log entry that the server has applied.
    pub term: u64,
    /// A random number that changes each time the server starts.
    pub run: u64,
}

/// A version of the database, with some of its pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageSet {
    /// The database's instance number in this run of the server, and the version number.
    pub version: (u64, u64),
    /// The last log entry that may have changed the database; 0 unless this version is the newest committed one.
    pub entry: u64,
    /// The last log entry that the server has applied.
    pub applied: u64,
    pub n_pages: u32,
    pub page_size: u32,
    /// Pages that differ from the version that the program has; `None`: any page may.
    pub changed: Option<Vec<u32>>,
    pub identity: Identity,
    images: Vec<PageNo>,
    /// In ascending order of their pages.
    deltas: Vec<Delta>,
    /// The offset in `body` at which the page images start.
    at: usize,
    body: Vec<u8>,
}

impl PageSet {
    /// Pages with their images.
    pub fn images(&self) -> impl Iterator<Item = (u32, &[u8])> {
        let bytes = self.body.part(self.at..);
        self.images.iter().map(|page| page.0).zip(bytes.chunks_exact(self.page_size.max(1) as usize))
    }

    /// Applies the page's delta to its old `image`, if the response included one. Returns whether the image was
    /// updated.
    pub fn update(&self, page: u32, image: &mut [u8]) -> bool {
        let at = self.deltas.binary_search_by_key(&PageNo(page), Delta::page).ok();
        let Some(delta) = at.and_then(|at| self.deltas.get(at)) else { return false };
        if image.len() != self.page_size as usize {
            return false;
        }
        delta.apply(image);
        true
    }

    fn decode(body: Vec<u8>) -> Result<Self, DecodeError> {
        let (set, bytes) = pages::PageSet::decode(&body)?;
        let pages::PageSet { entry, applied, n_pages, page_size, images, digest, leader, deltas, .. } = set;
        let version = (set.instance, set.version);
        let at = bytes.as_ptr().addr() - body.as_ptr().addr();
        let identity = Identity { digest, term: leader.term, run: leader.run };
        let changed = set.changed.map(|pages| pages.into_iter().map(|page| page.0).collect());
        Ok(Self { version, entry, applied, n_pages, page_size, changed, identity, images, deltas, at, body })
    }
}

fn begin(
    access: Access,
    known: Option<(u64, u64)>,
    wait: Duration,
    images_max: u64,
    releases: bool,
) -> Encoded {
    PagesRequest::Begin { access, known, wait, images_max, releases, deltas: false, witness: None }
        .encode_message()
}

impl Connection {
    /// Begins a transaction. `known` is the version whose pages the program has cached, and `wait` is how long to wait
    /// for the write lock. The response includes at most `images` pages. Set `releases` if the program will call
    /// [`Self::release_pages`] after the transaction.
    pub fn begin_pages(
        &mut self,
        access: Access,
        known: Option<(u64, u64)>,
        wait: Duration,
        images: u64,
        releases: bool,
    ) -> Result<PageSet, Error> {
        self.ask_pages(begin(access, known, wait, images, releases))
    }

    /// As [`Self::begin_pages`], for a program that applies deltas with [`PageSet::update`]. Many more changed pages
    /// fit into the size of `images` that way.
    pub fn begin_pages_with_deltas(
        &mut self,
        access: Access,
        known: Option<(u64, u64)>,
        wait: Duration,
        images: u64,
        releases: bool,
    ) -> Result<PageSet, Error> {
        let request = PagesRequest::Begin {
            access,
            known,
            wait,
            images_max: images,
            releases,
            deltas: true,
            witness: None,
        };
        self.ask_pages(request.encode_message())
    }

    /// Begins a read without images, to learn the leader's version. The `witness` may save the leader a round trip, and
    /// must have been seen after the read began.
    pub fn ask_position(&mut self, witness: Option<Witness>) -> Result<PageSet, Error> {
        let request = PagesRequest::Begin {
            access: Access::Read,
            known: None,
            wait: Duration::ZERO,
            images_max: 0,
            releases: false,
            deltas: false,
            witness,
        };
        self.ask_pages(request.encode_message())
    }

    /// Pages of the version that the transaction began with.
    pub fn read_pages(&mut self, pages: &[u32]) -> Result<PageSet, Error> {
        self.ask_pages(
            PagesRequest::Read { pages: pages.iter().copied().map(PageNo).collect() }.encode_message(),
        )
    }

    /// Commits these page images, which must be in ascending order, and ends the write transaction. `n_pages` is the
    /// database's new page count. Returns once a majority has stored the commit.
    pub fn commit_pages<'a>(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: impl ExactSizeIterator<Item = (u32, &'a [u8])> + Clone,
    ) -> Result<PageSet, Error> {
        let rest = self.send_most_of_commit(id, n_pages, pages, false)?;
        self.ask_pages(rest)
    }

    /// As [`Self::commit_pages`], but keeps the write lock if it succeeds.
    pub fn flush_pages<'a>(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: impl ExactSizeIterator<Item = (u32, &'a [u8])> + Clone,
    ) -> Result<PageSet, Error> {
        let rest = self.send_most_of_commit(id, n_pages, pages, true)?;
        self.ask_pages(rest)
    }

    /// As [`Self::commit_pages`], and begins the next transaction in the same round trip if the write lock is free.
    /// After a result or a refusal, [`Self::next_begun`] must be called before any other request.
    pub fn commit_pages_and_begin<'a>(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: impl ExactSizeIterator<Item = (u32, &'a [u8])> + Clone,
        next: Access,
    ) -> Result<PageSet, Error> {
        let rest = self.send_most_of_commit(id, n_pages, pages, false)?;
        self.send_deferred(rest)?;
        // Servers answer in order: this reads the answer to the commit.
        self.ask_pages(begin(next, None, Duration::ZERO, 0, true))
    }

    /// Sends all but the last part of a commit message, and returns that part. A small message has only one part.
    fn send_most_of_commit<'a>(
        &mut self,
        id: CommitId,
        n_pages: u32,
        pages: impl Iterator<Item = (u32, &'a [u8])> + Clone,
        keeps_lock: bool,
    ) -> Result<Encoded, Error> {
        let Some(mut part) = encode_commit_start(&id, n_pages, pages.clone(), keeps_lock) else {
            return Ok(None);
        };
        for (_, image) in pages {
            if part.len() >= PART_BYTES && part.len().is_multiple_of(8) {
                self.send_deferred(Some(std::mem::take(&mut part)))?;
            }
            part.extend_from_slice(image);
        }
        part.resize(part.len().next_multiple_of(8), 0);
        Ok(Some(part))
    }

    /// The version of the transaction that [`Self::commit_pages_and_begin`] began, without changes or images.
    pub fn next_begun(&mut self) -> Result<PageSet, Error> {
        let answer = self.receive(answer::PAGES)?;
        self.decoded(PageSet::decode(answer.body))
    }

    /// Releases the write lock. The server responds once the version that the transaction began with is committed.
    pub fn end_pages(&mut self) -> Result<(), Error> {
        self.ask(PagesRequest::End.encode_message(), answer::EMPTY).map(drop)
    }

    /// Lets the server unpin the version. This request has no response.
    pub fn release_pages(&mut self) -> Result<(), Error> {
        self.send_deferred(Request::Pages { body: &RELEASE_BODY }.encode())
    }

    /// Asks whether a commit succeeded, after its response was lost. `entry` is the log entry after which the
    /// transaction began, and `identity` comes from the same response as `entry`. The result is final: a commit
    /// reported as lost cannot succeed later. Fails with code 1 if the server cannot know.
    pub fn commit_outcome(
        &mut self,
        id: CommitId,
        entry: u64,
        identity: Option<Identity>,
    ) -> Result<bool, Error> {
        let leader = identity.map(|Identity { term, run, .. }| Leadership { term, run });
        match self.ask(PagesRequest::Outcome { id, entry, leader }.encode_message(), answer::EMPTY) {
            Ok(_) => Ok(true),
            Err(Error::Refused { code: LOST, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn ask_pages(&mut self, request: Encoded) -> Result<PageSet, Error> {
        let answer = self.ask(request, answer::PAGES)?;
        self.decoded(PageSet::decode(answer.body))
    }
}

#[cfg(test)]
mod tests {
    use super::{Identity, PageSet};

    #[test]
    fn a_set_is_read_back_and_never_from_fewer_bytes() {
        let words: [u64; 8] = [1, 2, 3, 5, 4 | 512 << 32, 1 | 1 << 32, 9, 7];
        let mut body: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        body.extend([5; 512]);
        body.extend([6_u64, 7, 8].map(u64::to_le_bytes).concat());
        let set = PageSet::decode(body.clone()).unwrap();
        assert_eq!((set.version, set.entry, set.applied), ((1, 2), 3, 5));
        assert_eq!((set.n_pages, set.page_size), (4, 512));
        assert_eq!(set.changed, Some(vec![9]));
        assert_eq!(set.images().collect::<Vec<_>>(), [(7, &[5; 512][..])]);
        for length in 0..body.len() {
            PageSet::decode(body[..length].to_vec()).unwrap_err();
        }
        assert_eq!(set.identity, Identity { digest: 6, term: 7, run: 8 });
        body[44..48].copy_from_slice(&u32::MAX.to_le_bytes());
        PageSet::decode(body).unwrap_err();
    }

    #[test]
    fn a_delta_replaces_its_blocks_and_is_never_read_from_fewer_bytes() {
        let words: [u64; 15] = [1, 2, 3, 5, 9 | 512 << 32, 1, 9, 6, 7, 8, 1, 9, 1 | 1 << 63, u64::MAX, 0];
        let body: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let set = PageSet::decode(body.clone()).unwrap();
        let mut image = [5; 512];
        assert!(!set.update(8, &mut image) && !set.update(9, &mut [5; 1024]));
        assert!(set.update(9, &mut image));
        assert_eq!(image[..], [&[255; 8][..], &[5; 496], &[0; 8]].concat());
        for length in 81..body.len() {
            PageSet::decode(body[..length].to_vec()).unwrap_err();
        }
    }
}
