//! `check`: inspects the directory of a node that does not run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use crate::directory::journal::Journal;
use crate::directory::offline::{Subject, dropped_writes, has_run, inspect, no_node};
use crate::directory::{Content, restoration};
use crate::terminal::progress::Progress;
use crate::terminal::{print, print_lines};

#[derive(Args)]
pub struct Options {
    /// The directory with the node's data
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
}

/// Prints what a start would find. The exit status says whether something is damaged, or no start is possible.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    // The data directories of other programs do not record their node's ID.
    let content = Content::of(&options.directory).unwrap_or(Content::Nothing);
    let id = content.identity().map_or(0, |(id, _)| id);
    let directory = &options.directory;
    let (mut starts, mut found) = Progress::during("checking", |_| inspect(directory, id));
    if starts
        && id == 0
        && !has_run(directory)
        && !found.iter().any(|(kind, _)| matches!(kind, Subject::Member(_)))
    {
        starts = false;
        found = vec![(Subject::Error, no_node(directory, "check"))];
    }
    let renumbered = || Journal::read(directory)?.map_or(Ok(()), |journal| journal.check_finished(directory));
    if let Err(error) = restoration::check_finished(directory).and_then(|()| renumbered()) {
        starts = false;
        found.push((Subject::Error, format!("{error:#}")));
    }
    if let Some(remedy) = remedy_for_copy(directory)
        && !starts
    {
        found = vec![(
            Subject::Error,
            format!("this is no node's directory, but a copy of its writes: {remedy}"),
        )];
    }
    for (_, remedy) in dropped_writes(directory) {
        found.push((Subject::Loss, format!("a recovery may have dropped writes from the cluster: {remedy}")));
    }
    let repairs = found.iter().any(|(kind, _)| matches!(kind, Subject::Repair | Subject::Damage));
    let (status, result) = match (starts, repairs) {
        (true, false) => (0, "intact"),
        (true, true) => (1, "damaged"),
        (false, _) => (2, "failed"),
    };
    if options.json {
        print_lines(format_args!("{:#}", as_json(result, &found)))?;
    } else {
        for (kind, text) in &found {
            print(format_args!("{:8}  {text}", kind.name().to_string_lossy()))?;
        }
    }
    Ok(ExitCode::from(status))
}

/// What to do about `directory`, if it is a copy of dropped writes.
fn remedy_for_copy(directory: &Path) -> Option<String> {
    let directory = directory.canonicalize().ok()?;
    dropped_writes(directory.parent()?)
        .into_iter()
        .find(|(copy, _)| *copy == directory)
        .map(|(_, remedy)| remedy)
}

fn as_json(result: &str, found: &[(Subject, String)]) -> Value {
    let mut log = None;
    let mut cluster = None;
    let mut databases = Vec::new();
    let mut members = Vec::new();
    let mut findings = Vec::new();
    for (kind, text) in found {
        match kind {
            Subject::Log { term, index } => log = Some(json!({ "term": term.0, "index": index.0 })),
            Subject::Cluster(id) => cluster = Some(id.to_string()),
            Subject::Database { name, bytes } => databases.push(json!({ "name": name, "bytes": bytes })),
            Subject::Member(member) => {
                let address = String::from_utf8_lossy(&member.address);
                members.push(json!({ "id": member.id.0, "address": address, "role": member.role.name() }));
            }
            Subject::Recovery | Subject::Loss | Subject::Repair | Subject::Damage | Subject::Error => {
                findings.push(json!({ "kind": kind.name().to_string_lossy(), "text": text }));
            }
        }
    }
    json!({
        "result": result,
        "log": log,
        "cluster": cluster,
        "databases": databases,
        "members": members,
        "findings": findings,
    })
}
