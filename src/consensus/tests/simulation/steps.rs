//! Events of the simulation, and their effects.

use std::io::Write;

use super::checker::{Verdict, must};
use super::disk::{Job, Packet};
use super::liveness::Defect;
use super::net::{Broken, MS, Sent};
use super::{CNode, Event, Kind, Ours, Server, Simulation};
use crate::base::{Index, NodeId};
use crate::codec::membership::Configuration;
use crate::codec::peer::Message;

impl Simulation {
    pub(super) fn happen(&mut self, event: Event) -> Verdict {
        let id = match event {
            Event::Arrival { way, .. } => way.1,
            Event::Disk { id, life }
            | Event::Tick { id, life }
            | Event::Entries { id, life, .. }
            | Event::Probed { id, life, .. } => {
                if self.place(id).life != life {
                    return Ok(());
                }
                id
            }
            Event::Start { id } => {
                self.start(id);
                return self.settle(id);
            }
            Event::Break { way } => {
                if !self.calm {
                    self.reconnect(way);
                }
                return self.settle(way.0);
            }
            Event::Client => return self.client(),
            Event::Fault => return self.fault(),
        };
        let stalled = self.place(id).stalled;
        if stalled > self.now {
            let later = stalled + self.prng.below(5 * MS);
            self.at(later, event);
            return Ok(());
        }
        let now = self.clock(id, self.now);
        match &mut self.place(id).server {
            Server::Ours(it) => it.now = now,
            Server::CNode(it) => it.now = now,
            Server::Down(_) => {}
        }
        if self.suffers(id, event) {
            return self.settle(id);
        }
        match event {
            Event::Arrival { way, conn } => self.arrive(way, conn)?,
            Event::Disk { .. } => {
                let place = self.place(id);
                place.disk_busy = false;
                match &mut place.server {
                    Server::Ours(it) => it.disk_done(),
                    Server::CNode(it) => it.disk_done(),
                    Server::Down(_) => {}
                }
                self.check_disk(id)?;
            }
            Event::Tick { .. } => {
                self.report_sync(id);
                let place = self.place(id);
                place.tick_at = u64::MAX;
                match &mut place.server {
                    Server::Ours(it) => it.consensus.handle_time(now),
                    Server::CNode(it) => it.tick(),
                    Server::Down(_) => {}
                }
            }
            Event::Entries { first, last, .. } => {
                if let Server::Ours(it) = &mut self.place(id).server {
                    let found = it.entries(first, last);
                    it.consensus.handle_entries_read(first, found);
                    self.done.fetched += 1;
                }
            }
            Event::Probed { probe, gone, .. } => self.end_probe(id, probe, gone),
            Event::Start { .. } | Event::Break { .. } | Event::Client | Event::Fault => {}
        }
        self.settle(id)
    }

    fn start(&mut self, id: u64) {
        if self.histories.is_off(id) || self.place(id).defect == Some(Defect::Off) {
            return;
        }
        let seed = self.prng.next_u64();
        let seeded_bugs = self.seeded_bugs;
        let now = self.clock(id, self.now);
        let swapped = self.scenario.swaps.then(|| self.scenario.kind(&mut self.prng));
        let config = self.scenario.config(id, seed);
        let moment = self.now;
        let place = self.place(id);
        let swapped = if moment >= place.downgrade_from { swapped } else { None };
        let Server::Down(disk) = &mut place.server else { return };
        let disk = std::mem::take(disk);
        place.kind = swapped.unwrap_or(place.kind);
        place.life += 1;
        place.disk_busy = false;
        place.tick_at = u64::MAX;
        place.stalled = 0;
        place.server = match place.kind {
            Kind::Ours => Server::Ours(Box::new(Ours::start(config, disk, seeded_bugs, now))),
            kind => Server::CNode(Box::new(CNode::start(id, kind == Kind::Old, disk, seed, now))),
        };
    }

