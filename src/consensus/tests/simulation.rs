//! Simulation of clusters of our nodes and C nodes. The network is hostile; disks lag, run full and lose
//! data; each node has a clock of its own. Everything comes from a seed.
//!
//! `DQLITE_TEST_CLUSTERS_DISK_MS` is the longest time that a slow disk takes for one piece of work.
//! `DQLITE_TEST_CLUSTERS_TRACE` is the number of a node: all its messages are printed.

pub(super) mod checker;
pub(super) mod disk;
mod followers;
mod leases;
mod liveness;
mod machines;
mod net;
pub(super) mod ours;
mod read_leases;
mod scenario;
pub(in crate::consensus::tests::simulation) mod seeded_bugs;
mod slowness;
mod steps;
mod witnesses;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::c_node::CNode;
use super::harness::{Stored, voters};
use crate::base::{Index, NodeId, Prng, Time};
use crate::codec::client::pages::Witness;
use crate::consensus::ReadIndexId;
use crate::consensus::seeded_bugs::SeededBug;
use checker::{Referee, Verdict, must};
use disk::{Disk, Machine};
use net::{MS, Net};
use ours::Ours;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ours,
    /// 1.18: answers in the long form.
    New,
    /// 1.11: answers in the short form, and acknowledges writes of earlier leaders.
    Old,
}

#[allow(clippy::large_enum_variant, reason = "a simulation has only a few")]
enum Server {
    Ours(Box<Ours>),
    CNode(Box<CNode>),
    Down(Disk),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrival { way: (u64, u64), conn: u64 },
    Disk { id: u64, life: u64 },
    Tick { id: u64, life: u64 },
    Entries { id: u64, life: u64, first: Index, last: Index },
    Probed { id: u64, life: u64, probe: u64, gone: bool },
    Start { id: u64 },
    Break { way: (u64, u64) },
    Client,
    Fault,
}

/// A waiting read: when it arrived, and what was acknowledged before.
struct Read {
    acknowledged: u64,
    term: u64,
    at: u64,
}

struct SimulatedNode {
    kind: Kind,
    server: Server,
    life: u64,
    /// Parts per thousand by which its clock runs fast.
    fast: i64,
    /// No C node starts on its directory before this time: it would break a promise.
    downgrade_from: u64,
    /// A clean stop has begun.
    stops: bool,
    /// The time until which the process is paused.
    stalled: u64,
    disk_busy: bool,
    slow_disk: bool,
    /// What each sync adds to a write, until the test changes it.
    sync_time: u64,
    /// When the disk began its last piece of work.
    work_began: u64,
    defect: Option<liveness::Defect>,
    tick_at: u64,
    reads: BTreeMap<ReadIndexId, Read>,
    arrivals: followers::Arrivals,
    /// When it had left each term, as others can see it.
    left: BTreeMap<u64, u64>,
    term: u64,
}

#[derive(Default)]
struct Done {
    steps: u64,
    reads: u64,
    lease_reads: u64,
    /// Checks at which a follower could read by its lease.
    holder_reads: u64,
    /// Checks at which a witness confirmed a read.
    witnessed_reads: u64,
    /// The largest difference between the real and the reported age of a follower's data.
    follower_late: u64,
    writes: u64,
    installs: u64,
    leaderships: u64,
    changes: u64,
    fetched: u64,
    /// Leaders that were ahead of their disks at a kill, a failed write and a full disk.
    faults_ahead: [u64; 3],
}

struct Simulation {
    prng: Prng,
    now: u64,
    numbers: u64,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    places: Vec<SimulatedNode>,
    net: Net,
    checker: Referee,
    histories: machines::Histories,
    seeded_bugs: Option<SeededBug>,
    /// The highest index that a leader has acknowledged.
    acknowledged: u64,
    acknowledgements: Vec<followers::Acknowledgement>,
    /// For each witness, what was acknowledged at the last moment at which a reader could see it.
    witnesses: BTreeMap<Witness, u64>,
    calm: bool,
    /// The node whose messages are printed; 0 is none.
    traced: u64,
    /// Outside of faults: the last entry that went from one node to another.
    sent: Option<BTreeMap<(u64, u64), u64>>,
    scenario: scenario::Scenario,
    traffic: liveness::Traffic,
    done: Done,
}

