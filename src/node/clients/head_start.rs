//! Head start: after a failover, programs whose commits were interrupted write before other programs.
//!
//! Such a commit is lost if another write comes first, and some bindings discard that error. A new leader
//! cannot know which programs are about to reconnect, so it delays the writes of all others for as long as
//! those need to find it. Reads and clients that send SQL do not wait. A handover needs none of this, since
//! it [drains](super::drain).

use std::time::Duration;

use crate::base::Time;
use crate::codec::client::pages::{Access, PagesRequest};
use crate::consensus::LeaderLoss;
use crate::session::Sql;

/// Programs that lost their leader together arrive within this time after the first one.
const SPREAD: Duration = Duration::from_millis(500);

/// How long after an election an embedding program needs to give up a silent leader, and to find the next.
const SILENCE_NOTICED: Duration = Duration::from_millis(2500);

/// How long after an election any other program may need to find the new leader.
const ARRIVAL_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) enum HeadStart {
    #[default]
    None,
    /// No program has asked to write since the election.
    Pending {
        elected: Time,
        least: Duration,
    },
    Running {
        until: Time,
    },
}

impl HeadStart {
    pub fn after(loss: LeaderLoss, elected: Time) -> Self {
        match loss {
            LeaderLoss::Handover => Self::None,
            LeaderLoss::Closed => Self::Pending { elected, least: Duration::ZERO },
            LeaderLoss::Silence => Self::Pending { elected, least: SILENCE_NOTICED },
        }
    }

    /// A request has arrived. Returns whether it waits, unless it resumes a commit.
    pub fn handle_request(&mut self, sql: &Sql, now: Time) -> bool {
        if !matches!(sql, Sql::Pages(PagesRequest::Begin { access, .. }) if *access != Access::Read) {
            return false;
        }
        if let Self::Pending { elected, least } = *self
            && now < elected.after(ARRIVAL_MAX)
        {
            *self = Self::Running { until: now.after(SPREAD).max(elected.after(least)) };
        }
        matches!(self, Self::Running { .. })
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        if let Self::Running { until } = self { Some(*until) } else { None }
    }

    /// Ends the head start if its time is up. Returns whether this call has ended it.
    pub fn advance(&mut self, now: Time) -> bool {
        let ends = self.poll_timeout().is_some_and(|until| until <= now);
        if ends {
            *self = Self::None;
        }
        ends
    }
}