    /// The power of a node fails, or its process is killed.
    pub(super) fn kill(&mut self, id: u64) {
        let mut prng = self.prng.clone();
        let now = self.now;
        let place = self.place(id);
        let disk = match &mut place.server {
            Server::Ours(it) => std::mem::take(&mut it.disk),
            Server::CNode(it) => std::mem::take(&mut it.disk),
            Server::Down(_) => return,
        };
        let disk = disk.crash(&mut prng);
        // A term that was never stored is forgotten. The checker ensures that no message has shown it.
        place.left.retain(|term, _| *term < disk.stored.term.0);
        place.server = Server::Down(disk);
        place.life += 1;
        place.reads.clear();
        place.downgrade_from = now + 1000 * MS;
        place.stops = false;
        self.prng = prng;
        for other in (1..=self.count()).filter(|other| *other != id) {
            self.reconnect((id, other));
            self.reconnect((other, id));
        }
        let back = self.now + self.prng.below(self.scenario.away);
        self.at(back, Event::Start { id });
    }

    /// The connection from one node to another breaks.
    pub(super) fn reconnect(&mut self, way: (u64, u64)) {
        let doubles = self.place(way.0).kind != Kind::Old && self.place(way.1).kind != Kind::Old;
        let broken = self.net.break_up(way, self.now, doubles, &mut self.prng);
        let Some(Broken { arrivals, lost_snapshot, again }) = broken else { return };
        for (due, conn) in arrivals {
            self.at(due, Event::Arrival { way, conn });
        }
        let noticed = lost_snapshot || self.prng.below(4) > 0;
        let restless = self.scenario.restless && !self.calm;
        match &mut self.place(way.0).server {
            Server::Ours(it) if lost_snapshot => it.lose_snapshot(way.1, restless),
            Server::Ours(it) if noticed => {
                if it.consensus.replica().raw().is_some_and(|raw| raw.raft.prs().get(way.1).is_some()) {
                    it.consensus.handle_send_failed(NodeId(way.1));
                }
            }
            Server::CNode(it) if noticed => it.send_failed(way.1),
            Server::Ours(_) | Server::CNode(_) | Server::Down(_) => {}
        }
        again.into_iter().for_each(|sent| self.transmit(way, sent));
    }

    /// Prints a packet, to debug a failure.
    fn trace(&self, what: &str, way: (u64, u64), packet: &Packet) {
        if way.0 == self.traced || way.1 == self.traced {
            let text = format!("{packet:?}");
            let told = writeln!(
                std::io::stdout(),
                "{} ms: {} to {} {what}: {text:.300}",
                self.now / MS,
                way.0,
                way.1
            );
            told.unwrap();
        }
    }

    fn post(&mut self, way: (u64, u64), packet: Packet) {
        self.transmit(way, Sent { packet, at: self.now });
    }

    fn transmit(&mut self, way: (u64, u64), sent: Sent) {
        if self.histories.are_apart(way) {
            return;
        }
        self.trace("sent", way, &sent.packet);
        let now = self.now;
        let calm = self.calm;
        if self.scenario.restless && !calm && matches!(sent.packet, Packet::Snapshot(..)) {
            let soon = now + self.prng.below(2000 * MS);
            self.at(soon, Event::Break { way });
        }
        for (due, conn) in self.net.send(way, sent, now, calm, &mut self.prng) {
            self.at(due, Event::Arrival { way, conn });
        }
    }

    fn arrive(&mut self, way: (u64, u64), conn: u64) -> Verdict {
        let Some((Sent { packet, at }, first)) = self.net.arrive(way, conn, self.now) else { return Ok(()) };
        self.trace("arrives", way, &packet);
        let (from, id) = way;
        if let Packet::Message(Message::AppendEntries(append)) = &packet {
            let arrived = self.clock(id, self.now);
            self.place(id).arrivals.note(arrived, at, append.term.0);
        }
        let sent = matches!(packet, Packet::Data);
        if matches!(self.place(id).server, Server::Down(_)) {
            // On a connection that broke before, this is no loss that `reconnect` could see.
            let restless = self.scenario.restless && !self.calm;
            if sent && let Server::Ours(it) = &mut self.place(from).server {
                it.lose_snapshot(id, restless);
            }
            self.reconnect(way);
            return self.settle(from);
        }
        match &mut self.place(id).server {
            Server::Ours(it) => {
                if first {
                    it.consensus.handle_peer_connected(NodeId(from));
                }
                match packet {
                    Packet::Message(message) => it.receive(from, message),
                    Packet::Snapshot(head, image) => it.receive_head(from, conn, head, image),
                    Packet::Data => it.receive_data(from, conn),
                    Packet::End => {
                        it.break_off(from, conn);
                        it.consensus.handle_peer_closed(NodeId(from), it.now);
                    }
                }
            }
            Server::CNode(it) => match packet {
                Packet::Message(message) => it.receive(from, message),
                Packet::Snapshot(head, image) => drop(it.heads.insert((from, conn), (head, image))),
                Packet::Data => {
                    if let Some((head, image)) = it.heads.remove(&(from, conn)) {
                        it.receive_snapshot(from, &head, image);
                    }
                }
                Packet::End => drop(it.heads.remove(&(from, conn))),
            },
            Server::Down(_) => {}
        }
        if sent && let Server::Ours(it) = &mut self.place(from).server {
            it.consensus.handle_snapshot_sent(NodeId(id), Ok(8));
        }
        Ok(())
    }

