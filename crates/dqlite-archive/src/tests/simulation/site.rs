//! Several clusters around two locations, and what must hold for them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use dqlite_formats::cluster::Origin;
use dqlite_wire::follow::Position;
use fastrand::Rng;

use super::operator::{self, KEY_FILE};
use super::process::Process;
use super::world::{Key, Machine, Mount, Nodes, Shared, Volume};
use crate::archiver::context::Context;
use crate::replica::DatabaseFiles;
use crate::tests::model::{Model, State, restore_from, state_of};
use crate::{
    ArchiverOptions, Decrypt, Encrypt, Moment, Replay, RestoreOrigin, RunsIn, Store, Target, ownership,
};

pub const DAY: Duration = Duration::from_secs(86_400);
pub const KEEP_FOR: Duration = Duration::from_secs(3 * 86_400);
pub const EPOCH: Duration = Duration::from_secs(1_800_000_000);

/// Archivers 0 to 2 run in nodes, and share the first location. Archiver 3 is a command, and has the second.
pub const LOCATIONS: [&str; 2] = ["/near", "/far"];
pub const COMMAND: usize = 3;

/// Ticks of a second. The first cover the allowed lag and the watch for other clusters, the second a first read-back.
pub const NOTICE_TICKS: usize = 45;
const READ_BACK_TICKS: usize = 110;

/// Limit for a recovery, during which the operator acts on what `status` says.
const RECOVERY_TICKS: usize = 400;

pub struct Cluster {
    pub nodes: Shared<Nodes>,
    pub archivers: [Option<Process>; 4],
}

pub struct Site {
    pub random: Rng,
    pub clusters: Vec<Cluster>,
    pub volumes: [Shared<Volume>; 2],
    /// The current key, or 0 without encryption.
    pub key: u8,
    pub keep_for: Duration,
    pub now: Duration,
}

impl Site {
    pub fn new(seed: u64) -> Self {
        let random = Rng::with_seed(seed);
        let volumes = Default::default();
        let mut site =
            Self { random, clusters: Vec::new(), volumes, key: 0, keep_for: KEEP_FOR, now: Duration::ZERO };
        site.found(None);
        site
    }

    /// Starts a cluster with a new identity, whose clock may be wrong.
    pub fn found(&mut self, restored: Option<State>) {
        let epoch = EPOCH + DAY * self.random.u32(..3) - DAY;
        let origin = if restored.is_some() { Origin::Restored } else { Origin::Founded };
        let mut model =
            Model::new(self.random.u64(..), self.random.u64(..), (epoch + self.now).as_micros() as u64);
        model.commits[0].state = restored.unwrap_or_default();
        // An application creates its tables at once.
        let page = Arc::new(vec![1; 4096]);
        model.commits[0].state.insert(b"tables".to_vec(), vec![page; 2]);
        self.add(Nodes::new(model, origin, self.now, epoch));
    }

    /// What `--restore-if-empty` makes of the first location. `meanwhile` runs during its download.
    pub fn restored(&mut self, meanwhile: impl FnOnce(&mut Self)) -> anyhow::Result<Nodes> {
        let scratch = tempfile::tempdir()?;
        let archive = ownership::to_continue(
            &self.store(0),
            self.secret_key().as_ref(),
            Some(KEY_FILE),
            scratch.path(),
        )?
        .context("nothing to restore")?;
        let mut files = DatabaseFiles::open(&scratch.path().join("files"))?;
        let mut run = |mut replay: Replay| {
            while let Some(event) = replay.next_event(&files)? {
                files.apply(&event)?;
            }
            anyhow::Ok(replay)
        };
        let first = run(archive.replay(Target::Newest, None)?)?;
        meanwhile(self);
        let replay = archive.catch_up(&first)?.map_or(Ok(first), run)?;
        let cluster = self.random.u64(..);
        let position = replay.moment().unwrap().position;
        let mut model = Model::new(self.random.u64(..), cluster, (EPOCH + self.now).as_micros() as u64);
        model.commits[0].state = state_of(&files);
        let lineage =
            RestoreOrigin { cluster, source: replay.timeline(), position, location: LOCATIONS[0].to_owned() };
        Ok(Nodes { lineage: Some(lineage), ..Nodes::new(model, Origin::Restored, self.now, EPOCH) })
    }

    pub fn add(&mut self, nodes: Nodes) {
        self.clusters.push(Cluster { nodes: Shared::new(nodes), archivers: Default::default() });
        self.reboot(self.clusters.len() - 1);
    }

    pub fn reboot(&mut self, cluster: usize) {
        let remembered = self.clusters[cluster].nodes.get().remembered();
        self.clusters[cluster].nodes.get().expected = remembered;
        (0..=COMMAND).for_each(|number| self.start(cluster, number));
    }

    /// Starts an archiver, after killing any with this number.
    pub fn start(&mut self, cluster: usize, number: usize) {
        self.start_in(cluster, number, number / COMMAND);
    }

    pub fn start_in(&mut self, cluster: usize, number: usize, location: usize) {
        let options = ArchiverOptions {
            location: LOCATIONS[location].to_owned(),
            interval: Duration::from_secs(1),
            keep_for: self.keep_for,
            keys: (self.key > 0).then(|| Arc::new(Key(self.key)) as Arc<dyn Encrypt>),
            reads_back: true,
            allows_plaintext: false,
            secret_keys: None,
            identity: Some(KEY_FILE.to_owned()),
            lineage: self.clusters[cluster].nodes.get().lineage.clone(),
            journal: None,
            cache_directory: std::env::temp_dir(),
            cache_bytes: 16 << 12,
        };
        let nodes = self.clusters[cluster].nodes.share();
        let world =
            Box::new(Machine { nodes, number, started: self.now, name: format!("{cluster}.{number}") });
        let store = Arc::new(Mount(self.volumes[location].share(), number));
        let host = if number == COMMAND { RunsIn::Command } else { RunsIn::Node(number as u64) };
        let context =
            Context::new(store, world, options, (host, format!("node {number}")), self.random.u64(..));
        self.clusters[cluster].archivers[number] = Some(Process::new(context));
    }

