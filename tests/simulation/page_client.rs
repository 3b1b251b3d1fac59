//! A client that changes pages itself: it counts its commits in page 1, and relies on the pages in its cache.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite::base::{CommitId, PageNo, Prng};
use dqlite::codec::client::pages::{Access, Leadership, PAGES, PageSet, PagesRequest, RELEASE_BODY};
use dqlite::codec::client::{Context, Frame, FrameReader, Header, Request, Response, Schema};
use dqlite::engine::ConnectionId;

use super::history::History;
use super::node::Node;

/// The offset of the user version, which counts the commits: no SQL client changes it.
const COUNTER: std::ops::Range<usize> = 60..64;

/// The offsets of the file change counter and of the version-valid-for number.
const CHANGES: [std::ops::Range<usize>; 2] = [24..28, 92..96];

/// A mistake that the simulation has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// A client assumes that pages cached from its last leader are valid on the next one.
    KeepsPages,
    /// A client assumes that a commit is lost if its reply is, without asking for the outcome.
    AssumesLoss,
}

/// The commits of all page clients.
#[derive(Default)]
pub struct Commits {
    pub history: History,
    mistake: Option<Mistake>,
    /// The log entry that each of them began after, and the leader that had applied it.
    entries: BTreeMap<i64, (u64, Leadership)>,
}

impl Commits {
    pub fn new(mistake: Option<Mistake>) -> Self {
        Self { mistake, ..Self::default() }
    }
}

/// The request in flight.
#[derive(Clone, Copy, Debug)]
enum Asked {
    Open,
    /// The start of a transaction, and the commits that were known then. `None`: it may show one that is lost later.
    Begin(Option<usize>, Access),
    Read,
    Commit(i64),
    Outcome(i64),
    End,
}

pub struct PageClient {
    pub conn: ConnectionId,
    frames: FrameReader,
    asked: Option<Asked>,
    is_open: bool,
    writes: bool,
    /// The version that the client has cached.
    set: Option<PageSet>,
    /// Pages of that version.
    cache: BTreeMap<PageNo, Vec<u8>>,
    /// Page 1, as the commit under way changes it.
    written: Option<Vec<u8>>,
    /// The last log entry that the node had applied.
    applied: (u64, Leadership),
}

fn commit_id(number: i64) -> CommitId {
    i128::from(number).to_le_bytes()
}

fn message(body: &[u8]) -> Vec<u8> {
    let words = u32::try_from(body.len() / 8).unwrap();
    let header = Header { words, kind: PAGES, schema: Schema::V0.code(), extra: 0 };
    [&header.encode()[..], body].concat()
}

impl PageClient {
    pub fn connect(node: &mut Node, number: u64) -> Self {
        Self {
            conn: node.connect(number),
            frames: FrameReader::new(1 << 30),
            asked: None,
            is_open: false,
            writes: false,
            set: None,
            cache: BTreeMap::new(),
            written: None,
            applied: Default::default(),
        }
    }

    /// Continues on another node or connection, keeping the cached pages.
    pub fn move_to(self, node: &mut Node, number: u64) -> Self {
        let set = self.set;
        let cache = self.cache;
        let applied = self.applied;
        Self { set, cache, applied, ..Self::connect(node, number) }
    }

    pub fn is_waiting(&self) -> bool {
        self.asked.is_some()
    }

    pub fn state(&self) -> String {
        format!("page client {} asked {:?}", self.conn.0, self.asked)
    }

    fn send(&mut self, node: &mut Node, request: &PagesRequest, asked: Asked) {
        self.asked = Some(asked);
        node.receive(self.conn, &message(&request.encode()));
    }

