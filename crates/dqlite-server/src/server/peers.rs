//! A first start with `--peers`: the same options on every node, and one cluster.
//!
//! An empty node asks all peers in rounds. `decision` says what follows from their answers, and why that never gives two
//! clusters. Meanwhile `responder` answers the rounds of the others, and the probes of a container. Once the node runs,
//! `watch` looks for peers of another cluster.

mod decision;
mod responder;
mod watch;

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use dqlite::admin::SettingValues;
use dqlite_cluster::Origin;
use dqlite_cluster::names::{NODE_STORE, SERVER_INFO};
use dqlite_protocol::report::item;
use dqlite_settings::METRICS;
use dqlite_wire::{Cluster, Connection, Connector, Error, code};

use super::founding::{Founding, NOT_RESTORED};
use super::{Host, Options, Plan, Start, listen, running};
use crate::messages::log;
use crate::server::identity;
use crate::settings::addresses::{self, canonical};
use crate::settings::tls;
use crate::{directory, files};
use decision::{Answer, Candidate, Leader, Step, Survey};
use responder::Responder;
pub use watch::PeerWatch;

/// How long a peer may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Time between two rounds: the least, and the longest. In between it is a part of the time that has passed.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
const PAUSE_PART: u32 = 32;

/// How often an unchanged reason to wait is logged again.
const REMINDER: Duration = Duration::from_secs(60);

/// The file with the first entry of a new cluster.
const FIRST_SEGMENT: &str = "0000000000000001-0000000000000001";

/// Refuses a list with which a second cluster could be founded: only a list of all nodes shows that none has data.
pub fn check(options: &Options, peers: &[String], address: &str) -> anyhow::Result<()> {
    ensure!(
        !options.new_cluster,
        "--new-cluster or --peers expected, found both: the peers found the cluster themselves"
    );
    ensure!(
        peers.iter().any(|peer| canonical(peer) == canonical(address)),
        "--peers: the addresses of all nodes expected, with this one's, {address}; found {}",
        peers.join(",")
    );
    addresses::check("--peers", peers)
}

/// Refuses an empty directory inside that of a node which was meant to run in its place. The image keeps its node in a
/// subdirectory of the volume, and a restore into the volume itself must not end in an empty cluster.
pub fn refuse_node_above(directory: &Path, address: &str) -> anyhow::Result<()> {
    let absolute = std::path::absolute(directory)?;
    let above = files::parent(&absolute);
    let Ok(content) = directory::Content::of(above) else { return Ok(()) };
    let Some((_, known)) = content.identity() else { return Ok(()) };
    let identity = identity::read_view(above).and_then(|it| it.view.identity);
    // Its first start replaces the files of the `app` package.
    let is_unused_restore = matches!(content, directory::Content::App { .. })
        && identity.is_some_and(|it| it.origin == Origin::Restored);
    let (above, directory) = (above.display(), directory.display());
    ensure!(
        canonical(known) != canonical(address) && !is_unused_restore,
        "{directory} is empty, but {above} has the node {known}: move its files into {directory}, or start with --data \
         {above}"
    );
    Ok(())
}

/// Runs the node. If it is no member yet, it tries for as long as that takes.
pub fn run(
    options: &Options,
    mut plan: Plan,
    values: &SettingValues,
    mut listener: TcpListener,
    host: &dyn Host,
) -> anyhow::Result<()> {
    loop {
        if matches!(plan.start, Start::Join) {
            plan.start = if is_half_founded(&plan) {
                Start::NewCluster
            } else {
                wait(&plan, values, &listener, host)?
            };
        }
        // After an interrupted join the node may have a vote, so it has to run while it looks for the leader.
        let is_interrupted =
            matches!(plan.start, Start::Again) && directory::known_addresses(&plan.directory).is_empty();
        let joins = is_interrupted || matches!(plan.start, Start::Join);
        match running::run(plan, values, Some(listener), host) {
            Err(error) if joins && error.is::<running::NotStarted>() => {
                log::warn(format_args!("not joined yet, trying again: {}", error.root_cause()));
                host.pause(PAUSES.1, &error.root_cause().to_string())?;
            }
            ended => return ended,
        }
        plan = Plan::new(options)?;
        listener = listen(&plan)?;
    }
}

/// Whether this node was killed after it had begun the log of a new cluster, and before it wrote down who it is. Others
/// may have seen it lead, and wait for it. A node that joins has no log until then.
fn is_half_founded(plan: &Plan) -> bool {
    let size = |name| fs::metadata(plan.directory.join(name)).ok().map(|found| found.len());
    let is_first = plan.settings.peers.iter().all(|peer| canonical(peer) >= canonical(&plan.address));
    is_first && size(FIRST_SEGMENT).is_some() && [size(SERVER_INFO), size(NODE_STORE)] == [Some(0); 2]
}