impl Simulation {
    fn new(seed: u64, seeded_bugs: Option<SeededBug>, scenario: scenario::Scenario) -> Self {
        let mut prng = Prng::new(seed);
        let count = scenario.voters + if scenario.has_stand_bys { scenario.extra } else { 0 };
        let mut members = voters(&Vec::from_iter(1..=count));
        for server in members.servers.iter_mut().filter(|it| it.id.0 > scenario.voters) {
            server.role = crate::base::Role::StandBy;
        }
        let mut simulation = Self {
            now: 0,
            numbers: 0,
            events: BinaryHeap::new(),
            places: Vec::new(),
            net: Net::default(),
            checker: Referee::default(),
            histories: machines::Histories::default(),
            seeded_bugs,
            acknowledged: 1,
            acknowledgements: Vec::new(),
            witnesses: BTreeMap::new(),
            calm: false,
            traced: 0,
            sent: None,
            traffic: liveness::Traffic::default(),
            done: Done::default(),
            scenario,
            prng: Prng::new(prng.next_u64()),
        };
        let first = Stored::fresh(&members);
        simulation.checker.applied(&first.entries[0]).unwrap();
        for id in 1..=simulation.scenario.voters + simulation.scenario.extra {
            let member = id <= count;
            let disk = Disk::new(if member { first.clone() } else { Stored::default() });
            let kind = simulation.scenario.kind(&mut prng);
            simulation.places.push(SimulatedNode {
                kind,
                server: Server::Down(disk),
                life: 0,
                fast: prng.below(81) as i64 - 40,
                downgrade_from: 0,
                stops: false,
                stalled: 0,
                disk_busy: false,
                slow_disk: false,
                sync_time: 0,
                work_began: 0,
                defect: None,
                tick_at: u64::MAX,
                reads: BTreeMap::new(),
                arrivals: followers::Arrivals::default(),
                left: BTreeMap::new(),
                term: 0,
            });
            simulation.at(0, Event::Start { id });
        }
        simulation.at(MS, Event::Client);
        simulation.at(MS, Event::Fault);
        simulation
    }

    fn place(&mut self, id: u64) -> &mut SimulatedNode {
        &mut self.places[usize::try_from(id - 1).unwrap()]
    }

    fn count(&self) -> u64 {
        self.places.len() as u64
    }

    fn at(&mut self, when: u64, event: Event) {
        self.numbers += 1;
        self.events.push(Reverse((when, self.numbers, event)));
    }

    /// The node's clock at a moment of the simulation.
    fn clock(&self, id: u64, when: u64) -> Time {
        let fast = self.places[usize::try_from(id - 1).unwrap()].fast;
        Time(1_000_000_000 + when * (1000 + fast) as u64)
    }

    /// The moment of the simulation at which the node's clock shows `time`.
    fn moment(&self, id: u64, time: Time) -> u64 {
        let fast = self.places[usize::try_from(id - 1).unwrap()].fast;
        (time.0.saturating_sub(1_000_000_000)).div_ceil((1000 + fast) as u64)
    }

    /// Runs events until there were `steps`, or until a moment.
    fn run(&mut self, steps: u64, until: u64) -> Verdict {
        let end = self.done.steps + steps;
        while self.done.steps < end {
            let Some(Reverse((when, _, event))) = self.events.pop() else { return Ok(()) };
            if when > until {
                self.events.push(Reverse((when, 0, event)));
                self.now = until;
                return Ok(());
            }
            self.now = self.now.max(when);
            self.done.steps += 1;
            self.happen(event).map_err(|text| format!("{text}; at {} ms, {event:?}", self.now / MS))?;
        }
        Ok(())
    }

    fn leaders(&self) -> Vec<u64> {
        let leads = |place: &&SimulatedNode| match &place.server {
            Server::Ours(it) => it.consensus.is_leader(),
            Server::CNode(it) => it.leads(),
            Server::Down(_) => false,
        };
        (1..).zip(&self.places).filter(|it| leads(&it.1)).map(|it| it.0).collect()
    }

