//! Faults of a simulated cluster: single ones at random, and sequences that aim at a leader's lease.

use std::time::Duration;

use dqlite::base::NodeId;
use dqlite::codec::client::Request;
use dqlite::disk::simulated::Survival;

use super::Cluster;
use super::network::Break;

/// A sequence of faults after which a leader with a wrong lease would answer beside its successor.
#[derive(Clone, Copy, Debug)]
pub enum Attack {
    /// One follower wants an election, and the other restarts with its promise.
    Restart,
    /// The leader does not learn that its transfer succeeds.
    Transfer,
    /// The leader is paused, and hears of its successor last.
    Pause,
    /// The followers believe that a running leader is dead.
    Refusal,
}

impl Attack {
    pub const ALL: [Self; 4] = [Self::Restart, Self::Transfer, Self::Pause, Self::Refusal];
}

impl Cluster {
    /// Usually does nothing; otherwise injects a fault on this node, or repairs one.
    pub(super) fn fault(&mut self, place: usize) -> Result<(), String> {
        match self.below(600) {
            0..2 => self.kill(place)?,
            2 => self.isolate(place),
            3 => self.places[place].paused = true,
            4 => {
                let other = self.other_than(&[place]);
                self.cut_link(place, other);
            }
            5 => self.transfer(place),
            6..15 => self.start(place)?,
            15..21 => self.reconnect(place),
            21..27 => self.resume(place)?,
            27 => self.misdirect(place),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn attack_lease(&mut self, attack: Attack) -> Result<(), String> {
        self.repair()?;
        self.serve_for(Duration::from_millis(1500), 40)?;
        let Some(leader) = self.leaders().first().copied() else { return Ok(()) };
        let first = self.other_than(&[leader]);
        let second = self.other_than(&[leader, first]);
        match attack {
            Attack::Restart => {
                self.break_links(leader, first, Break::Refuses);
                let until_it_asks = Duration::from_millis(700 + self.prng.below(900));
                self.serve_for(until_it_asks, 20)?;
                self.isolate(leader);
                self.kill(second)?;
                self.start(second)?;
            }
            Attack::Transfer => {
                self.transfer(leader);
                let end = self.now + Duration::from_millis(100);
                while self.now < end && !self.places[leader].node.as_ref().unwrap().hands_over() {
                    self.step(2)?;
                }
                self.carry(leader, usize::MAX);
                self.isolate(leader);
            }
            Attack::Pause => {
                self.places[leader].paused = true;
                self.isolate(leader);
                self.serve_for(Duration::from_millis(7000), 80)?;
                self.serve_for(Duration::from_millis(100), 2)?;
                self.resume(leader)?;
            }
            Attack::Refusal => {
                self.leaders_lost += 1;
                self.break_links(leader, first, Break::Refuses);
                self.break_links(leader, second, Break::Refuses);
                self.serve_for(Duration::from_millis(400), 20)?;
            }
        }
        self.serve_for(Duration::from_millis(800), 4)
    }

    pub(super) fn other_than(&mut self, taken: &[usize]) -> usize {
        let others: Vec<usize> = (0..self.places.len()).filter(|place| !taken.contains(place)).collect();
        others[self.below(others.len() as u64)]
    }

    /// The power of a node fails, or its process is killed.
    pub(super) fn kill(&mut self, place: usize) -> Result<(), String> {
        if self.places[place].node.is_none() || self.running().len() == 1 {
            return Ok(());
        }
        self.leaders_lost += usize::from(self.leads(place));
        let survival = [Survival::Nothing, Survival::Everything, Survival::Torn][self.below(3)];
        let victim = &mut self.places[place];
        victim.node = None;
        victim.paused = false;
        victim.killed_at = self.now;
        victim.disk.crash(survival);
        self.hang_up(|from, to| place == from || place == to);
        self.move_clients(|at| at == place)
    }

    pub(super) fn isolate(&mut self, place: usize) {
        self.leaders_lost += usize::from(self.leads(place));
        let kind = [Break::Silent, Break::Refuses][self.below(2)];
        for other in (0..self.places.len()).filter(|other| *other != place) {
            self.break_links(place, other, kind);
        }
    }

    pub(super) fn cut_link(&mut self, one: usize, other: usize) {
        match self.below(3) {
            0 => self.break_link(one, other, Break::Silent),
            1 => self.break_links(one, other, Break::Silent),
            _ => self.break_links(one, other, Break::Refuses),
        }
    }

    /// Asks the node to hand over to another one. Nobody waits for the answer.
    pub(super) fn transfer(&mut self, place: usize) {
        let id = NodeId(self.other_than(&[place]) as u64 + 1);
        let number = self.next_connection();
        if let Some(node) = self.places[place].awake() {
            let conn = node.connect(number);
            node.receive(conn, &Request::Transfer { id }.encode().unwrap());
            node.core.handle_gone(conn, node.now);
            node.collect();
        }
    }

    /// A paused process continues. It may read requests before it handles its timers, and even with the time
    /// that it had taken before the pause.
    pub(super) fn resume(&mut self, place: usize) -> Result<(), String> {
        if !std::mem::take(&mut self.places[place].paused) {
            return Ok(());
        }
        let old_time = self.below(2) == 0;
        let now = self.places[place].clock(self.now);
        if let Some(node) = self.places[place].awake()
            && !old_time
        {
            node.now = now;
        }
        for which in 0..self.clients.len() {
            if self.clients[which].0 == place {
                self.serve_client(which)?;
            }
        }
        if let Some(node) = self.places[place].awake() {
            node.now = now;
            while node.has_jobs() {
                node.run_job(0);
            }
        }
        Ok(())
    }

    /// All nodes run and reach each other.
    pub(super) fn repair(&mut self) -> Result<(), String> {
        for place in 0..self.places.len() {
            self.reconnect(place);
            self.resume(place)?;
            self.start(place)?;
        }
        Ok(())
    }
}
