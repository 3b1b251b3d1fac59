//! Tells all members how current the archive is: for their metrics, for `status`, and for archivers that stand by. A report
//! says by when the next is due, so an archiver that has died shows as well.

use std::collections::{BTreeMap, BTreeSet};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite_protocol::archived::{ArchiveHealth, Archived};
use dqlite_wire::{Cluster, Error};

use super::{Context, POLL};

/// The time between two reports, unless there is news.
const INTERVAL: Duration = Duration::from_secs(2);

/// Limit for the members that are told: more than any cluster has, fewer than an answer could name.
const MEMBERS_MAX: usize = 64;

/// What a member knows.
struct Answer {
    members: Vec<String>,
    applied_index: Option<u64>,
}

/// Reports until the archiver is stopped. Each member is told on a thread of its own, since any may be slow.
pub fn run(context: &Context) {
    let (status, mut members) = (&context.status, BTreeSet::new());
    let mut calls = BTreeMap::<String, JoinHandle<Result<Answer, Error>>>::new();
    let (mut told, mut told_at, mut applied_index) = (None, Instant::now(), None);
    while !status.is_stopped() {
        let (finished, running) =
            calls.into_iter().partition::<BTreeMap<_, _>, _>(|(_, call)| call.is_finished());
        let answers: Vec<Answer> = finished.into_values().filter_map(|call| call.join().ok()?.ok()).collect();
        calls = running;
        applied_index = answers.iter().map(|answer| answer.applied_index).fold(applied_index, Option::max);
        if !answers.is_empty() {
            members = answers.into_iter().flat_map(|answer| answer.members).collect();
        }
        if let Some((times, health)) = status.health() {
            let news =
                Some((health.seconds_left == 0, health.upload == 0, health.since_index, members.is_empty()));
            if news != told || told_at.elapsed() >= INTERVAL {
                applied_index.take().into_iter().for_each(|index| status.note_committed(index, told_at));
                (told, told_at) = (news, Instant::now());
                for address in context.cluster.servers().iter().chain(members.iter().take(MEMBERS_MAX)) {
                    if !calls.contains_key(address) {
                        let (cluster, to, health) =
                            (context.cluster.clone(), address.clone(), health.clone());
                        let call =
                            thread::Builder::new().spawn(move || tell(&cluster, &to, times, Some(&health)));
                        calls.extend(call.ok().map(|call| (address.clone(), call)));
                    }
                }
            }
        }
        status.pause(POLL);
    }
}

/// Tells all members that no archive is expected any more. Returns the errors of those that could not be told.
#[must_use]
pub fn forget_archive(cluster: &Cluster) -> Vec<Error> {
    let (mut waiting, mut told, mut errors) = (cluster.servers().to_vec(), BTreeSet::new(), Vec::new());
    while let Some(address) = waiting.pop() {
        if told.len() < MEMBERS_MAX && told.insert(address.clone()) {
            match tell(cluster, &address, Archived::default(), None) {
                Ok(answer) => waiting.extend(answer.members),
                Err(error) => errors.push(error),
            }
        }
    }
    errors
}

fn tell(
    cluster: &Cluster,
    address: &str,
    times: Archived,
    health: Option<&ArchiveHealth>,
) -> Result<Answer, Error> {
    let mut connection = cluster.connect(address)?;
    let members = connection.servers()?.into_iter().map(|server| server.address).collect();
    match connection.tell_archived(times, health) {
        // Releases before 4 know no archives.
        Ok(()) | Err(Error::Refused { code: dqlite_protocol::code::PARSE, .. }) => {}
        Err(error) => return Err(error),
    }
    let applied = connection.report_if_offered()?.into_iter().find(|(name, _)| name == "applied_index");
    Ok(Answer { members, applied_index: applied.and_then(|(_, index)| index.parse().ok()) })
}
