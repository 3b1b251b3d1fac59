//! Dump: sends the whole image of a database, or of all, to a client, in parts. The versions stay pinned, and their
//! next pages are read when the earlier ones were sent.
//!
//! A dump is a reader of its versions, with the limits of all readers. It releases each page as it passes it
//! to the session, so only pages that were replaced before being sent count towards those limits. A dump in
//! parts sends these first, and so keeps hardly any. The C library's dump is one message, with all pages in
//! order.
//!
//! Pages that were evicted are read by the runtime, since the event loop must not wait for the disk.
//!
//! Free pages are sent without the deleted data that they may hold. So the freelist is read first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use crate::base::{PageNo, Time, VersionSeq, Writer};
use crate::codec::client::{Failure, Response, extension, failure};
use crate::engine::databases::DatabaseState;
use crate::engine::{ConnectionId, DatabaseId};
use crate::node::effect::{Discarded, Effect, Outbox};
use crate::pages::{Database, Freelist, Garbage, Page, PageError, Pinned, Version, View, WriterId};
use crate::session::Reply;

/// Pages per part.
const PAGES_AT_ONCE: usize = 64;

/// Evicted pages that are read at a time.
const PAGES_PER_READ: u32 = 256;

/// The dumps in progress, by client.
#[derive(Debug, Default)]
pub(super) struct Dumps(BTreeMap<ConnectionId, Dump>);

/// The next step of a dump.
pub(super) struct DumpStep {
    /// Some parts, or the last ones. `None` while evicted pages are being read.
    pub reply: Option<Reply>,
    /// The databases that the dump no longer reads.
    pub finished: Vec<DatabaseId>,
}

/// A dump in progress.
#[derive(Debug)]
struct Dump {
    /// The databases that have not been completely passed to the session, in order.
    images: VecDeque<Image>,
    /// The bytes after the last database.
    tail: Arc<[u8]>,
    /// When the client last took a part.
    moved_at: Time,
}

/// One database of a dump.
#[derive(Debug)]
struct Image {
    db: DatabaseId,
    /// Name and length, until they are sent.
    head: Option<Arc<[u8]>>,
    /// The pinned version, minus the pages that were already passed to the session.
    version: Arc<Version>,
    pin: Pin,
    /// The last page that was passed to the session in page order.
    done: u32,
    /// `None` where pages have to be sent in order.
    replaced: Option<Replaced>,
    free: Freelist,
}

/// Pages that are sent early and out of order, because a newer version has replaced them.
#[derive(Debug, Default)]
struct Replaced {
    /// The version up to which changes are known.
    seen: VersionSeq,
    /// Changed pages, which may have been sent.
    waiting: VecDeque<PageNo>,
    sent: BTreeSet<PageNo>,
}

impl Replaced {
    /// Queues the pages that were changed since the last call. If the changes are no longer known, the pages
    /// are sent in the normal order.
    fn collect_changes(&mut self, database: &Database) {
        let newest = database.committed_seq();
        let from = std::mem::replace(&mut self.seen, newest);
        self.waiting.extend(database.changed_between(from, newest).unwrap_or_default());
    }
}

/// Registers the client as a reader of the version, so that its memory is counted.
#[derive(Debug)]
struct Pin {
    database: Arc<Database>,
    place: Pinned,
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.database.unregister_pin(&self.place);
    }
}

impl Image {
    /// For a dump of one message, in which the pages must be in order.
    fn in_order(conn: ConnectionId, db: DatabaseId, database: &Arc<Database>) -> Self {
        let version = database.pin(View::Committed);
        let mut head = Writer::new();
        head.text(database.name()).u64(version.bytes());
        let head = Some(head.into_bytes().into());
        let pin = Pin { database: Arc::clone(database), place: database.register_pin(WriterId(conn.0)) };
        pin.place.pin().set(&version);
        Self { db, head, free: Freelist::of(&version), version, pin, done: 0, replaced: None }
    }

    fn in_any_order(conn: ConnectionId, db: DatabaseId, database: &Arc<Database>) -> Self {
        let image = Self::in_order(conn, db, database);
        let mut replaced = Replaced { seen: image.version.seq(), ..Replaced::default() };
        // The database records its changes from now on.
        replaced.collect_changes(database);
        Self { head: None, replaced: Some(replaced), ..image }
    }