    /// Carries out a node's effects, and checks the state.
    pub(super) fn settle(&mut self, id: u64) -> Verdict {
        let threshold = self.scenario.threshold;
        let trailing = self.scenario.trailing;
        let mut installed = false;
        let mut wanted = Vec::new();
        let (sent, applied) = match &mut self.place(id).server {
            Server::Ours(it) => {
                it.poll();
                it.consider_snapshot(threshold, trailing);
                installed = std::mem::take(&mut it.installed);
                wanted = std::mem::take(&mut it.wanted);
                (std::mem::take(&mut it.sent), std::mem::take(&mut it.applied))
            }
            Server::CNode(it) => {
                it.consider_snapshot(threshold, trailing);
                (std::mem::take(&mut it.sent), std::mem::take(&mut it.applied))
            }
            Server::Down(_) => return Ok(()),
        };
        self.done.installs += u64::from(installed);
        self.check_transitions(id)?;
        if self.histories.may_fork() {
            sent.into_iter().for_each(|(to, packet)| self.post((id, to), packet));
        } else {
            let kept: Vec<_> = self.place(id).server.disk().kept.iter().map(|copy| copy.term).collect();
            must!(
                kept.iter().all(|term| term.is_some_and(|term| self.scenario.hasty_terms.contains(&term.0))),
                "server {id} has kept a copy of its log without a recovery"
            );
            for entry in &applied {
                self.checker.applied(entry).map_err(|text| format!("server {id}: {text}"))?;
            }
            self.check(id).map_err(|text| format!("server {id}: {text}"))?;
            for (to, packet) in sent {
                self.dispatch(id, to, packet).map_err(|text| format!("server {id} to {to}: {text}"))?;
            }
        }
        let life = self.place(id).life;
        for (first, last) in wanted {
            let due = self.now + self.prng.below(50 * MS);
            self.at(due, Event::Entries { id, life, first, last });
        }
        self.begin_probes(id);
        self.schedule(id);
        self.end_stop(id);
        Ok(())
    }

