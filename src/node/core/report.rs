//! What the core reports about itself: its state, health, statistics, and the report for administrative
//! clients.

use std::sync::Arc;

use super::Core;
use crate::base::health::{Health, Problem, ProblemKind, size};
use crate::base::{EntryKind, FlightRecorder, Index, NodeId, Role, Term, Time};
use crate::codec::client::verify::{TaskState, VerifyResponse};
use crate::codec::command::{frames_filename, is_part};
use crate::codec::identity::ClusterIdentity;
use crate::codec::membership::Server;
use crate::consensus::SeededBug;
use crate::engine::ConnectionId;
use crate::format::verdict::StoredVerdict;
use crate::node::clients::report::{DirectorySpace, NodeReport};
use crate::node::config::PagesAccess;
use crate::node::stats::{FollowerStats, NodeStats, ReplicaStatus, StoredState};
use crate::pages::{Database, View};
use crate::roles::{Listed, Readiness, Replication};
use crate::session::Reply;

impl Core {
    pub fn is_leading(&self) -> bool {
        self.replica.is_leading()
    }

    /// Whether this node has the only vote and will serve clients in a moment. It also waits until it has
    /// corrected its own address: until then it would refuse changes of members.
    pub fn is_about_to_lead(&self) -> bool {
        let settled = self.replica.is_ready() && !self.consensus.has_pending_change();
        !settled
            && self.unavailable().is_none()
            && !self.backpressure.is_replay_stalled()
            && self.consensus.is_only_voter()
    }

    /// The reason why this node is unavailable, if it is.
    pub fn unavailable(&self) -> Option<&str> {
        self.replica.unavailable()
    }

    /// The time before which a stop must not end: this node has promised its leader not to vote until then.
    pub fn promised_until(&self) -> Time {
        self.consensus.promised_until()
    }

    /// Whether this server is a member of the cluster, as far as this node knows.
    pub fn is_member(&self, id: NodeId) -> bool {
        self.consensus.configuration().get(id).is_some()
    }

    /// The addresses in the configuration: this node's, and those of the others.
    pub fn member_addresses(&self) -> (Option<String>, Vec<(String, Role)>) {
        let members = self.consensus.configuration();
        let id = self.config.id();
        let address = |server| self.consensus.address_of(server).to_owned();
        let others = members.servers.iter().filter(|it| it.id != id);
        (members.get(id).map(address), others.map(|it| (address(it), it.role)).collect())
    }

    /// Whether another node has identified itself on this connection. Such connections have limits of their own.
    pub fn is_peer(&self, conn: ConnectionId) -> bool {
        self.peers.contains(conn)
    }

    /// The identity of this node's cluster, if it knows one.
    pub fn cluster_identity(&self) -> Option<&ClusterIdentity> {
        self.peers.cluster_identity()
    }

    pub fn replica_status(&self) -> ReplicaStatus {
        let own = self.consensus.configuration().get(self.config.id());
        ReplicaStatus {
            is_readable: self.config.settings.pages != PagesAccess::Off
                && own.is_some_and(|server| server.role != Role::Spare)
                && !self.intake.is_installing(),
            is_damaged: self.unavailable().is_some() || self.replica.quarantine().hides(|_| true),
            applied: self.replica.applied_index(),
            term: self.consensus.term(),
            lease: if self.replica.is_ready() || !self.consensus.is_leader() {
                self.consensus.read_lease()
            } else {
                None
            },
            witness: self.consensus.witness(),
            is_ready_leader: self.consensus.is_leader() && self.replica.is_ready(),
            up_to_date_at: self.consensus.up_to_date_at().max(self.consensus.confirmed_at()),
        }
    }

    /// Calls `note` if this log entry may change a database, with the name if that is known.
    pub fn find_change(&self, index: Index, note: impl FnOnce(Option<&[u8]>)) {
        match self.consensus.cached_entry(index) {
            Some(entry) if entry.kind == EntryKind::Command && !is_part(&entry.payload) => {
                note(entry.payload.parts().next().and_then(frames_filename))
            }
            Some(_) => {}
            None => note(None),
        }
    }

    /// The last entry that is known to be committed.
    pub fn committed_entry(&self) -> (Index, Term) {
        let index = self.consensus.commit_index();
        self.consensus.term_at(index).map_or(self.replica.applied(), |term| (index, term))
    }

    pub fn leader_address(&self) -> Option<String> {
        self.consensus.leader_and_address().map(|(_, address)| address.to_owned())
    }

    pub fn find_database(&self, name: &[u8]) -> Option<Arc<Database>> {
        Some(Arc::clone(&self.databases.get(self.databases.find(name)?)?.database))
    }

    pub fn has_bug(&self, bug: SeededBug) -> bool {
        self.consensus.has_bug(bug)
    }

    /// The node's last events, to find the cause of a failure.
    pub fn recorder(&self) -> &FlightRecorder {
        self.outbox.recorder()
    }

    /// The health of this node and, if it leads, of the other members. `listed` is as for
    /// [`Readiness::check`].
    pub fn health(&self, listed: Option<&Listed>, now: Time) -> Health {
        Health { own: self.own_problems(listed, now), members: self.member_problems(), ..Health::default() }
    }