    fn len(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.len() as u64) + self.version.bytes()
    }

    /// Appends at most `count` pages to `parts`, and returns how many there were.
    fn take(&mut self, count: usize, parts: &mut Vec<Arc<[u8]>>) -> usize {
        parts.extend(self.head.take());
        let pages = self.next_pages(count);
        let name = self.pin.database.name();
        for run in pages.chunk_by(|(one, _), (next, _)| one.0 + 1 == next.0) {
            if self.replaced.is_some()
                && let Some((first, page)) = run.first()
            {
                let offset = u64::from(first.0 - 1) * page.len() as u64;
                parts.push(extension::encode_part(name, offset, run.len() * page.len()).into());
            }
            parts.extend(run.iter().map(|(_, page)| Arc::clone(page)));
        }
        pages.len()
    }

    /// Takes the next pages, at most `count`, out of the version. It stops before an evicted one.
    fn next_pages(&mut self, count: usize) -> Vec<(PageNo, Arc<[u8]>)> {
        let mut pages = Vec::with_capacity(count);
        self.free.read(&self.version);
        if self.free.wanted().is_some() {
            return pages;
        }
        let version = Arc::make_mut(&mut self.version);
        if let Some(replaced) = &mut self.replaced {
            replaced.collect_changes(&self.pin.database);
            while pages.len() < count
                && let Some(no) = replaced.waiting.pop_front()
            {
                if no.0 > self.done
                    && let Some(page) = version.take(no)
                {
                    replaced.sent.insert(no);
                    pages.push((no, self.free.blank(no, page).into_shared()));
                }
            }
        }
        while pages.len() < count && self.done < version.n_pages() {
            let no = PageNo(self.done + 1);
            if !version.evicted(no, 1).is_empty() && !self.free.is_leaf(no) {
                break;
            }
            self.done = no.0;
            if !self.replaced.as_mut().is_some_and(|replaced| replaced.sent.remove(&no)) {
                // SQLite never writes the lock page: the store does not have it.
                let zeros = || vec![0; version.page_size() as usize].into();
                let blank = |page: &Page| self.free.blank(no, page.clone()).into_shared();
                pages.push((no, version.held(no).map_or_else(zeros, blank)));
            }
            version.pass(no);
        }
        self.pin.place.pin().set_rest(&self.version);
        pages
    }
}

impl Dump {
    /// The dump of one database, and the first bytes of its message; `None` when it is too large for a message.
    fn of_one(image: Image, now: Time) -> Option<(Arc<[u8]>, Self)> {
        // An empty WAL: the result of a checkpoint.
        let mut tail = Writer::new();
        tail.text(&[image.pin.database.name(), b"-wal"].concat()).u64(0);
        let bytes = 8 + image.len() + tail.len() as u64;
        let mut head = Writer::new();
        head.u32(u32::try_from(bytes / 8).ok()?).u8(9).u8(0).u16(0).u64(2);
        Some((
            head.into_bytes().into(),
            Self { images: [image].into(), tail: tail.into_bytes().into(), moved_at: now },
        ))
    }

    /// Appends the next pages to `parts`, and after the last page the bytes that follow. Returns the
    /// databases that are now complete.
    fn take(&mut self, parts: &mut Vec<Arc<[u8]>>) -> Vec<DatabaseId> {
        let mut whole = Vec::new();
        let mut left = PAGES_AT_ONCE;
        while left > 0
            && let Some(image) = self.images.front_mut()
        {
            left -= image.take(left, parts);
            if image.done < image.version.n_pages() {
                break;
            }
            whole.extend(self.images.pop_front().map(|image| image.db));
        }
        if self.images.is_empty() {
            parts.push(Arc::clone(&self.tail));
        }
        whole
    }
}

impl Dumps {
    pub fn contains(&self, conn: ConnectionId) -> bool {
        self.0.contains_key(&conn)
    }

    pub fn any_of(&self, db: DatabaseId) -> bool {
        self.0.values().flat_map(|dump| &dump.images).any(|image| image.db == db)
    }

    /// Whether the client's dump has pinned this version.
    pub fn reads(&self, conn: ConnectionId, db: DatabaseId, seq: VersionSeq) -> bool {
        self.0
            .get(&conn)
            .is_some_and(|dump| dump.images.iter().any(|it| it.db == db && it.version.seq() == seq))
    }

    /// The dumps that have yet to send a quarantined database.
    pub fn quarantined(&self, node: &Context<'_>) -> Vec<(ConnectionId, Failure)> {
        let check = |dump: &Dump| {
            node.check_intact(|name| dump.images.iter().any(|it| it.pin.database.name() == name))
        };
        self.0.iter().filter_map(|(conn, dump)| Some((*conn, check(dump).err()?))).collect()
    }

    /// Whether the client can be told that its dump ends early. That is impossible in the middle of a
    /// message.
    pub fn can_fail(&self, conn: ConnectionId) -> bool {
        self.0.get(&conn).is_some_and(|dump| dump.images.iter().all(|image| image.replaced.is_some()))
    }