    /// Sends a random request.
    pub fn act(&mut self, node: &mut Node, commits: &mut Commits, prng: &mut Prng) {
        if self.is_waiting() {
            return;
        }
        if !self.is_open {
            return self.open(node);
        }
        // At any time: within a write it must have no effect, and it never has an answer.
        if self.conn.0.is_multiple_of(2) {
            node.receive(self.conn, &message(&RELEASE_BODY));
        }
        // Its own commit, one of a client that is gone, or one that is still under way.
        if prng.below(5) == 0
            && let Some(newest) = commits.history.undecided().last()
        {
            return self.ask_for_outcome(node, commits, *newest);
        }
        match (self.set.clone(), prng.below(10)) {
            (Some(set), 0..3) if set.n_pages > 0 => {
                let pages = (0..1 + prng.below(4)).map(|_| 1 + prng.below(u64::from(set.n_pages)));
                let pages = pages.map(|page| PageNo(u32::try_from(page).unwrap())).collect();
                self.send(node, &PagesRequest::Read { pages }, Asked::Read);
            }
            (Some(set), 3..8) if self.writes => match self.cache.get(&PageNo(1)).cloned() {
                Some(page) => self.commit(node, commits, &set, page),
                None => self.send(node, &PagesRequest::Read { pages: vec![PageNo(1)] }, Asked::Read),
            },
            (_, 8) if self.writes => self.send(node, &PagesRequest::End, Asked::End),
            (set, choice) => {
                let access = match choice {
                    3..5 => Access::Write { provisional: false },
                    5..7 => Access::Write { provisional: true },
                    7 if set.is_some() => Access::Upgrade,
                    _ => Access::Read,
                };
                let shown = access != Access::Write { provisional: true };
                let request = PagesRequest::Begin {
                    access,
                    known: set.map(|set| (set.instance, set.version)),
                    wait: Duration::from_millis(300 * prng.below(2)),
                    images_max: 4 * prng.below(2),
                    releases: self.conn.0.is_multiple_of(2),
                    deltas: !self.conn.0.is_multiple_of(3),
                    witness: None,
                };
                self.send(node, &request, Asked::Begin(shown.then(|| commits.history.mark()), access));
            }
        }
    }

    pub fn open(&mut self, node: &mut Node) {
        self.asked = Some(Asked::Open);
        let open = Request::Open { filename: b"test", flags: 0, vfs: b"" }.encode().unwrap();
        node.receive(self.conn, &open);
    }

    /// Reads the counter.
    pub fn read(&mut self, node: &mut Node, commits: &Commits) {
        let access = Access::Read;
        let request = PagesRequest::Begin {
            access,
            known: None,
            wait: Duration::ZERO,
            images_max: 1,
            releases: false,
            deltas: false,
            witness: None,
        };
        self.send(node, &request, Asked::Begin(Some(commits.history.mark()), access));
    }

    /// Asks what became of a commit.
    pub fn ask_for_outcome(&mut self, node: &mut Node, commits: &Commits, number: i64) {
        let (entry, leader) = commits.entries[&number];
        let request = PagesRequest::Outcome { id: commit_id(number), entry, leader: Some(leader) };
        self.send(node, &request, Asked::Outcome(number));
    }

    fn commit(&mut self, node: &mut Node, commits: &mut Commits, set: &PageSet, mut page: Vec<u8>) {
        let number = commits.history.issue(1)[0];
        commits.entries.insert(number, self.applied);
        let count = counter(&page) + 1;
        page[COUNTER].copy_from_slice(&u32::try_from(count).unwrap().to_be_bytes());
        self.written = Some(page.clone());
        let id = commit_id(number);
        let n_pages = set.n_pages;
        let pages = vec![PageNo(1)];
        let keeps_lock = is_flush(number);
        let request = PagesRequest::Commit { id, n_pages, pages, images: page, keeps_lock };
        self.send(node, &request, Asked::Commit(number));
    }

    /// Reads at most `count` bytes of the node's answers.
    pub fn take(&mut self, node: &mut Node, commits: &mut Commits, count: usize) -> Result<bool, String> {
        if !node.answer(self.conn, &mut self.frames, count) {
            return Ok(false);
        }
        let mut frames = std::mem::replace(&mut self.frames, FrameReader::new(0));
        while let Some(frame) = frames.next_frame().unwrap() {
            self.hear(frame, commits)?;
        }
        self.frames = frames;
        Ok(true)
    }

    fn hear(&mut self, frame: Frame<'_>, commits: &mut Commits) -> Result<(), String> {
        let asked = self.asked.take().ok_or("an answer to nothing")?;
        if frame.header.kind == PAGES {
            let (set, images) = PageSet::decode(frame.body).map_err(|error| error.to_string())?;
            return self.hear_pages(asked, set, images, commits);
        }
        match Response::decode(frame, Context::default()).map_err(|error| error.to_string())? {
            Response::Failure { code, .. } => self.hear_failure(asked, code, commits),
            _ => {
                match asked {
                    Asked::Open => self.is_open = true,
                    Asked::Outcome(number) => commits.history.acknowledge(&[number])?,
                    Asked::End => self.writes = false,
                    other => return Err(format!("{other:?} was answered without pages")),
                }
                Ok(())
            }
        }
    }

