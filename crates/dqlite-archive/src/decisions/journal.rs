//! The upkeep journal: the state that a node's archiver keeps across restarts, so that upkeep happens however short
//! its runs are.
//!
//! Times are seconds since 1970, or 0 for never. A time in the future counts as never. Losing the journal only
//! causes repeated work.

use std::time::Duration;

/// Where a pass of the read-back continues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCursor {
    pub base: u64,
    pub record: u64,
    pub part: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    /// The time of the last audit, if it found every object that the newest state needs.
    pub checked: u64,
    /// The time of the last attempt to upload a base during a stop.
    pub base: u64,
    pub expired: u64,
    pub read_back_due: u64,
    pub cursor: ReadCursor,
    /// The clock's reading at an earlier start.
    pub started: u64,
    /// The previous value of `started`. Objects may expire by this time.
    pub trusted: u64,
}

impl Journal {
    /// Returns an empty journal if the text is damaged, or is about another location. Later releases may append
    /// numbers.
    pub fn decode(text: &str, location: &str) -> Self {
        let numbers = text.strip_suffix(&format!("\n{location}\n")).unwrap_or_default();
        let numbers: Vec<u64> = numbers.split(' ').map_while(|word| word.parse().ok()).collect();
        let [checked, base, expired, started, read_back_due, read_base, record, part, trusted, ..] = *numbers
        else {
            return Self::default();
        };
        Self {
            checked,
            base,
            expired,
            started,
            trusted,
            read_back_due,
            cursor: ReadCursor { base: read_base, record, part },
        }
    }

    pub fn encode(&self, location: &str) -> String {
        let Self { checked, base, expired, started, trusted, read_back_due, cursor } = *self;
        let numbers = [
            checked,
            base,
            expired,
            started,
            read_back_due,
            cursor.base,
            cursor.record,
            cursor.part,
            trusted,
        ];
        format!("{}\n{location}\n", numbers.map(|it| it.to_string()).join(" "))
    }

    /// Records the wall clock at startup. An earlier reading becomes trusted once the clock is a retention period
    /// past it: even if that reading was ahead, what was stored before it is old enough by then.
    pub fn handle_start(&mut self, wall: Duration, keep_for: Duration) {
        self.handle_reading(wall.as_secs());
        if !is_recent(self.started, wall, keep_for) {
            self.trusted = std::mem::replace(&mut self.started, wall.as_secs());
        }
    }

    /// Discards the earlier readings if the clock was set back.
    pub fn handle_reading(&mut self, wall: u64) {
        if wall < self.started {
            self.started = wall;
            self.trusted = 0;
        }
    }
}

/// Whether less than `period` has passed since a time of the journal.
pub fn is_recent(time: u64, wall: Duration, period: Duration) -> bool {
    wall.checked_sub(Duration::from_secs(time)).is_some_and(|age| age < period)
}

#[cfg(test)]
mod tests {
    use super::{Duration, Journal, ReadCursor};

    #[test]
    fn a_journal_counts_only_whole_and_for_its_location() {
        let cursor = ReadCursor { base: 6, record: 7, part: 80 };
        let journal =
            Journal { checked: 1, base: 2, expired: 3, started: 4, trusted: 3, read_back_due: 5, cursor };
        let text = journal.encode("/a");
        assert_eq!(["/a", "/b"].map(|it| Journal::decode(&text, it)), [journal, Journal::default()]);
        assert!((0..text.len()).all(|end| Journal::decode(&text[..end], "/a") == Journal::default()));
    }

    #[test]
    fn the_time_of_one_start_under_a_wrong_clock_is_never_trusted() {
        let mut journal = Journal::default();
        let seconds = Duration::from_secs;
        let trusted = [100, 105, 110, 9000, 9001, 120, 130].map(|wall| {
            journal.handle_start(seconds(wall), seconds(10));
            journal.trusted
        });
        assert_eq!(trusted, [0, 0, 100, 110, 110, 0, 120]);
    }
}
