//! A start: gather the `facts`, let `decision` choose a step, perform it, and repeat until the node runs.

mod decision;
mod facts;
mod original;

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use dqlite::admin::SettingValues;
use dqlite_formats::protocol::report::item;

pub use self::decision::Choice;
use self::decision::{Question, Step, Way, choose, decide};
use self::facts::{Answers, Caller, Facts, Stage};
use super::archiver::ArchivePlan;
use super::identity::{self, ask_all, read_view};
use super::running::{self, NotStarted};
use super::{
    LOCAL_TIMEOUT, Options, Plan, Process, Start, archiver, cluster, embedded, extensions, founding, names,
    peers, restore_source,
};
use crate::connect::local;
use crate::directory::journal::Journal;
use crate::directory::{restoration, unused};
use crate::error::{Classify, ErrorKind};
use crate::messages::log;
use crate::refusal::Wait;
use crate::settings::addresses::NO_ADDRESS;

/// How long a node that has run alone waits for peers that are switched off, before and after it listens.
const PEERS_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long a restart waits for the servers of an unchanged `--join` list. It is short, so that a silent server does
/// not hold up healthy nodes.
const RESTART_TIMEOUT: Duration = Duration::from_millis(500);

/// The same timeout before a join or a move, which happen once.
const FIRST_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before a start is retried.
const RETRY: Duration = Duration::from_secs(1);

/// The result of an attempt that did not fail.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The node has run, and has stopped.
    Stopped,
    /// The unused node was deleted, so the next attempt finds an empty directory.
    GaveWay,
    NotYet,
}

/// One attempt to start, or to attach.
pub struct Attempt {
    facts: Facts,
    plan: Plan,
}

/// Returns when the node has stopped. An error means that it has not started.
pub fn run(options: &Options, host: &dyn Process) -> anyhow::Result<()> {
    let caller = if options.is_embedded {
        Caller::Embedded
    } else {
        Caller::Server { new_cluster: options.new_cluster }
    };
    let mut is_repeated = false;
    loop {
        let attempt = Attempt::new(options, caller).classify(ErrorKind::InvalidOption)?;
        match attempt.run(host, is_repeated)? {
            Outcome::Stopped => return Ok(()),
            Outcome::GaveWay => {}
            Outcome::NotYet => is_repeated = true,
        }
    }
}

impl Attempt {
    /// Prepares to attach. This writes nothing, so it is safe while another process runs the node.
    pub fn to_attach(options: &Options) -> anyhow::Result<Self> {
        Self::new(options, Caller::Attaching)
    }

