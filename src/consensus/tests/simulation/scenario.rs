//! Scenarios: requests of clients, changes of operators, and faults.

use std::collections::BTreeSet;

use super::checker::Verdict;
use super::net::MS;
use super::{Event, Kind, Server, Simulation};
use crate::base::{NodeId, Prng, Role};
use crate::codec::membership::Configuration;
use crate::consensus::membership::{self, is_voter};
use crate::consensus::tests::harness::{bytes, config};
use crate::consensus::{Change, Config, Reads};

/// The longest time of slow disks, unless a run sets another.
pub(super) const SLOW_DISK: u64 = 1500;

/// The rates of events in a run.
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) voters: u64,
    /// Nodes that are no members at the beginning.
    pub(super) extra: u64,
    /// They are stand-bys instead.
    pub(super) has_stand_bys: bool,
    pub(super) kinds: Vec<Kind>,
    /// Each start of a node draws its kind anew: upgrades and rollbacks.
    pub(super) swaps: bool,
    /// Each start of one of our nodes draws its heartbeat interval and its way to confirm reads anew.
    pub(super) settings_differ: bool,
    pub(super) threshold: u64,
    pub(super) trailing: u64,
    /// The longest time that nodes stay down.
    pub(super) away: u64,
    /// How long a slow disk takes at most for one piece of work, in ms.
    pub(super) slow_disk: u64,
    /// A new segment and a snapshot take several syncs, each of which the node sees as a disk operation.
    pub(super) has_long_work: bool,
    /// Time between faults and between requests.
    pub(super) fault_every: u64,
    pub(super) client_every: u64,
    /// Weights: break a connection, cut, stall, kill, slow disk, failing disk.
    pub(super) faults: [u64; 6],
    /// Percentages of reads, membership changes and transfers among requests; the others write.
    pub(super) reads: u64,
    pub(super) changes: u64,
    pub(super) transfers: u64,
    /// Connections break while snapshots cross them, and leadership moves on when one did not arrive.
    pub(super) restless: bool,
    /// Most faults slow down the disk of a leader, or hit one that is ahead of its disk.
    pub(super) hits_ahead: bool,
    /// Programs read at followers, which ask for read leases.
    pub(super) local_reads: bool,
    /// Leaders use no lease, and programs at followers name witnesses.
    pub(super) by_quorum: bool,
    /// Reads and writes only.
    pub(super) quiet: bool,
    pub(super) over: bool,
    /// Terms whose leader took a write before it had committed an entry. Only a C node does that in production.
    pub(super) hasty_terms: BTreeSet<u64>,
}

impl Scenario {
    /// The scenario of a seed.
    pub(super) fn of(seed: u64) -> Self {
        let mut prng = Prng::new(!seed);
        let kinds = match seed % 4 {
            0 => vec![Kind::Ours],
            1 => vec![Kind::Ours, Kind::New],
            2 => vec![Kind::Ours, Kind::Old],
            _ => vec![Kind::Ours, Kind::New, Kind::Old],
        };
        let mut faults = [0; 6];
        faults.iter_mut().for_each(|weight| *weight = prng.below(4) * prng.below(4));
        faults[0] += 2;
        Self {
            voters: if prng.below(3) == 0 { 5 } else { 3 },
            extra: prng.below(3),
            has_stand_bys: false,
            kinds,
            swaps: seed % 8 == 5,
            settings_differ: seed % 5 == 3,
            threshold: 10 + prng.below(60),
            trailing: prng.below(40),
            away: (1 + prng.below(20)) * 1000 * MS,
            slow_disk: SLOW_DISK,
            has_long_work: false,
            fault_every: (200 + prng.below(6000)) * MS,
            client_every: (4 + prng.below(100)) * MS,
            faults,
            reads: prng.below(50),
            changes: prng.below(3) * prng.below(3),
            transfers: prng.below(3),
            restless: seed.is_multiple_of(3),
            hits_ahead: false,
            local_reads: false,
            by_quorum: false,
            quiet: false,
            over: false,
            hasty_terms: BTreeSet::new(),
        }
    }

    /// The settings of one of our nodes at a start.
    pub(super) fn config(&self, id: u64, seed: u64) -> Config {
        let reads = if self.by_quorum { Reads::Quorum } else { Reads::Lease };
        let usual = Config { seed, reads, ..config(id) };
        match seed % 4 {
            0 if self.settings_differ => Config { reads: Reads::Quorum, ..usual },
            1 if self.settings_differ => Config { heartbeat: usual.heartbeat / 4, ..usual },
            _ => usual,
        }
    }

    pub(super) fn kind(&self, prng: &mut Prng) -> Kind {
        self.kinds[usize::try_from(prng.below(self.kinds.len() as u64)).unwrap()]
    }
}

impl Simulation {
    pub(super) fn any(&mut self) -> u64 {
        self.prng.below(self.count()) + 1
    }

