//! Lists what an archive can restore, and verifies it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use dqlite_archive::replica::DatabaseFiles;
use dqlite_archive::{Archive, Moment, Timeline, time};
use indicatif::HumanBytes;
use serde_json::{Value, json};

use crate::sources::archive::Access;
use crate::terminal::cancel::until_signal;
use crate::terminal::progress::Progress;
use crate::terminal::{print, print_lines};

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// Read and replay everything; TMPDIR needs disk space for the databases
    #[arg(long)]
    verify: bool,
    /// Print a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
    /// The archive: a directory, or s3://BUCKET/PREFIX
    location: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let archive = options.access.open(&options.location)?;
    let print = if options.json { print_json } else { print_text };
    let damage = print(archive, options.verify)?;
    Ok(ExitCode::from(u8::from(!damage.is_empty())))
}

/// Prints the history, and returns any damage. The timelines are listed first, since verification takes long.
fn print_text(archive: Archive, verifies: bool) -> anyhow::Result<Vec<String>> {
    let ownership = archive.ownership();
    match ownership.owner() {
        Ok(Some(id)) if archive.timelines().len() > 1 => {
            print(format_args!("owner: {id:016x} (claim {})", ownership.claim_number()))?;
        }
        Ok(_) => {}
        Err(ambiguity) => print(format_args!("owner: unclear, since {ambiguity}"))?,
    }
    archive.timelines().iter().try_for_each(list)?;
    let damage = find_damage(archive, verifies)?;
    damage.iter().try_for_each(|text| print(format_args!("damage: {text}")))?;
    if verifies && damage.is_empty() {
        print("verified: all of it can be restored")?;
    }
    Ok(damage)
}

/// Prints the history as JSON, and returns any damage.
fn print_json(archive: Archive, verifies: bool) -> anyhow::Result<Vec<String>> {
    let timelines: Value = archive.timelines().iter().map(timeline_json).collect();
    let owner = archive.ownership().owner();
    let damage = find_damage(archive, verifies)?;
    let all = json!({
        "timelines": timelines,
        "owner_unclear": owner.as_ref().err().map(ToString::to_string),
        "owner": owner.ok().flatten().map(|id| format!("{id:016x}")),
        "damage": damage,
        "verified": verifies && damage.is_empty(),
    });
    print_lines(format_args!("{all:#}"))?;
    Ok(damage)
}

fn timeline_json(timeline: &Timeline) -> Value {
    let moment = |it: Moment| json!({ "time": time::show(it.time_us), "position": it.position.to_string() });
    let spans =
        timeline.spans().iter().map(|it| json!({ "from": moment(it.start()), "to": moment(it.end()) }));
    json!({ "id": format!("{:016x}", timeline.id()), "bytes": timeline.bytes(), "spans": spans.collect::<Value>() })
}

fn find_damage(archive: Archive, verifies: bool) -> anyhow::Result<Vec<String>> {
    let ownership = archive.ownership().clone();
    let mut damage = if verifies {
        verify(archive)?
    } else {
        let mut found = BTreeSet::new();
        for timeline in archive.timelines() {
            found.extend(timeline.damage().iter().chain(&timeline.holes()?).map(ToString::to_string));
        }
        Vec::from_iter(found)
    };
    damage.extend(ownership.damage().map(ToString::to_string));
    Ok(damage)
}

fn list(timeline: &Timeline) -> std::io::Result<()> {
    print(format_args!("timeline {:016x}, {}", timeline.id(), HumanBytes(timeline.bytes())))?;
    for (number, span) in timeline.spans().iter().enumerate() {
        if number > 0 {
            print("  gap")?;
        }
        print(format_args!("  from {}", span.start()))?;
        print(format_args!("  to   {}", span.end()))?;
    }
    Ok(())
}

fn verify(archive: Archive) -> anyhow::Result<Vec<String>> {
    let scratch = tempfile::Builder::new().prefix("dqlite-verify.").tempdir()?;
    let directory = scratch.path().join("databases");
    Progress::during("verifying", |progress| {
        progress.expect(archive.timelines().iter().map(Timeline::bytes).fold(0, u64::saturating_add));
        let progress = progress.clone();
        let mut shown = 0;
        until_signal(move || {
            archive.verify(&mut DatabaseFiles::open(&directory)?, |done| {
                if done > shown {
                    progress.add(done - std::mem::replace(&mut shown, done));
                }
            })
        })
    })
}
