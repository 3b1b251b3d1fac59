//! Long statements, which are cached only when they come a second time.
//!
//! Most are generated for one run, such as bulk inserts. SQLite compiles them faster in lookaside memory, but a
//! statement keeps that memory for as long as it exists.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::base::limits::STATEMENT_CACHE_COUNT_MAX;

/// The length from which a statement is long.
const LONG_BYTES: usize = 1024;

/// Statements that are equal up to here count as one, so the second is cached needlessly.
const HASHED_BYTES: usize = 4096;

/// Whether the first statement is surely long. A semicolon within it only hides that.
fn is_long(sql: &[u8]) -> bool {
    sql.get(..LONG_BYTES).is_some_and(|head| !head.contains(&b';'))
}

/// The hashes of a connection's latest long statements.
#[derive(Debug, Default)]
pub(super) struct LongTexts(VecDeque<u64>);

impl LongTexts {
    /// Records the first statement of `sql`. Returns whether it is long and new.
    pub(super) fn insert(&mut self, sql: &[u8]) -> bool {
        if !is_long(sql) {
            return false;
        }
        let head = sql.get(..HASHED_BYTES).unwrap_or(sql).split(|byte| *byte == b';').next();
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(head);
        if self.0.contains(&hash) {
            return false;
        }
        self.0.truncate(STATEMENT_CACHE_COUNT_MAX - 1);
        self.0.push_front(hash);
        true
    }
}
