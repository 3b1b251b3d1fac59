//! Relates a time to the log of a timeline, whose times need not ascend: clocks are wrong now and then.
//!
//! The state at a time ends before the first commit that is dated later. The one exception is a commit that is dated after
//! the end of the timeline, which would otherwise hide all that follow it.

use crate::Moment;
use crate::format::is_step_back;

/// The moments known from headers: those around bases, gaps and clock steps. Between two of them, times ascend.
#[derive(Clone, Default)]
pub(super) struct Dates {
    /// In the order of the log, each with the number of its span.
    moments: Vec<(usize, Moment)>,
}

/// The newest known moment that belongs to the state at a time.
#[derive(Clone, Copy)]
pub(super) struct Anchor {
    pub span: usize,
    pub index: u64,
    /// Commits before it are dated after the end of the timeline.
    pub follows_misdated: bool,
}

impl Dates {
    pub fn new(mut moments: Vec<(usize, Moment)>) -> Self {
        moments.sort_by_key(|(span, moment)| (*span, moment.position.index, moment.time_us));
        Self { moments }
    }

    /// `None` if the time is outside all spans.
    pub fn anchor(&self, time_us: u64) -> Option<Anchor> {
        let end = self.moments.last()?.1;
        let is_ahead = |moment: Moment| time_us <= end.time_us && moment.is_misdated(end);
        let earlier =
            self.moments.iter().filter(|it| !is_ahead(it.1)).take_while(|it| it.1.time_us <= time_us);
        // Not simply the last, which may be dated too early: release 4 has not marked its clock steps.
        let &(span, moment) = earlier.max_by_key(|it| it.1.time_us)?;
        let index = moment.position.index;
        let mut own = self.moments.iter().filter(|it| it.0 == span);
        let follows_misdated = own.clone().any(|it| it.1.position.index <= index && is_ahead(it.1));
        own.any(|it| it.1.time_us >= time_us).then_some(Anchor { span, index, follows_misdated })
    }

    /// Whether the time of `next`, the commit after `reached`, is unreliable because it jumps past the end of the
    /// timeline.
    pub fn is_jump_ahead(&self, reached: Moment, next: Moment) -> bool {
        self.moments.last().is_some_and(|(_, end)| next.is_misdated(*end) && !reached.is_misdated(*end))
    }

    /// Reasons why `reached` may not be the state at this time.
    pub fn doubts(&self, time_us: u64, reached: Moment) -> Vec<String> {
        let moments = || self.moments.iter().map(|it| it.1);
        let index = reached.position.index;
        let included = moments().rfind(|it| it.position.index < index && is_step_back(it.time_us, time_us));
        let left_out = moments().find(|it| it.position.index > index && it.time_us <= time_us);
        // The time of a backdated commit is meaningless: it may have been made at any time before the next commit.
        let is_backdated = moments().any(|it| {
            it.position.index < index && it.time_us <= time_us && is_step_back(it.time_us, reached.time_us)
        });
        let doubts = [
            is_backdated.then(|| {
                format!("a clock was set back: the commits up to {reached} are included, but may be newer than that time")
            }),
            included.map(|it| {
                format!("a clock was wrong: the commit of {it} is included, since it is earlier in the log")
            }),
            left_out.map(|it| {
                format!("a clock was wrong: the commit of {it} is left out, since it is later in the log")
            }),
        ];
        doubts.into_iter().flatten().collect()
    }
}
