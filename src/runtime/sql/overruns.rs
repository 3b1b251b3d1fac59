//! Statements that were expected to be short, and still run on a former loop thread. Each has cost a thread outside the queues of the
//! SQL threads, so their number decides whether another statement may be tried on the loop thread.

use std::collections::BTreeMap;

use super::lane::Estimate;
use crate::base::limits::IS_32_BIT;
use crate::engine::ConnectionId;

/// After this many statements of one shape have overrun, the others are not tried.
const PER_SHAPE_MAX: usize = 2;

/// The overruns beyond which no statement of unknown cost is tried, on a machine with this many processors. As many again are left
/// for statements that were short before.
pub fn trials_max(processors: usize) -> usize {
    if IS_32_BIT { 2 } else { processors.max(4) }
}

#[derive(Debug)]
pub struct Overruns {
    /// The statement on the loop thread, with its shape.
    current: Option<(ConnectionId, u64)>,
    shapes: BTreeMap<ConnectionId, u64>,
    trials_max: usize,
}

impl Overruns {
    pub fn new(trials_max: usize) -> Self {
        Self { current: None, shapes: BTreeMap::new(), trials_max }
    }

    /// Whether this statement may run on the loop thread.
    pub fn allows(&self, estimate: Estimate) -> bool {
        let alike = self.shapes.values().filter(|shape| **shape == estimate.shape).count();
        alike < PER_SHAPE_MAX && (estimate.cost.is_some() || self.shapes.len() < self.trials_max)
    }

    /// The process's limits leave room for this many.
    pub fn set_trials_max(&mut self, trials_max: usize) {
        self.trials_max = trials_max;
    }

    /// The client's statement begins on the loop thread.
    pub fn handle_begin(&mut self, conn: ConnectionId, shape: u64) {
        self.current = Some((conn, shape));
    }

    /// Another thread has taken the loop over.
    pub fn handle_takeover(&mut self) {
        self.shapes.extend(self.current.take());
    }

    /// The client's work has ended, or has gone to the SQL threads.
    pub fn handle_end(&mut self, conn: ConnectionId) {
        self.current.take_if(|(current, _)| *current == conn);
        self.shapes.remove(&conn);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{ConnectionId, Estimate, Overruns};

    fn overrun(overruns: &mut Overruns, conn: u64, shape: u64) {
        overruns.handle_begin(ConnectionId(conn), shape);
        overruns.handle_takeover();
    }

    fn allows(overruns: &Overruns, shape: u64) -> [bool; 2] {
        [Some(Duration::ZERO), None]
            .map(|cost| overruns.allows(Estimate { shape, cost, ..Estimate::TRIVIAL }))
    }

    #[test]
    fn two_statements_of_a_shape_keep_the_others_off_the_loop_thread_until_one_ends() {
        let mut overruns = Overruns::new(4);
        overrun(&mut overruns, 1, 7);
        assert_eq!(allows(&overruns, 7), [true, true]);
        overrun(&mut overruns, 2, 7);
        assert_eq!([allows(&overruns, 7), allows(&overruns, 8)], [[false, false], [true, true]]);
        overruns.handle_end(ConnectionId(1));
        assert_eq!(allows(&overruns, 7), [true, true]);
    }

    #[test]
    fn many_shapes_leave_the_loop_thread_to_statements_that_were_short() {
        let mut overruns = Overruns::new(4);
        (1..=4).for_each(|conn| overrun(&mut overruns, conn, conn));
        assert_eq!(allows(&overruns, 9), [true, false]);
    }

    #[test]
    fn a_takeover_during_a_sync_counts_no_statement() {
        let mut overruns = Overruns::new(1);
        overruns.handle_begin(ConnectionId(1), 7);
        overruns.handle_end(ConnectionId(1));
        overruns.handle_takeover();
        assert_eq!(allows(&overruns, 7), [true, true]);
    }
}