    fn own_problems(&self, listed: Option<&Listed>, now: Time) -> Vec<Problem> {
        if let Some(reason) = self.consensus.divergence() {
            return vec![ProblemKind::Diverged.with(reason)];
        }
        if let Some(error) = self.unavailable() {
            return vec![ProblemKind::Failed.with(error)];
        }
        let mut found: Vec<Problem> = self.consensus.stalls().into_iter().map(Problem::from).collect();
        found.extend(self.consensus.commits_nothing(now).then(|| ProblemKind::NoCommits.into()));
        found.extend(self.consensus.lacks().map(|(_, index)| ProblemKind::LostEntries.with(index)));
        let received = |(done, total)| format!("{} of {}", size(done), size(total));
        found.extend(self.intake.progress().map(|bytes| ProblemKind::CatchingUp.with(received(bytes))));
        found.extend(self.consensus.other_leader(now).map(|text| ProblemKind::OtherLeader.with(text)));
        if let Some(error) = self.consensus.copy_failure(now) {
            let detail = format!("it does not follow the leader until it can keep a copy of them: {error}");
            found.push(ProblemKind::DroppedWrites.with(detail));
        }
        found.extend(self.replica.quarantine().describe().map(|text| ProblemKind::Damaged.with(text)));
        found.extend(
            self.peers.former_cluster(&self.consensus, now).map(|text| ProblemKind::OtherLeader.with(text)),
        );
        found.extend(self.readiness(now).check(listed).err());
        found
    }

    fn member_problems(&self) -> Vec<(u64, Problem)> {
        let mut found: Vec<_> =
            self.consensus.catching_up().map(|id| (id.0, ProblemKind::CatchingUp.into())).collect();
        for follower in self.followers() {
            if !follower.is_in_contact {
                found.push((follower.id.0, ProblemKind::Silent.into()));
            } else if self.consensus.lags(follower.id) {
                found.push((follower.id.0, ProblemKind::Lags.into()));
            } else if self.consensus.is_too_slow_for_leases(follower.id) {
                let detail = "its disk or link is too slow for a read lease, so its reads ask the leader";
                found.push((follower.id.0, ProblemKind::Lags.with(detail)));
            }
        }
        if self.consensus.is_too_slow_for_leases(self.config.id()) {
            let detail = "it leads, and its disk is too slow to grant read leases";
            found.push((self.config.id().0, ProblemKind::Lags.with(detail)));
        }
        found
    }

    /// The voters and stand-bys that do not answer this leader.
    pub fn unheard_members(&self) -> Vec<NodeId> {
        self.followers().iter().filter(|it| !it.is_in_contact).map(|it| it.id).collect()
    }

    /// The voters with which this one would elect a successor to its leader.
    pub fn fellow_voters(&self) -> Vec<Server> {
        let id = self.config.id();
        let leader = self.consensus.leader();
        let followers = || self.consensus.configuration().voters().filter(|it| Some(it.id) != leader);
        let takes_part = leader.is_some() && followers().any(|it| it.id == id);
        let moved = |it: &Server| Server { address: self.consensus.address_of(it).to_owned(), ..it.clone() };
        followers().filter(|it| takes_part && it.id != id).map(moved).collect()
    }

    /// The size of the next snapshot before compression.
    pub fn next_snapshot_bytes(&self) -> u64 {
        self.snapshots.snapshot_bytes(self.databases.size())
    }

    fn readiness(&self, now: Time) -> Readiness {
        let times = [self.consensus.up_to_date_at(), self.consensus.level_at()];
        let is_fresh = times.into_iter().flatten().any(|at| now.since(at) <= self.config.read_age_max());
        let caught_up = if self.is_leading() {
            self.replica.is_ready()
        } else {
            is_fresh && !self.intake.is_installing()
        };
        let replication = match self.consensus.leader() {
            None => Replication::NoLeader,
            Some(_) if caught_up => Replication::CaughtUp,
            Some(_) => Replication::Behind,
        };
        Readiness {
            id: self.config.id(),
            replication,
            members: self.consensus.configuration().servers.iter().map(|it| (it.id, it.role)).collect(),
            targets: self.membership.targets(),
            may_vote: self.membership.metadata().may_vote(),
        }
    }