    /// The clients that have not read a part for at least `time`.
    pub fn idle_for(&self, time: Duration, now: Time) -> Vec<ConnectionId> {
        self.0.iter().filter(|(_, dump)| now.since(dump.moved_at) >= time).map(|(conn, _)| *conn).collect()
    }

    /// Begins a dump of the database as it is committed now. A dump `in_parts` with an empty name has all databases.
    pub fn start(
        &mut self,
        conn: ConnectionId,
        name: &[u8],
        in_parts: bool,
        node: &mut Context<'_>,
    ) -> Result<DumpStep, Failure> {
        node.check_intact(|it| it == name || name.is_empty())?;
        if !in_parts {
            let found = node.databases.find(name).and_then(|db| Some((db, node.databases.get(db)?)));
            let (db, state) = found.ok_or(failure::DATABASE_MISSING)?;
            let (head, dump) =
                Dump::of_one(Image::in_order(conn, db, &state.database), node.now).ok_or(failure::TOO_BIG)?;
            return Ok(self.advance(conn, dump, vec![head], node));
        }
        let is_wanted = |state: &DatabaseState| match name {
            b"" => !state.is_new() && !state.is_deleted(),
            name => state.database.name() == name,
        };
        let wanted = node.databases.iter().filter(|(_, state)| is_wanted(state));
        let mut images: VecDeque<Image> =
            wanted.map(|(db, state)| Image::in_any_order(conn, db, &state.database)).collect();
        // Smallest first: each image keeps its replaced pages until it is sent, and a larger database has a
        // higher limit for those.
        images.make_contiguous().sort_by_key(Image::len);
        if images.is_empty() && !name.is_empty() {
            return Err(failure::DATABASE_MISSING);
        }
        let dump = Dump { images, tail: Response::Empty.encode().into(), moved_at: node.now };
        Ok(self.advance(conn, dump, Vec::new(), node))
    }

    /// The last part of the client's dump was sent; `None` if there is no dump.
    pub fn resume(&mut self, conn: ConnectionId, node: &mut Context<'_>) -> Option<DumpStep> {
        let dump = self.0.remove(&conn)?;
        Some(self.advance(conn, dump, Vec::new(), node))
    }

    fn advance(
        &mut self,
        conn: ConnectionId,
        mut dump: Dump,
        mut parts: Vec<Arc<[u8]>>,
        node: &mut Context<'_>,
    ) -> DumpStep {
        dump.moved_at = node.now;
        let finished = dump.take(&mut parts);
        let Some(image) = dump.images.front() else {
            return DumpStep { reply: Some(Reply::Parts(parts)), finished };
        };
        if parts.is_empty() {
            // The next pages were evicted.
            let pages = match image.free.wanted() {
                Some(trunk) if trunk > PageNo(1) => vec![trunk],
                _ => image.version.evicted(PageNo(image.done + 1), PAGES_PER_READ),
            };
            node.outbox.push(Effect::ReadPages {
                conn,
                db: image.db,
                version: Arc::clone(&image.version),
                pages,
            });
        }
        self.0.insert(conn, dump);
        DumpStep { reply: (!parts.is_empty()).then_some(Reply::SomeParts(parts)), finished }
    }

    /// Evicted pages of a database's version were read. The result is ignored if no dump waits for it.
    pub fn handle_pages_read(
        &mut self,
        conn: ConnectionId,
        version: (DatabaseId, VersionSeq),
        result: Result<Vec<(PageNo, Page)>, PageError>,
        node: &mut Context<'_>,
    ) -> Result<Option<DumpStep>, PageError> {
        let image = self.0.get_mut(&conn).and_then(|dump| dump.images.front_mut());
        let Some(image) = image.filter(|image| (image.db, image.version.seq()) == version) else {
            return Ok(None);
        };
        let wanted = result?.into_iter().filter(|(no, _)| no.0 > image.done);
        let version = Arc::make_mut(&mut image.version);
        wanted.for_each(|(no, page)| version.keep(no, page));
        Ok(self.resume(conn, node))
    }

    /// Cancels the client's dump, if there is one. Returns the databases that the dump still read.
    pub fn cancel(&mut self, conn: ConnectionId, outbox: &mut Outbox) -> Vec<DatabaseId> {
        let images = self.0.remove(&conn).into_iter().flat_map(|dump| dump.images);
        let release = |image: Image| {
            // The dump may be the last to hold the pages that were not sent.
            let garbage = Garbage::of_reader(image.version);
            if garbage.is_large() {
                outbox.push(Effect::Drop(Discarded { garbage: vec![garbage], payloads: Vec::new() }));
            }
            image.db
        };
        images.map(release).collect()
    }
}
