//! Turns records into events, and checks their order, so that callers can rely on it whatever a server sends.

use dqlite_formats::protocol::Position;
use dqlite_formats::protocol::follow::Record;

use super::{CopyReason, FollowEvent, PageImages};

/// Where the stream is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    BeforeCopy(CopyReason),
    InCopy,
    Between,
    InEntry,
}

/// The state of a follower's stream, which outlives connections.
pub(super) struct Order {
    position: Option<Position>,
    place: Place,
    /// The page size and highest page number of the current database, while records with its pages may follow.
    database: Option<(usize, u32)>,
}

impl Order {
    pub(super) fn new(position: Option<Position>) -> Self {
        Self { position, place: Place::Between, database: None }
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    /// Prepares for a new connection, which starts with a copy if there is a `reason`, and otherwise resumes.
    pub(super) fn expect_copy(&mut self, reason: Option<CopyReason>) {
        self.place = reason.map_or(Place::Between, Place::BeforeCopy);
    }

    /// The connection has ended. Returns whether a copy or an entry is left incomplete.
    pub(super) fn abandon(&mut self) -> bool {
        self.database = None;
        matches!(std::mem::replace(&mut self.place, Place::Between), Place::InCopy | Place::InEntry)
    }

    /// Converts a record into its event, if it has one. For an invalid record, the error says what was expected.
    pub(super) fn accept(&mut self, record: Record<'_>) -> Result<Option<FollowEvent>, String> {
        let database = self.database.take();
        let (place, event) = match (self.place, record) {
            (Place::BeforeCopy(reason), Record::CopyBegin { history, bytes }) => {
                (Place::InCopy, FollowEvent::CopyBegin { reason, history, bytes })
            }
            (Place::InCopy, Record::CopyEnd { position, time }) => {
                self.position = Some(position);
                (Place::Between, FollowEvent::CopyEnd { position, time })
            }
            (Place::InCopy | Place::Between, Record::Database { name, page_size, page_count }) => {
                self.database = Some((page_size as usize, page_count.unwrap_or(u32::MAX)));
                (self.in_change(), FollowEvent::Database { name: name.to_vec(), page_size, page_count })
            }
            (Place::InCopy | Place::Between, Record::Deleted { name }) => {
                (self.in_change(), FollowEvent::Deleted { name: name.to_vec() })
            }
            (Place::InCopy | Place::InEntry, Record::Pages { numbers, images }) => {
                self.database = database;
                (self.place, FollowEvent::Pages(pages(database, numbers, images)?))
            }
            (Place::InEntry, Record::EntryEnd { position, time }) => {
                self.advance(position, 1)?;
                (Place::Between, FollowEvent::EntryEnd { position, time })
            }
            (Place::Between, Record::Heartbeat { position, now_us, is_newest }) => {
                self.advance(position, 0)?;
                (Place::Between, FollowEvent::Heartbeat { position, now_us, is_newest })
            }
            // Within a copy or an entry, a heartbeat only shows that the server is alive.
            (Place::InCopy | Place::InEntry, Record::Heartbeat { .. }) => {
                self.database = database;
                return Ok(None);
            }
            _ => return Err("the records of a copy or an entry in their order".to_owned()),
        };
        self.place = place;
        Ok(Some(event))
    }

    fn in_change(&self) -> Place {
        if self.place == Place::InCopy { Place::InCopy } else { Place::InEntry }
    }

    /// Moves on to a position that is at least `entries` later.
    fn advance(&mut self, to: Position, entries: u64) -> Result<(), String> {
        let from = self.position.unwrap_or_default();
        let is_later = to.index.checked_sub(from.index).is_some_and(|distance| distance >= entries);
        if !is_later || (from.history != to.history && from.history != 0) {
            return Err(format!("a position after {from}, found {to}"));
        }
        self.position = Some(to);
        Ok(())
    }
}

fn pages(database: Option<(usize, u32)>, numbers: &[[u8; 4]], images: &[u8]) -> Result<PageImages, String> {
    let (page_size, highest) = database.ok_or("a database before its pages")?;
    let numbers: Vec<u32> = numbers.iter().map(|number| u32::from_le_bytes(*number)).collect();
    let is_ascending = numbers.is_sorted_by(|one, next| one < next);
    if !is_ascending || numbers.last() > Some(&highest) || numbers.len() * page_size != images.len() {
        return Err(format!("ascending pages up to {highest}, of {page_size} bytes each"));
    }
    Ok(PageImages { numbers, images: images.to_vec() })
}