    fn new(options: &Options, caller: Caller) -> anyhow::Result<Self> {
        let (facts, notes) = options.with_sources(|sources, directory| {
            if caller != Caller::Attaching {
                let restores = restore_source::option(&sources.given().options).is_some();
                finish_interrupted(directory, restores).classify(ErrorKind::Directory)?;
            }
            Facts::gather(caller, sources, directory)
        })?;
        let choice = choose(&facts)?;
        archiver::check_stays(&choice.settings, &facts.kept, &facts.directory.path)?;
        let mut plan = Plan::new(choice, &facts.directory.path, &facts.kept, caller.is_embedded(), notes)?;
        if let Some(archive) = plan.archive.as_mut().filter(|_| !plan.start.is_first()) {
            archive.recall_last_run(&facts.kept);
        }
        Ok(Self { facts, plan })
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the reason to wait, if the running node must not be used yet.
    pub fn attach(mut self) -> anyhow::Result<Option<Wait>> {
        Ok(if let Step::Wait(wait) = next_step(&mut self.facts, &self.plan)? { Some(wait) } else { None })
    }

    /// An attempt that `is_repeated` leaves out the preparations and warnings of the first.
    fn run(mut self, host: &dyn Process, is_repeated: bool) -> anyhow::Result<Outcome> {
        let mut values = self.plan.settings.options.apply().classify(ErrorKind::InvalidOption)?;
        if self.plan.is_embedded {
            // The program's own connections need it.
            values.set_number(&dqlite_formats::settings::LOCAL_ACCESS, 1);
        }
        if !is_repeated {
            restore_source::check(&self.plan).classify(ErrorKind::InvalidOption)?;
            // Write the marker early, so that even if this start fails, a script without options cannot found a
            // cluster.
            if decide(&self.facts)? == Step::ExpectData {
                self.expect_data()?;
            }
            if self.plan.archive.as_ref().is_some_and(ArchivePlan::may_lag) {
                host.expect_archive();
            }
            host.prepare(&self.plan.places())?;
            extensions::install(&self.plan.settings.options.paths(&dqlite_formats::settings::EXTENSION))
                .classify(ErrorKind::InvalidOption)?;
        }
        let mut listener = None;
        loop {
            match next_step(&mut self.facts, &self.plan)? {
                Step::ExpectData => self.expect_data()?,
                Step::ExpectPeers => self.expect_peers(),
                Step::GiveWay => {
                    debug_assert_eq!(
                        self.facts.answers.is_unused,
                        Some(true),
                        "only a node that is proven unused is deleted"
                    );
                    give_way(&self.plan.directory).classify(ErrorKind::Directory)?;
                    return Ok(Outcome::GaveWay);
                }
                Step::Listen { warnings } => {
                    listener = if self.plan.address == NO_ADDRESS { None } else { Some(self.plan.listen()?) };
                    if !is_repeated {
                        self.warn_at_start(warnings, listener.as_ref())?;
                    }
                    self.facts.stage = Stage::Listening;
                }
                Step::Enter { way, warnings } => {
                    log_all(&warnings);
                    return self.enter(way, &values, listener, host);
                }
                step @ (Step::Learn(_) | Step::Wait(_) | Step::Serve) => {
                    anyhow::bail!("expected a step of a start, found {step:?}")
                }
            }
        }
    }

    fn expect_data(&mut self) -> anyhow::Result<()> {
        self.facts.directory.expects_data = true;
        embedded::expect_data(&self.plan.directory).classify(ErrorKind::Directory)
    }

    fn expect_peers(&mut self) {
        self.facts.directory.expects_data = true;
        self.facts.directory.expected_peers.clone_from(&self.plan.settings.join);
        // A node with data must start on a full disk.
        let _ = embedded::expect_peers(&self.plan.directory, &self.plan.settings.join);
    }

    fn warn_at_start(&self, mut warnings: Vec<String>, listener: Option<&TcpListener>) -> anyhow::Result<()> {
        let plan = &self.plan;
        if plan.is_embedded && plan.start.is_first() {
            embedded::warn_root(&plan.directory).classify(ErrorKind::Directory)?;
        }
        warnings.append(&mut plan.notes.clone());
        log_all(&warnings);
        if let Some(listener) = listener {
            log_all(names::loopback_warning(&plan.bind, listener.local_addr()?).as_slice());
        }
        Ok(())
    }

    /// Brings the node into its cluster, and runs it. With peers, it tries for as long as that takes.
    fn enter(
        self,
        way: Way,
        values: &SettingValues,
        listener: Option<TcpListener>,
        host: &dyn Process,
    ) -> anyhow::Result<Outcome> {
        let Self { mut facts, mut plan } = self;
        debug_assert!(
            way == Way::Restart || facts.directory.content.identity().is_none(),
            "only an empty directory founds or joins a cluster"
        );
        Journal::close(&plan.directory).classify(ErrorKind::InvalidOption)?;
        match (way, &listener) {
            (Way::Restart, _) => {}
            (Way::Found, _) => plan.start = founding::found(&plan, values, host)?,
            (Way::FinishFounding, _) => plan.start = Start::NewCluster,
            (Way::AwaitPeers, Some(listener)) => plan.start = peers::wait(&plan, values, listener, host)?,
            (Way::Join | Way::AwaitPeers, _) => cluster::check_join(&plan, host)?,
        }
        // After an interrupted join the node may have a vote, so it has to run while it looks for the leader.
        let is_interrupted = plan.start == Start::Restart && facts.directory.stored_members == 0;
        let persists = !plan.settings.peers.is_empty() && (is_interrupted || plan.start == Start::Join);
        let mut confirm = |plan: &Plan| {
            facts.stage = Stage::Running;
            facts.directory.view = read_view(&plan.directory);
            facts.answers = Answers::default();
            next_step(&mut facts, plan).map(drop)
        };
        match running::run(plan, values, listener, host, &mut confirm) {
            Err(error) if persists && error.is::<NotStarted>() => {
                log::warn(format_args!("not joined yet, trying again: {}", error.root_cause()));
                host.pause(RETRY, &error.root_cause().to_string())?;
                Ok(Outcome::NotYet)
            }
            ended => ended.map(|()| Outcome::Stopped),
        }
    }
}

/// Completes the deletions that an earlier start had decided on.
fn finish_interrupted(directory: &Path, restores: bool) -> anyhow::Result<()> {
    unused::finish_discard(directory)?;
    if restores {
        restoration::discard_unfinished(directory)?;
    }
    Ok(())
}

/// Gathers the facts that `decide` asks for, until it returns a step other than `Learn`.
fn next_step(facts: &mut Facts, plan: &Plan) -> anyhow::Result<Step> {
    loop {
        match decide(facts)? {
            Step::Learn(question) => learn(facts, plan, question),
            step => return Ok(step),
        }
    }
}

fn learn(facts: &mut Facts, plan: &Plan, question: Question) {
    let own = facts.directory.view.as_ref();
    let answers = &mut facts.answers;
    match question {
        Question::IsUnused => {
            answers.is_unused =
                Some(own.is_some_and(|own| unused::is_unused(&plan.directory, own.view.id.0)));
        }
        Question::HasDatabases => {
            answers.has_databases = Some(has_databases(&plan.directory).unwrap_or(false))
        }
        Question::Peers => {
            answers.peers = Some(ask_all(&plan.cluster_to_join(), &plan.settings.join, PEERS_TIMEOUT))
        }
        Question::Originals(addresses) => {
            answers.originals = Some(ask_all(&plan.cluster_to_join(), &addresses, FIRST_TIMEOUT));
        }
        Question::Servers { is_known } => {
            let cluster = plan.cluster_to_join();
            // An empty node with one server has nothing to compare.
            let asked = if own.is_some() || cluster.servers().len() > 1 { cluster.servers() } else { &[] };
            let views = ask_all(&cluster, asked, if is_known { RESTART_TIMEOUT } else { FIRST_TIMEOUT });
            for other in &views {
                if own.is_some_and(|own| identity::is_duplicate(own, other)) {
                    identity::warn_of_duplicate(other);
                }
            }
            answers.servers = Some(views);
        }
    }
}

fn has_databases(directory: &Path) -> anyhow::Result<bool> {
    let report = local::cluster(directory)?.leader(LOCAL_TIMEOUT)?.node_report()?;
    Ok(report.get(item::DATABASES).is_some_and(|names| !names.is_empty()))
}

fn give_way(directory: &Path) -> anyhow::Result<()> {
    embedded::expect_data(directory)?;
    unused::discard(directory)?;
    log::info(format_args!(
        "the node in {} ran alone and has no tables, so it joins its peers",
        directory.display()
    ));
    Ok(())
}

fn log_all(warnings: &[String]) {
    for warning in warnings {
        log::warn(warning);
    }
}