    /// The current statistics.
    pub fn stats(&self) -> NodeStats {
        let consensus = &self.consensus;
        let counters = self.clients.counters();
        let configuration = consensus.configuration();
        let (commits, commit_latency) = self.replica.committed();
        let (entries, entry_bytes) = self.replica.applied_totals();
        let (reads_at_once, reads_by_quorum) = self.clients.confirmed_reads();
        let databases = self.databases.iter();
        let pinned = databases.map(|(_, it)| (Arc::clone(&it.database), it.database.pin(View::Committed)));
        NodeStats {
            id: self.config.id(),
            role: configuration.get(self.config.id()).map(|own| own.role),
            leads: self.is_leading(),
            verdict: self.replica.verification().verdict().cloned(),
            unavailable: self.unavailable().map(str::to_owned),
            term: consensus.term(),
            leader: consensus.leader(),
            commit: consensus.commit_index(),
            applied: self.replica.applied_index(),
            first: consensus.first_index(),
            last: consensus.last_index(),
            snapshot: consensus.snapshot().map_or(Index(0), |meta| meta.index),
            log_bytes: consensus.log_bytes(),
            log_cached_bytes: consensus.cached_bytes() as u64,
            servers: configuration.servers.iter().map(|server| server.id).collect(),
            followers: self.followers(),
            clients: self.clients.count() as u64,
            inbound: self.peers.ids().count() as u64,
            prepared: self.clients.prepared_count() as u64,
            writers_waiting: self.databases.iter().map(|(_, it)| it.queue.waiting() as u64).sum(),
            writers_waited: counters.writers_waited.read(),
            uncommitted: self.databases.iter().map(|(_, it)| it.database.speculative_count() as u64).sum(),
            commits,
            commit_latency,
            statements: counters.statements,
            failures: counters.failures.clone(),
            rolled_back: counters.rolled_back,
            reads_at_once,
            lease_holders: self.consensus.lease_holders() as u64,
            reads_by_quorum,
            refreshed: counters.refreshed,
            reservations: counters.reservations,
            reservations_unused: counters.reservations_unused,
            readers_stopped: counters.readers_stopped,
            elections_won: self.leader_monitor.elections_won(),
            leaders: self.leader_monitor.leaders(),
            entries,
            entry_bytes,
            snapshots: self.snapshots.counts(),
            dates: self.clients.external_status().dates(),
            received: self.peers.received().clone(),
            databases: pinned.collect(),
        }
    }

    fn followers(&self) -> Vec<FollowerStats> {
        let in_contact: Vec<_> = self.consensus.in_contact().collect();
        let servers = self.consensus.configuration().servers.iter();
        servers
            .filter(|it| self.is_leading() && it.role != Role::Spare && it.id != self.config.id())
            .map(|it| FollowerStats {
                id: it.id,
                stored: self.consensus.stored_by(it.id),
                is_in_contact: in_contact.contains(&it.id),
                is_lease_withheld: self.consensus.withholds_lease(it.id),
            })
            .collect()
    }

    pub fn stored_state(&self) -> StoredState {
        StoredState {
            databases: self.databases.iter().map(|(_, state)| Arc::downgrade(&state.database)).collect(),
            database_bytes: self.databases.size().bytes,
            oldest: self.consensus.first_index(),
            durable: self.consensus.durable_commit_index(),
            snapshot: self.consensus.snapshot().map_or(Index(0), |meta| meta.index),
            snapshots_taken: self.snapshots.counts().taken,
            is_taking_snapshot: self.snapshots.is_running(),
            damaged: self.replica.quarantine().damaged(),
            is_repairing: self.replica.quarantine().is_repairing(),
        }
    }

    /// The stored findings of verifications. After the first call, reports and statistics include them.
    pub fn verdict_mut(&mut self) -> &mut StoredVerdict {
        self.replica.verification_mut().verdict_mut()
    }

    /// Sets the entry at which a client wants the digests of all databases, if any.
    pub fn pin_at(&mut self, conn: ConnectionId, index: Option<Index>) {
        let applied = self.replica.applied();
        let verification = self.replica.verification_mut();
        verification.want(conn, index);
        verification.pin_if_wanted(applied, &self.databases, &mut self.outbox);
    }

    /// Returns whether the client still wants the digests at this entry.
    pub fn take_pin(&mut self, conn: ConnectionId, index: Index) -> bool {
        self.replica.verification_mut().take_pin(conn, index)
    }

    /// Answers a request of a verification with the state of the client's thread, if it has one.
    pub fn handle_verify_task(&mut self, conn: ConnectionId, task: Option<TaskState>, now: Time) {
        let applied = self.replica.applied_index();
        let task = task.unwrap_or_else(|| self.replica.verification().state(conn, applied));
        self.reply(conn, Reply::Message(VerifyResponse { applied: applied.0, task }.encode()), now);
        self.run_until_idle(now);
    }

    /// The disk space is known: the client that requested a report gets it.
    pub fn handle_space(&mut self, conn: ConnectionId, space: DirectorySpace, health: Health, now: Time) {
        let Some(session) = self.clients.session(conn) else { return };
        let report = NodeReport {
            stats: self.stats(),
            config: &self.config,
            health,
            consensus: &self.consensus,
            databases: &self.databases,
            snapshot_bytes: self.next_snapshot_bytes(),
            targets: self.membership.targets(),
            replacements: self.membership.replacements().map(|id| id.0).collect(),
            may_lack_voter: self.membership.may_lack_voter(),
            lead: self.membership.lead_wish(&self.consensus, now),
            identity: self.cluster_identity(),
            space,
            archive: self.clients.external_status().archive_items(now),
        };
        let reply = report.reply_for(session);
        self.reply(conn, reply, now);
        self.run_until_idle(now);
    }
}
