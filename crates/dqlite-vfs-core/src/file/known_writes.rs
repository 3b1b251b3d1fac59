//! The statements that might only have read a database, and have turned out to write it. They begin with the write lock.

use std::collections::VecDeque;

use crate::base::program::{Intent, StatementKey};

const KEYS_MAX: usize = 64;

/// Oldest first.
#[derive(Default)]
pub struct KnownWrites(VecDeque<StatementKey>);

impl KnownWrites {
    /// `can_restart`: SQLite is known to begin a change of rows again after a conflict.
    pub fn resolve(&self, intent: Intent, can_restart: bool) -> Intent {
        match intent {
            Intent::MayWrite(key) if self.0.contains(&key) || (key.writes_again && !can_restart) => {
                Intent::Write { is_single: true }
            }
            _ => intent,
        }
    }

    pub fn add(&mut self, key: StatementKey) {
        if self.0.len() == KEYS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(key);
    }

    /// A statement has got the write lock.
    pub fn note_locked(&mut self) {
        self.0.retain(|key| key.writes_again);
    }
}