    fn dispatch(&mut self, id: u64, to: u64, packet: Packet) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let ours = place.kind == Kind::Ours;
        let disk = place.server.disk();
        let message = match &packet {
            Packet::Message(message) => message.clone(),
            Packet::Snapshot(head, image) => {
                self.checker.state(head.meta.index, *image)?;
                let known = self.checker.configuration_at(head.meta.index.0);
                let right =
                    (head.meta.configuration_index.0, &head.meta.configuration) == (known.0, &known.1);
                must!(right, "a snapshot at {} with another configuration than {known:?}", head.meta.index);
                Message::InstallSnapshot(head.clone())
            }
            Packet::Data | Packet::End => return Ok(()),
        };
        self.checker.says(id, ours, to, &message, disk)?;
        self.check_vote(id, &message)?;
        if let Message::AppendEntries(it) = &message {
            self.traffic.count(to, &it.entries);
        }
        if let (Some(sent), Message::AppendEntries(it)) = (&mut self.sent, &message)
            && let (Some(first), Some(last)) = (it.entries.first(), it.entries.last())
        {
            let before = sent.insert((id, to), last.index.0).unwrap_or(0);
            must!(first.index.0 > before, "entry {} sent again, although nothing was refused", first.index);
        }
        if to <= self.count() && to != id {
            // Leaders of the C library believe acknowledgements for other leaders' writes. This test does not
            // look for that bug.
            self.post((id, to), packet);
        }
        Ok(())
    }

    fn schedule(&mut self, id: u64) {
        let now = self.now;
        let has_long_work = self.scenario.has_long_work;
        let place = self.place(id);
        let life = place.life;
        let slow = place.slow_disk;
        let (jobs, tick) = match &place.server {
            Server::Ours(it) => (it.disk.jobs.front(), it.consensus.poll_timeout()),
            Server::CNode(it) => (it.disk.jobs.front(), Some(it.next_tick())),
            Server::Down(_) => return,
        };
        let c_node = matches!(place.server, Server::CNode(_));
        let syncs = place.sync_time * jobs.map_or(0, |job| job.syncs(has_long_work));
        let mut due = None;
        if let Some(job) = jobs
            && !place.disk_busy
        {
            let large = !matches!(job, Job::Write(..) | Job::StoreLineage(_));
            place.disk_busy = true;
            place.work_began = now;
            due = Some(match (large, slow) {
                (false, false) => 4,
                (true, false) => 400,
                (_, true) => self.scenario.slow_disk,
            });
        }
        if let Some(most) = due {
            let when = self.now + syncs + MS / 2 + self.prng.below(most * MS);
            self.at(when, Event::Disk { id, life });
        }
        if let Some(tick) = tick {
            let when = self.moment(id, tick).max(self.now + 1);
            let place = self.place(id);
            if if c_node { place.tick_at == u64::MAX } else { when < place.tick_at } {
                place.tick_at = when;
                self.at(when, Event::Tick { id, life });
            }
        }
    }

    fn check_disk(&mut self, id: u64) -> Verdict {
        let disk = self.places[usize::try_from(id - 1).unwrap()].server.disk();
        if self.histories.may_fork() { Ok(()) } else { self.checker.stored(disk) }
    }

    fn check(&mut self, id: u64) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let (term, leads, commit) = match &place.server {
            Server::Ours(it) => {
                if let Some(text) = it.consensus.unavailable() {
                    must!(text == "the log could not be written: planned", "unavailable: {text}");
                    self.kill(id);
                    return Ok(());
                }
                let raft = &it.consensus.replica().raw().unwrap().raft;
                (raft.term, raft.state == raft::StateRole::Leader, it.consensus.commit_index().0)
            }
            Server::CNode(it) => (it.term(), it.leads(), it.commit),
            Server::Down(_) => return Ok(()),
        };
        if let Some(machine) = place.server.machine() {
            self.checker.state(machine.index, machine.sum)?;
        }
        self.check_configuration(id)?;
        self.check_tail(id)?;
        if leads {
            let applied = self.place(id).server.machine().map_or(0, |machine| machine.index.0);
            self.check_leader(id, term, commit.max(applied))?;
        }
        let now = self.now;
        let place = self.place(id);
        for left in place.term..term {
            place.left.insert(left, now);
        }
        place.term = term;
        self.check_follower(id)?;
        self.check_leases()?;
        self.check_read_leases(id)?;
        self.check_witnesses()?;
        self.check_reads(id)
    }

    fn check_leader(&mut self, id: u64, term: u64, commit: u64) -> Verdict {
        if self.checker.leads(id, term)? {
            self.done.leaderships += 1;
            let last = self.checker.last();
            let place = &self.places[usize::try_from(id - 1).unwrap()];
            let covered = place.server.disk().stored.snapshot.as_ref().map_or(0, |it| it.index.0);
            let has = match &place.server {
                Server::Ours(it) => it.consensus.term_at(Index(last)).map(|it| it.0),
                Server::CNode(it) => it.term_at(last),
                Server::Down(_) => None,
            };
            let committed = self.checker.committed_term(last);
            // Votes may arrive when a later term has committed entries already.
            let complete = covered >= last || has == committed || committed > Some(term);
            must!(complete, "leads term {term} without the committed entry {last}");
        }
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let (configurations, commit_term): (Vec<Configuration>, _) = match &place.server {
            Server::Ours(it) => {
                let committed = it.consensus.replica().configurations().committed().configuration.clone();
                let all = vec![it.consensus.configuration().clone(), committed];
                (all, it.consensus.term_at(Index(commit)).map(|it| it.0))
            }
            Server::CNode(it) => {
                let all = vec![it.in_force.configuration.clone(), it.committed.configuration.clone()];
                (all, it.term_at(commit))
            }
            Server::Down(_) => return Ok(()),
        };
        if let Some(commit_term) = commit_term {
            let has = |voter: NodeId| {
                let place = self.places.get(usize::try_from(voter.0 - 1).unwrap());
                place.is_some_and(|it| it.server.disk().has(Index(commit), commit_term))
            };
            let enough = |it: &Configuration| {
                let stored = it.voters().filter(|voter| has(voter.id)).count();
                stored > it.voters().count() / 2
            };
            must!(configurations.iter().any(enough), "{commit} committed, and no majority has it durably");
        }
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        if let Some(machine) = place.server.machine() {
            let index = machine.index.0;
            self.acknowledge(index, term);
        }
        Ok(())
    }

    /// The configuration in force is the newest in the log.
    fn check_configuration(&mut self, id: u64) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let Server::Ours(it) = &place.server else { return Ok(()) };
        let in_force = it.consensus.replica().configurations().in_force();
        let newest = it.disk.stored.entries.iter().rev().find(|it| it.kind == crate::base::EntryKind::Change);
        if !it.disk.jobs.is_empty() {
            return Ok(());
        }
        let Some(newest) = newest else { return Ok(()) };
        let held = it.consensus.term_at(newest.index) == Some(newest.term);
        must!(
            !held || in_force.index >= newest.index,
            "the configuration of entry {} is durable, that of {} in force",
            newest.index,
            in_force.index
        );
        Ok(())
    }

    /// The entries are there that a peer needs after the snapshot that it installs.
    fn check_tail(&mut self, id: u64) -> Verdict {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        let Server::Ours(it) = &place.server else { return Ok(()) };
        let Some(raw) = it.consensus.replica().raw().filter(|raw| raw.raft.state == raft::StateRole::Leader)
        else {
            return Ok(());
        };
        for (peer, progress) in raw.raft.prs().iter() {
            if progress.state == raft::ProgressState::Snapshot {
                let needed = progress.pending_snapshot + 1;
                let first = it.disk.stored.entries.first().map_or(needed, |it| it.index.0);
                let known = it.consensus.first_index().0;
                must!(first <= needed && known <= needed, "{peer} needs {needed}, the log begins at {first}");
            }
        }
        Ok(())
    }

    fn check_reads(&mut self, id: u64) -> Verdict {
        let now = self.now;
        let place = self.place(id);
        let Server::Ours(it) = &mut place.server else { return Ok(()) };
        let lost = std::mem::take(&mut it.lost_leadership);
        let ready = std::mem::take(&mut it.ready);
        let applied = it.machine.index.0;
        let voters: Vec<u64> = it.consensus.configuration().voters().map(|it| it.id.0).collect();
        let Some(up_to) = ready.into_iter().max() else {
            if lost {
                place.reads.clear();
            }
            return Ok(());
        };
        let later = place.reads.split_off(&crate::consensus::ReadIndexId(up_to.0 + 1));
        let answered = std::mem::replace(&mut place.reads, later);
        if lost {
            place.reads.clear();
        }
        for read in answered.into_values() {
            self.done.reads += 1;
            must!(
                applied >= read.acknowledged,
                "a stale read: {applied}, {} acknowledged",
                read.acknowledged
            );
            must!(
                self.sent.is_none() || now - read.at < 1400 * MS,
                "a read took {} ms",
                (now - read.at) / MS
            );
            let followed = |voter: &&u64| {
                let left = self.places[usize::try_from(**voter - 1).unwrap()].left.range(read.term..).next();
                left.is_none_or(|left| *left.1 >= read.at)
            };
            let followers = voters.iter().filter(followed).count();
            must!(followers > voters.len() / 2, "a read of term {}, which a majority had left", read.term);
        }
        Ok(())
    }
}
