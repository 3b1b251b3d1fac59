//! The likely cost of a read that has outlasted its first slice. It lets the read skip the levels at which it would only be stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::limits::STATEMENT_COSTS_MAX;
use crate::runtime::sql::lane::{Estimate, FIRST_SLICE, GROWTH};

/// By text, and by shape for new texts.
#[derive(Default)]
pub(super) struct LongCosts(BTreeMap<u64, Duration>);

impl LongCosts {
    /// Zero if no run was long.
    pub(super) fn of(&self, statement: Estimate) -> Duration {
        self.known(statement).unwrap_or_default()
    }

    fn known(&self, statement: Estimate) -> Option<Duration> {
        self.0.get(&statement.text).or_else(|| self.0.get(&statement.shape)).copied()
    }

    /// A known cost falls at once, but rises at most fourfold. So one slow run sends no other caller among much longer statements.
    pub(super) fn handle_run(&mut self, statement: Estimate, used: Duration) {
        if used <= FIRST_SLICE {
            return;
        }
        let cost = self.known(statement).map_or(used, |known| used.min(known.saturating_mul(GROWTH)));
        if self.0.len() >= STATEMENT_COSTS_MAX {
            self.0.clear();
        }
        self.0.extend([(statement.text, cost), (statement.shape, cost)]);
    }
}