    /// Ends all faults and starts all nodes. Soon the cluster must work.
    fn heal(&mut self) -> Verdict {
        self.calm = true;
        self.net.cuts.clear();
        self.now += 1;
        for id in 1..=self.count() {
            self.place(id).stalled = 0;
            self.place(id).slow_disk = false;
            if matches!(self.place(id).server, Server::Down(_)) {
                self.at(self.now, Event::Start { id });
            }
        }
        self.scenario.client_every = 60 * MS;
        // Work that a slow disk has begun goes on for as long as it takes.
        let begun = self.scenario.slow_disk.saturating_sub(scenario::SLOW_DISK);
        self.run(u64::MAX / 2, self.now + (40_000 + begun) * MS)?;
        // No changes and transfers from here on.
        self.scenario.quiet = true;
        self.end_deadlocks_between_c_nodes();
        let began = self.now;
        self.run(u64::MAX / 2, began + 20_000 * MS)?;
        let leaders = self.leaders();
        must!(
            leaders.len() == 1,
            "one leader expected when all is well, found {leaders:?}{}",
            self.describe()
        );
        let before = self.checker.last();
        self.run(u64::MAX / 2, self.now + 5_000 * MS)?;
        must!(self.checker.last() > before, "nothing is committed although all is well{}", self.describe());
        self.sent = Some(BTreeMap::new());
        self.run(u64::MAX / 2, self.now + 5_000 * MS)?;
        self.scenario.over = true;
        self.run(u64::MAX / 2, self.now + 5_000 * MS)?;
        self.compare()
    }

    /// No message of our nodes can end these. A pair with one of ours gets no such help.
    fn end_deadlocks_between_c_nodes(&mut self) {
        for leader in 0..self.places.len() {
            for peer in 0..self.places.len() {
                if let Ok([leader, peer]) = self.places.get_disjoint_mut([leader, peer])
                    && let (Server::CNode(leader), Server::CNode(peer)) = (&mut leader.server, &peer.server)
                    && leader.probes_compacted_entry_of(peer)
                {
                    leader.forget_progress(peer.id);
                }
            }
        }
    }

    fn describe(&self) -> String {
        let mut text = String::new();
        for (id, place) in (1..).zip(&self.places) {
            let (term, leader, last, commit, servers) = match &place.server {
                Server::Ours(it) => (
                    it.consensus.term().0,
                    it.consensus.leader().map_or(0, |it| it.0),
                    it.consensus.last_index().0,
                    it.consensus.commit_index().0,
                    it.consensus.configuration().clone(),
                ),
                Server::CNode(it) => {
                    (it.term(), it.leader, it.last(), it.commit, it.in_force.configuration.clone())
                }
                Server::Down(_) => continue,
            };
            let roles: Vec<String> =
                servers.servers.iter().map(|it| format!("{}:{:?}", it.id, it.role)).collect();
            text += &format!(
                "\n  {id} {:?} term {term} leader {leader} last {last} commit {commit} jobs {} {roles:?}",
                place.kind,
                place.server.disk().jobs.len(),
            );
            text += &format!(" {:?}", place.server.disk().lineage);
            if let Server::Ours(it) = &place.server
                && it.consensus.is_leader()
                && let (Some(raw), Some(leadership)) =
                    (it.consensus.replica().raw(), it.consensus.leadership())
            {
                for (peer, progress) in raw.raft.prs().iter() {
                    text += &format!("\n    {peer} {progress:?} {}", leadership.describe(NodeId(*peer)));
                }
            }
            if let Server::CNode(it) = &place.server {
                text += &format!(
                    "\n  {id} N {:?} {:?}",
                    it.role,
                    it.disk.stored.snapshot.as_ref().map(|s| s.index)
                );
            }
        }
        text
    }

    fn compare(&self) -> Verdict {
        let (_, members) = self.checker.configuration_at(self.checker.last());
        for (id, place) in (1..).zip(&self.places) {
            let (machine, owed) = match &place.server {
                Server::Ours(it) => {
                    let owed = it.writes.len() + it.promotions.len() + it.transfers;
                    (it.machine, owed + place.reads.len())
                }
                Server::CNode(it) => (it.machine, 0),
                Server::Down(_) => return Err(format!("server {id} is still down")),
            };
            must!(owed == 0, "server {id} owes {owed} answers");
            let role = members.get(NodeId(id)).map(|it| it.role);
            if matches!(role, Some(crate::base::Role::Voter | crate::base::Role::StandBy)) {
                let last = self.checker.last();
                must!(
                    machine.index.0 == last,
                    "server {id} has applied {}, others {last}{}",
                    machine.index,
                    self.describe()
                );
            }
        }
        Ok(())
    }
}

impl Server {
    fn disk(&self) -> &Disk {
        match self {
            Self::Ours(it) => &it.disk,
            Self::CNode(it) => &it.disk,
            Self::Down(it) => it,
        }
    }

    fn machine(&self) -> Option<Machine> {
        match self {
            Self::Ours(it) => Some(it.machine),
            Self::CNode(it) => Some(it.machine),
            Self::Down(_) => None,
        }
    }
}