/// Returns once this node may found or join the cluster. It has stopped answering as an empty node by then.
fn wait(
    plan: &Plan,
    values: &SettingValues,
    listener: &TcpListener,
    host: &dyn Host,
) -> anyhow::Result<Start> {
    let token = format!("{:016x}", RandomState::new().hash_one(std::process::id()));
    let mut survey = Survey::new(&plan.address, &plan.settings.peers, token);
    let metrics = values.text(&METRICS).map(str::to_owned).or_else(|| std::env::var(METRICS.variable).ok());
    let responder = Responder::start(
        listener,
        &metrics.unwrap_or_default(),
        plan.identity.clone(),
        survey.own().clone(),
    )?;
    let connector = tls::connector(plan.identity.clone());
    let (begun, mut told) = (Instant::now(), (String::new(), Instant::now()));
    let mut founding = Founding::new(plan);
    loop {
        let answers = ask_all(&connector, &survey.own().peers);
        let step = survey.handle_answers(&answers);
        responder.publish(survey.own().clone());
        let reason = match step {
            // A peer may get its data back during a restore, so another round follows.
            Step::Found if !founding.is_ready() => {
                host.pause(founding.prepare(plan, values).min(PAUSES.1), NOT_RESTORED)?;
                continue;
            }
            Step::Found => {
                log::info("all peers are empty: this node founds the cluster");
                drop(responder);
                return founding.finish(plan);
            }
            Step::AskLeader(nodes) => match follow_leader(&mut survey, &connector, &nodes, begun) {
                Ok(None) => return refuse_stray_log(plan).map(|()| Start::Join),
                Ok(Some(reason)) => reason,
                Err(error) => {
                    format!("a peer has a cluster, which needs a majority to let this node in: {error}")
                }
            },
            Step::Wait(reason) => reason,
        };
        if reason != told.0 || told.1.elapsed() >= REMINDER {
            log::info(format_args!("waiting: {reason}"));
            told = (reason, Instant::now());
        }
        host.pause((begun.elapsed() / PAUSE_PART).clamp(PAUSES.0, PAUSES.1), &told.0)?;
    }
}

/// The answers of all peers, in their order. They are asked at once: a silent one must not delay the others.
fn ask_all(connector: &Arc<dyn Connector>, peers: &[String]) -> Vec<Answer> {
    thread::scope(|scope| {
        let begin = |peer| thread::Builder::new().spawn_scoped(scope, move || ask(connector, peer));
        let asked: Vec<_> = peers.iter().map(String::as_str).map(begin).collect();
        let answers = asked.into_iter().map(|thread| thread.ok()?.join().ok());
        answers
            .map(|answer| answer.unwrap_or_else(|| Answer::Unusable("no thread to ask a peer".to_owned())))
            .collect()
    })
}

/// Begins with a request that every release answers. Only an empty node refuses it.
fn ask(connector: &Arc<dyn Connector>, peer: &str) -> Answer {
    let asked =
        Connection::connect(connector, peer, Instant::now() + ANSWER_TIMEOUT).and_then(|mut connection| {
            match connection.leader() {
                Ok(leader) => {
                    Ok(Answer::Node { leads: leader.is_some_and(|(_, it)| canonical(&it) == peer) })
                }
                Err(Error::Refused { code: code::NOT_LEADER, text }) => {
                    Ok(Candidate::from_report(&connection.report()?)
                        .map_or(Answer::Unusable(text), Answer::Empty))
                }
                Err(error) => Err(error),
            }
        });
    asked.unwrap_or_else(|error| match error {
        Error::Io { .. } if !error.is_refusal_for_good() => Answer::Silent(error.to_string()),
        _ => Answer::Unusable(error.to_string()),
    })
}

/// Frees this node's address in the cluster of these nodes. Returns the reason to wait; `None` once it is free.
fn follow_leader(
    survey: &mut Survey,
    connector: &Arc<dyn Connector>,
    nodes: &[String],
    begun: Instant,
) -> Result<Option<String>, Error> {
    // A stray peer must not keep the node out. `PeerWatch` reports it.
    let mut connection = Cluster::new(Arc::clone(connector), nodes).find_leader(ANSWER_TIMEOUT)?.connection;
    let members = connection.servers()?;
    let report = connection.node_report()?;
    let leader = Leader {
        address: connection.member_address().to_owned(),
        term: report.get(item::TERM),
        in_contact: report.get(item::IN_CONTACT),
        members,
    };
    match survey.handle_leader(&leader, begun.elapsed()) {
        Ok(Some(lost)) => {
            connection.remove(lost)?;
            log::warn(format_args!("this node replaces node {lost}, which had its address"));
            Ok(None)
        }
        Ok(None) => Ok(None),
        Err(reason) => Ok(Some(reason)),
    }
}

/// A directory whose `server-info` was deleted counts as empty. The entries of its log could pass for the cluster's.
fn refuse_stray_log(plan: &Plan) -> anyhow::Result<()> {
    let names = fs::read_dir(&plan.directory).into_iter().flatten().flatten().map(|it| it.file_name());
    for name in names.filter_map(|name| name.into_string().ok()) {
        if name.starts_with("0000") || name.starts_with("snapshot-") {
            bail!(
                "{} has a log ({name}) but no node: empty it to join the cluster",
                plan.directory.display()
            );
        }
    }
    Ok(())
}
