//! PRAGMAs that mean something else for a database in a cluster than for a file.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Lock, MainFile, Transaction, field, header};
use crate::base::error::{VfsError, code};
use crate::base::messages;
use crate::base::program::{Intent, Program};
use crate::session::EXACT;

/// In the order in which SQLite matches abbreviations.
const JOURNAL_MODES: [&str; 6] = ["delete", "persist", "off", "truncate", "memory", "wal"];

/// How a PRAGMA is to be handled.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    /// SQLite runs it as usual.
    Pass,
    /// SQLite runs it with the value 0, which changes nothing.
    PassZero,
    /// SQLite runs it once it has read the header again.
    PassReloaded,
    /// SQLite runs `PRAGMA user_version` in its place.
    SetUserVersion(u32),
    Text(String),
    /// The answer is `wal`, and attached files get that mode.
    Wal,
}

impl MainFile {
    pub fn pragma(
        &mut self,
        name: &str,
        value: Option<&str>,
        program: &mut dyn Program,
    ) -> Result<Answer, VfsError> {
        let value = value.map(str::to_ascii_lowercase);
        Ok(match (name.to_ascii_lowercase().as_str(), value.as_deref()) {
            ("journal_mode", value) => self.set_journal_mode(value),
            ("locking_mode", value) => self.set_locking_mode(value),
            ("page_size", Some(value)) => self.set_page_size(value),
            ("auto_vacuum", Some(value)) => self.set_auto_vacuum(value, program)?,
            ("delete_database", None) => self.request_deletion()?,
            ("dqlite_wait", value) => self.wait(value.unwrap_or_default(), program)?,
            ("dqlite_last_code", Some("keep")) => {
                Answer::Text(self.failures.siblings().acknowledge().to_string())
            }
            ("dqlite_last_code", _) => Answer::Text(self.failures.siblings().take_last_code().to_string()),
            ("dqlite_status", _) => Answer::Text(self.source.status(self.failures.text())),
            _ => Answer::Pass,
        })
    }

    fn request_deletion(&mut self) -> Result<Answer, VfsError> {
        let Transaction::Writing(writes) = &mut self.transaction else {
            let text = "PRAGMA delete_database must be run in a write transaction. Use BEGIN IMMEDIATE to start one.";
            return Err(VfsError::new(code::ERROR, text));
        };
        writes.mark_deletion(field(self.source.page(1)?, header::USER_VERSION)).map(Answer::SetUserVersion)
    }

    /// Handles `PRAGMA dqlite_wait`. The position is returned as text, because a VFS cannot return an
    /// integer.
    fn wait(&mut self, argument: &str, program: &dyn Program) -> Result<Answer, VfsError> {
        if self.transaction.lock() > Lock::None || program.intent() != Intent::Read {
            let text = "dqlite_wait: not possible within a transaction, which would never see the change";
            return Err(VfsError::new(code::ERROR, text));
        }
        let position = self.source.session()?.wait(argument)?;
        Ok(Answer::Text(position.to_string()))
    }

    /// In every mode, the journal is private and commits are atomic. Two modes are reported but never
    /// passed to SQLite: `wal` cannot work here, and with `off` a failed statement could corrupt the database
    /// for all programs.
    fn set_journal_mode(&mut self, value: Option<&str>) -> Answer {
        match value.and_then(|value| JOURNAL_MODES.into_iter().find(|mode| mode.starts_with(value))) {
            Some("wal") => {
                self.journal_mode = Some("wal");
                return Answer::Wal;
            }
            Some("off") => self.journal_mode = Some("off"),
            Some(_) => self.journal_mode = None,
            None => {}
        }
        self.journal_mode.map_or(Answer::Pass, |mode| Answer::Text(mode.to_owned()))
    }

    /// Exclusive mode is never passed to SQLite, which would stop updating the change counter.
    fn set_locking_mode(&mut self, value: Option<&str>) -> Answer {
        match value {
            Some("exclusive") => drop(self.exclusive.get_or_insert_default()),
            Some("normal") => self.exclusive = None,
            _ => {}
        }
        if self.exclusive.is_some() { Answer::Text("exclusive".to_owned()) } else { Answer::Pass }
    }

    /// Ignores a different page size, as WAL mode does. Otherwise SQLite would remember it for the next
    /// VACUUM, which would fail.
    fn set_page_size(&mut self, value: &str) -> Answer {
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        let is_valid = |size: &u32| size.is_power_of_two() && (512..=65536).contains(size);
        if let Some(size) = integer(value).filter(is_valid).filter(|size| *size != self.page_size) {
            let text = format!("the page size {size} is ignored: that of the cluster is {}", self.page_size);
            if !HAS_WARNED.swap(true, Ordering::Relaxed) {
                messages::print(&text);
            }
            self.failures.set_notice(text);
        }
        Answer::PassZero
    }

    /// SQLite enables auto-vacuum only in an empty file, but a new database in a cluster already has one
    /// page. So this commits the header that SQLite would have written.
    fn set_auto_vacuum(&mut self, value: &str, program: &mut dyn Program) -> Result<Answer, VfsError> {
        let is_incremental = match (value, integer(value)) {
            ("full", _) | (_, Some(1)) => false,
            ("incremental", _) | (_, Some(2)) => true,
            _ => return Ok(Answer::Pass),
        };
        if self.transaction.lock() > Lock::None || self.is_read_only() || self.n_pages() > 1 {
            return Ok(Answer::Pass);
        }
        self.failures.note_begin();
        self.source.leave_local_node();
        self.exclude_others(program)?;
        self.begin(EXACT, program)?;
        let is_one_page = self.n_pages() == 1;
        let changed = self.source.session()?.page(1).map(Box::<[u8]>::from).and_then(|mut first| {
            if is_one_page && header::set_auto_vacuum(&mut first, is_incremental) {
                self.send_commit(1, BTreeMap::from([(1, first)]).into()).map(|()| Answer::PassReloaded)
            } else {
                Ok(Answer::Pass)
            }
        });
        let session = self.source.session()?;
        let ended = session.end();
        session.release();
        changed.and_then(|answer| ended.map(|()| answer))
    }
}

/// The number with which a value begins, as SQLite reads it.
fn integer(value: &str) -> Option<u32> {
    let value = value.strip_prefix('+').unwrap_or(value);
    let (digits, radix) = value.strip_prefix("0x").map_or((value, 10), |digits| (digits, 16));
    u32::from_str_radix(digits.split(|digit: char| !digit.is_digit(radix)).next()?, radix).ok()
}