    pub(super) fn client(&mut self) -> Verdict {
        let next = self.now + 1 + self.prng.below(2 * self.scenario.client_every);
        self.at(next, Event::Client);
        if self.scenario.over {
            return Ok(());
        }
        if self.scenario.local_reads {
            self.read_locally()?;
        }
        let leaders = self.leaders();
        let lucky = self.prng.below(20) > 0 && !leaders.is_empty();
        let place = self.prng.below(leaders.len() as u64);
        let id = if lucky { leaders[usize::try_from(place).unwrap()] } else { self.any() };
        if self.place(id).stalled > self.now {
            return Ok(());
        }
        let now = self.clock(id, self.now);
        match &mut self.place(id).server {
            Server::Ours(it) => it.now = it.now.max(now),
            Server::CNode(it) => it.now = it.now.max(now),
            Server::Down(_) => return Ok(()),
        }
        let Scenario { reads, changes, transfers, quiet, .. } = self.scenario;
        let what = self.prng.below(100);
        if what < reads {
            return self.read(id);
        }
        if what < reads + changes && !quiet {
            self.change(id);
        } else if what < reads + changes + transfers && !quiet {
            let to = self.any();
            match &mut self.place(id).server {
                Server::Ours(it) => it.transfer(to),
                Server::CNode(it) if it.leads() => it.transfer(to),
                Server::CNode(_) | Server::Down(_) => {}
            }
        } else {
            self.done.writes += 1;
            let payload = bytes(self.done.writes);
            let hasty = match &mut self.place(id).server {
                Server::Ours(it) => {
                    it.propose(payload);
                    let term = it.consensus.term();
                    let applied = it.consensus.applied_index();
                    (it.consensus.is_leader() && it.consensus.term_at(applied) != Some(term))
                        .then_some(term.0)
                }
                Server::CNode(it) => {
                    it.propose(payload);
                    it.leads().then(|| it.term())
                }
                Server::Down(_) => None,
            };
            self.scenario.hasty_terms.extend(hasty);
        }
        self.settle(id)
    }

    /// A membership change that leaves two voters: a single one of the C library leads without a new term.
    fn change(&mut self, id: u64) {
        let other = self.any();
        let change = match self.prng.below(6) {
            0 => Change::Remove { id: NodeId(other) },
            1 => Change::Add { id: NodeId(other), address: format!("node-{other}") },
            2 | 3 => Change::Assign { id: NodeId(other), role: Role::Voter },
            4 => Change::Assign { id: NodeId(other), role: Role::StandBy },
            _ => Change::Assign { id: NodeId(other), role: Role::Spare },
        };
        let next = |current: &Configuration| match &change {
            Change::Add { id, address } => membership::add(current, *id, address),
            Change::Assign { id, role } => membership::assign(current, *id, *role),
            Change::Remove { id } => membership::remove(current, *id),
        };
        let done = match &mut self.place(id).server {
            Server::Ours(it) => match next(it.consensus.configuration()) {
                Ok(after)
                    if after.voters().count() >= it.consensus.configuration().voters().count().min(2) =>
                {
                    it.change(&change);
                    true
                }
                _ => false,
            },
            Server::CNode(it) if it.may_change() => match next(&it.in_force.configuration) {
                Ok(after) if after.voters().count() >= 2 => {
                    let promotes = is_voter(&after, NodeId(other)) && other != id;
                    if promotes {
                        it.promote(other)
                    } else {
                        it.change(&after)
                    }
                    true
                }
                _ => false,
            },
            Server::CNode(_) | Server::Down(_) => false,
        };
        self.done.changes += u64::from(done);
    }

    pub(super) fn fault(&mut self) -> Verdict {
        if self.calm {
            return Ok(());
        }
        let next = self.now + 1 + self.prng.below(2 * self.scenario.fault_every);
        self.at(next, Event::Fault);
        if self.scenario.hits_ahead && self.prng.below(8) > 0 {
            return self.hit_leader_ahead();
        }
        let id = self.any();
        let other = self.any();
        let total: u64 = self.scenario.faults.iter().sum();
        let mut which = self.prng.below(total);
        let place = self.scenario.faults.iter().position(|weight| {
            let here = which < *weight;
            which = which.saturating_sub(*weight);
            here
        });
        let while_long = self.now + self.prng.below(12_000 * MS);
        match place {
            Some(0) if id != other => {
                self.reconnect((id, other));
                return self.settle(id);
            }
            Some(1) => self.cut(id, other, while_long),
            Some(2) => self.place(id).stalled = while_long,
            Some(3) if id == other && self.place(id).stalled <= self.now => return self.stop(id),
            Some(3) => self.kill(id),
            Some(4) => {
                let slow = self.place(id).slow_disk;
                self.place(id).slow_disk = !slow;
            }
            Some(5) => {
                let no_space = self.prng.below(3) > 0;
                let place = self.place(id);
                match &mut place.server {
                    Server::Ours(it) => {
                        it.run_full(no_space);
                        place.disk_busy &= !it.disk.jobs.is_empty();
                    }
                    Server::CNode(it) => {
                        it.disk_failed();
                        place.disk_busy &= !it.disk.jobs.is_empty();
                    }
                    Server::Down(_) => {}
                }
                return self.settle(id);
            }
            _ => {}
        }
        Ok(())
    }

    fn hit_leader_ahead(&mut self) -> Verdict {
        let Some(&id) = self.leaders().first() else { return Ok(()) };
        let kind = usize::try_from(self.prng.below(3)).unwrap();
        (1..=self.count()).for_each(|other| self.place(other).slow_disk = other == id);
        let place = self.place(id);
        match &mut place.server {
            Server::Ours(it) if !it.is_ahead() => return Ok(()),
            Server::Ours(it) if kind > 0 => {
                it.run_full(kind == 2);
                place.disk_busy &= !it.disk.jobs.is_empty();
                let is_hit = it.consensus.may_lack_applied();
                self.done.faults_ahead[kind] += u64::from(is_hit);
            }
            Server::Ours(_) => {
                self.done.faults_ahead[kind] += 1;
                self.kill(id);
            }
            Server::CNode(_) | Server::Down(_) => {}
        }
        self.settle(id)
    }

    /// One way, or a node from all others.
    fn cut(&mut self, id: u64, other: u64, until: u64) {
        let alone = self.prng.below(2) == 0;
        for peer in (1..=self.count()).filter(|peer| *peer != id) {
            if alone || peer == other {
                self.net.cuts.insert((id, peer), until);
                if alone {
                    self.net.cuts.insert((peer, id), until);
                }
            }
        }
    }
}