    pub fn run(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.skip(Duration::from_secs(1));
            let mut order = Vec::from_iter(0..self.clusters.len() * 4);
            self.random.shuffle(&mut order);
            for at in order {
                let Cluster { nodes, archivers } = &mut self.clusters[at / 4];
                archivers[at % 4].iter_mut().for_each(|it| it.tick(nodes, &mut self.random));
            }
            for volume in self.volumes.iter().filter(|_| self.random.u8(..4) == 0) {
                let volume = &mut *volume.get();
                if let Some((name, bytes)) = volume.delayed.as_mut().and_then(Vec::pop) {
                    let store = volume.mount_point.as_ref().unwrap_or(&volume.store);
                    store.objects.lock().unwrap().entry(name).or_insert(bytes);
                }
            }
        }
    }

    /// Lets time pass in which nothing runs.
    pub fn skip(&mut self, time: Duration) {
        self.now += time;
        self.clusters.iter().for_each(|cluster| cluster.nodes.get().now = self.now);
    }

    /// Lets the longest time pass that an archiver may take to notice anything.
    pub fn wait_a_day(&mut self) {
        self.skip(DAY);
        self.run(READ_BACK_TICKS);
    }

    pub fn store(&self, location: usize) -> Arc<dyn Store> {
        self.volumes[location].get().store.clone()
    }

    pub fn secret_key(&self) -> Option<Arc<dyn Decrypt>> {
        Some(Arc::new(Key(self.key)))
    }

    pub fn restore(&self, location: usize) -> anyhow::Result<(Moment, State)> {
        restore_from(self.store(location), self.secret_key(), Target::Newest).map_err(|text| anyhow!(text))
    }

    /// What `status` says about a location, unless that is healthy.
    pub fn problem(&self, cluster: usize, location: usize) -> Option<String> {
        let mut all = self.clusters[cluster].nodes.get().report().archives().into_iter();
        let stuck = all.find(|it| it.location != LOCATIONS[1 - location] && it.seconds_left == 0)?;
        Some(stuck.reported.map(|(health, _)| health.problem).unwrap_or_default())
    }

    /// The positions at which an archive may have the cluster's newest state. A restored cluster archives nothing before
    /// its first change.
    pub fn archived_positions(&self, cluster: usize) -> Vec<Position> {
        let nodes = self.clusters[cluster].nodes.get();
        let source = nodes.lineage.as_ref().filter(|_| nodes.model.commits.len() == 1);
        source.map(|it| it.position).into_iter().chain([nodes.position()]).collect()
    }

    /// Fails unless a plain restore gives the cluster's newest state.
    pub fn check_restore(&self, cluster: usize, location: usize) -> anyhow::Result<()> {
        let (moment, state) = self.restore(location)?;
        let is_newest = self.archived_positions(cluster).contains(&moment.position);
        let nodes = self.clusters[cluster].nodes.get();
        let is_right = is_newest && state == nodes.model.last().state;
        ensure!(is_right, "a restore gives {}, not {}", moment.position, nodes.position());
        Ok(())
    }

    /// The first promise: healthy implies restorable. Before all checks were due, a restore `may_refuse`.
    pub fn check_health(&self, may_refuse: bool) -> anyhow::Result<()> {
        for (cluster, location) in (0..self.clusters.len()).flat_map(|it| [(it, 0), (it, 1)]) {
            if self.problem(cluster, location).is_none()
                && let Err(error) = self.check_restore(cluster, location)
            {
                let is_ambiguous = ownership::survey(&self.store(location))?.owner().is_err();
                ensure!(
                    may_refuse && is_ambiguous,
                    "cluster {cluster} is healthy in {location}, but {error}"
                );
            }
        }
        Ok(())
    }

    /// The second promise: the faults end, one cluster remains, and the printed remedies make it healthy.
    pub fn recover(&mut self) -> anyhow::Result<()> {
        let survivor = self.random.usize(..self.clusters.len());
        println!("cluster {survivor} remains");
        self.clusters = vec![self.clusters.swap_remove(survivor)];
        for volume in &self.volumes {
            let store = Arc::clone(&volume.get().store);
            *store.faults.lock().unwrap() = None;
            *volume.get() = Volume { store, ..Volume::default() };
        }
        for number in 0..=COMMAND {
            if self.clusters[0].archivers[number].is_none() {
                self.start(0, number);
            }
        }
        self.wait_a_day();
        for _ in 0..RECOVERY_TICKS / 10 {
            let problems = [0, 1].map(|location| self.problem(0, location));
            if problems == [None, None] {
                return self.check_health(false);
            }
            problems.iter().flatten().try_for_each(|problem| self.follow_remedy(problem))?;
            self.run(10);
        }
        bail!("the cluster stays degraded: {:?}", [0, 1].map(|location| self.problem(0, location)))
    }

    pub fn follow_remedy(&self, problem: &str) -> anyhow::Result<()> {
        if problem.contains("restore again before this cluster writes") {
            // The operator keeps this cluster all the same.
            self.clusters[0].nodes.get().commit();
        }
        let confirms = problem.lines().find(|line| line.contains("dqlite-node confirm"));
        confirms.map_or(Ok(()), |remedy| operator::confirm(self, remedy).map(drop))
    }
}
