//! Role management and handover: the event loop's part.

use std::collections::BTreeMap;

use crossbeam_channel::Sender;

use super::{EventLoop, Message};
use crate::base::{NodeId, Role, Time};
use crate::codec::membership::Server;
use crate::node::effect::HandoverStep;
use crate::platform;
use crate::roles::{NodeMetadata, VoterReport};
use crate::runtime::cluster::describe::ANSWER_TIMEOUT;
use crate::runtime::os::threads;

/// The results of one round of role management's requests.
#[derive(Debug)]
pub struct Descriptions {
    round: u64,
    answers: BTreeMap<NodeId, NodeMetadata>,
    reports: Option<BTreeMap<NodeId, VoterReport>>,
}

impl EventLoop {
    /// Requests the servers' metadata on another thread. If that thread cannot be started, the round times
    /// out.
    pub(super) fn describe(&mut self, round: u64, mut servers: Vec<Server>, with_reports: bool) {
        let kept = self.kept_connections.get_or_insert_default();
        kept.begin_round(&servers, &self.core.unheard_members(), platform::descriptor_limit());
        let describe = self.describe.clone().keeping(kept.clone());
        let handle = self.handle.clone();
        let started = threads::start("dqlite-roles", move || {
            let answers = describe.ask(&servers, ANSWER_TIMEOUT);
            servers.retain(|it| it.role == Role::Voter && answers.contains_key(&it.id));
            let reports = with_reports.then(|| describe.voter_reports(&servers, ANSWER_TIMEOUT));
            handle.deliver(Message::Described(Box::new(Descriptions { round, answers, reports })));
        });
        if let Err(error) = started {
            log::warn!("no thread for requests to other nodes: {error}");
        }
    }

    pub(super) fn handle_described(&mut self, found: Descriptions, now: Time) {
        if let Some(reports) = found.reports {
            self.core.handle_voter_reports(found.round, reports);
        }
        self.core.handle_described(found.round, &found.answers, now);
    }

    pub(super) fn announce_stop(&mut self, sender: &Sender<HandoverStep>, now: Time) {
        // The receiver may have timed out.
        let _ = sender.try_send(self.core.announce_stop(now));
    }

    /// Starts a handover; `sender` receives its steps.
    pub(super) fn begin_handover(&mut self, sender: Sender<HandoverStep>, staying: Vec<NodeId>, now: Time) {
        self.core.set_staying_voters(staying);
        self.handovers.push(sender);
        self.core.handle_handover(now);
    }

    pub(super) fn report_handover(&mut self, step: &HandoverStep) {
        self.handovers.iter().for_each(|sender| send_step(sender, step));
        match step {
            HandoverStep::Begun(_) => {}
            HandoverStep::Ended { .. } | HandoverStep::Impossible => self.handovers.clear(),
        }
    }
}

/// Not inlined: in a loop, the compiler hoists the clone's test of one variant's field above the test of the
/// variant. That is harmless, but valgrind reports it in the host's program.
#[inline(never)]
fn send_step(sender: &Sender<HandoverStep>, step: &HandoverStep) {
    // The receiver may have timed out.
    let _ = sender.try_send(step.clone());
}
