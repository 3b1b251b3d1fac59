//! A first start with `--peers`: the same options on every node, and one cluster.
//!
//! An empty node asks all peers in rounds. `decision` evaluates their answers, and explains why that never creates two
//! clusters. Meanwhile `responder` answers the rounds of the others, and the probes of a container. Once the node runs,
//! `watch` looks for peers of another cluster.

pub(super) mod decision;
mod responder;
mod watch;

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use dqlite::admin::SettingValues;
use dqlite::admin::config::answer_timeout;
use dqlite_formats::settings::{METRICS, NETWORK_LATENCY_MS};
use dqlite_os::threads::Builder;
use dqlite_wire::{Cluster, Connection, Connector, Error, code};

use super::founding::{Founding, NOT_RESTORED};
use super::replacement::{self, Leader, Replacement};
use super::{Plan, Process, Start};
use crate::messages::log;
use crate::refusal::{Refusal, Wait};
use crate::settings::addresses::canonical;
use crate::settings::tls;
use decision::{Answer, Candidate, Step, Survey};
use responder::Responder;
pub use watch::PeerWatch;

/// How long a peer may take to answer, unless `--network-latency` allows more.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The minimum and maximum pause between rounds. Within these bounds it is the elapsed time divided by `PAUSE_DIVISOR`.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
const PAUSE_DIVISOR: u32 = 32;

/// How often an unchanged reason to wait is logged again.
const REMINDER: Duration = Duration::from_secs(60);

/// Returns once this node may found or join the cluster. It has stopped answering as an empty node by then.
pub fn wait(
    plan: &Plan,
    values: &SettingValues,
    listener: &TcpListener,
    host: &dyn Process,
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
    let latency = Duration::from_millis(plan.settings.options.number(&NETWORK_LATENCY_MS));
    let timeout = ANSWER_TIMEOUT.max(answer_timeout(latency));
    let begun = Instant::now();
    let mut logged = (String::new(), Instant::now());
    let mut founding = Founding::new(plan);
    let mut replacement = Replacement::new(&plan.address, Duration::ZERO);
    loop {
        let answers = ask_all(&connector, &survey.own().peers, timeout);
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
            Step::AskLeader(nodes) => {
                // Refuse first, since the next step may remove the member that this log belongs to.
                refuse_stray_log(plan)?;
                match follow_leader(&mut replacement, &connector, &nodes, begun, timeout) {
                    Ok(None) => return Ok(Start::Join),
                    Ok(Some(reason)) => reason,
                    Err(error) => Wait::NoLeader(error.to_string()),
                }
            }
            Step::Wait(reason) => reason,
        };
        if matches!(reason, Wait::AddressInUse(_)) {
            replacement.reset_silence();
        }
        let reason = reason.to_string();
        if reason != logged.0 || logged.1.elapsed() >= REMINDER {
            log::info(format_args!("waiting: {reason}"));
            logged = (reason, Instant::now());
        }
        host.pause((begun.elapsed() / PAUSE_DIVISOR).clamp(PAUSES.0, PAUSES.1), &logged.0)?;
    }
}

/// The answers of all peers, in their order. They are asked concurrently: a silent one must not delay the others.
fn ask_all(connector: &Arc<dyn Connector>, peers: &[String], timeout: Duration) -> Vec<Answer> {
    thread::scope(|scope| {
        let begin = |peer| Builder::default().spawn_scoped(scope, move || ask(connector, peer, timeout));
        let asked: Vec<_> = peers.iter().map(String::as_str).map(begin).collect();
        let answers = asked.into_iter().map(|thread| thread.ok()?.join().ok());
        answers
            .map(|answer| answer.unwrap_or_else(|| Answer::Unusable("no thread to ask a peer".to_owned())))
            .collect()
    })
}

/// Begins with a request that every release answers. Only an empty node refuses it.
fn ask(connector: &Arc<dyn Connector>, peer: &str, timeout: Duration) -> Answer {
    let asked = Connection::connect(connector, peer, Instant::now() + timeout).and_then(|mut connection| {
        match connection.leader() {
            Ok(leader) => Ok(Answer::Node { leads: leader.is_some_and(|(_, it)| canonical(&it) == peer) }),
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
    replacement: &mut Replacement,
    connector: &Arc<dyn Connector>,
    nodes: &[String],
    begun: Instant,
    timeout: Duration,
) -> Result<Option<Wait>, Error> {
    // A stray peer must not keep the node out. `PeerWatch` reports it.
    let mut connection = Cluster::new(Arc::clone(connector), nodes).find_leader(timeout)?.connection;
    match replacement.handle_leader(&Leader::ask(&mut connection)?, begun.elapsed()) {
        Ok(Some(lost)) => {
            connection.remove(lost)?;
            log::warn(format_args!("this node replaces node {lost}, which had its address"));
            Ok(None)
        }
        Ok(None) => Ok(None),
        Err(reason) => Ok(Some(reason)),
    }
}

/// A directory whose `server-info` was deleted counts as empty. The entries of its log could be mistaken for the
/// cluster's.
fn refuse_stray_log(plan: &Plan) -> anyhow::Result<()> {
    let names = fs::read_dir(&plan.directory).into_iter().flatten().flatten().map(|it| it.file_name());
    for name in names.filter_map(|name| name.into_string().ok()) {
        if name.starts_with("0000") || name.starts_with("snapshot-") {
            bail!(Refusal::StrayLog { directory: plan.directory.display().to_string(), file: name });
        }
    }
    replacement::refuse_unusable_log(plan)
}