    fn hear_pages(
        &mut self,
        asked: Asked,
        set: PageSet,
        images: &[u8],
        commits: &mut Commits,
    ) -> Result<(), String> {
        self.applied = (set.applied, set.leader);
        if self.set.as_ref().is_some_and(|last| has_same_content(last, &set) && last.digest != set.digest) {
            return Err(format!("one content has two digests: {:?} and {set:?}", self.set));
        }
        if let Asked::Begin(..) = asked {
            let patched = set.deltas.iter().filter_map(|delta| {
                let mut image = self.cache.remove(&delta.page())?;
                delta.apply(&mut image);
                Some((delta.page(), image))
            });
            let patched: Vec<_> = patched.collect();
            match &set.changed {
                Some(changed) => changed.iter().for_each(|page| drop(self.cache.remove(page))),
                None if commits.mistake == Some(Mistake::KeepsPages) => {}
                None if self.set.as_ref().is_some_and(|last| has_same_content(last, &set)) => {}
                None => self.cache.clear(),
            }
            self.cache.extend(patched);
            self.cache.retain(|page, _| page.0 <= set.n_pages);
        }
        for (page, image) in set.images.iter().zip(images.chunks(set.page_size as usize)) {
            if self.cache.insert(*page, image.to_vec()).is_some_and(|before| !is_same(*page, &before, image))
            {
                return Err(format!("page {page:?} has changed, and the client was not told so"));
            }
        }
        match asked {
            Asked::Begin(mark, access) => {
                self.writes = access != Access::Read;
                if let (Some(mark), Some(page)) = (mark, self.cache.get(&PageNo(1))) {
                    commits.history.counted(counter(page), mark)?;
                }
            }
            Asked::Commit(number) => {
                self.writes = is_flush(number);
                self.cache.extend(self.written.take().map(|page| (PageNo(1), page)));
                commits.history.acknowledge(&[number])?;
                commits.history.counted(counter(&self.cache[&PageNo(1)]), 0)?;
            }
            _ => {}
        }
        self.set = Some(set);
        Ok(())
    }

    fn hear_failure(&mut self, asked: Asked, code: u64, commits: &mut Commits) -> Result<(), String> {
        match asked {
            Asked::Commit(_) if code == 10_506 && commits.mistake != Some(Mistake::AssumesLoss) => {}
            Asked::Commit(number) => commits.history.refuse(&[number])?,
            // Code 4 means that the commit is definitely lost. Otherwise the node does not know, or cannot
            // tell yet.
            Asked::Outcome(number) if code == 4 => commits.history.refuse(&[number])?,
            _ => {}
        }
        let is_lost = matches!(code, 12 | 10_250 | 10_506);
        if !matches!(asked, Asked::Outcome(_)) {
            self.writes = false;
            if !is_lost {
                self.set = None;
                self.cache.clear();
            }
        }
        self.is_open &= !is_lost;
        Ok(())
    }

    /// Whether the client should start over.
    pub fn is_lost(&self) -> bool {
        !self.is_open && !self.is_waiting()
    }
}

/// Whether the next leader's version has the content of the last one's, by the log entries of `Version::is_same_as` in dqlite-vfs-core.
fn has_same_content(last: &PageSet, next: &PageSet) -> bool {
    next.entry != 0 && last.entry != 0 && next.entry <= last.applied && last.applied <= next.applied
}

/// Whether two images of a page are of one version. The node counts changes in page 1 itself.
fn is_same(page: PageNo, before: &[u8], now: &[u8]) -> bool {
    let differs = |at: &usize| before[*at] != now[*at];
    !(0..now.len()).filter(differs).any(|at| page != PageNo(1) || !CHANGES.iter().any(|it| it.contains(&at)))
}

fn counter(page: &[u8]) -> usize {
    u32::from_be_bytes(page[COUNTER].try_into().unwrap()) as usize
}

/// Whether this commit keeps the write lock.
fn is_flush(number: i64) -> bool {
    number % 4 == 0
}
