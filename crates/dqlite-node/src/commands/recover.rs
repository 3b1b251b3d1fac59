//! Makes a node the only member of its cluster, and reports any data that the node is missing.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::{Args, ValueEnum};
use dqlite::admin::SettingValues;
use dqlite_formats::cluster::names::{BEFORE_RECOVER, NODE_STORE, SERVER_INFO};
use dqlite_formats::cluster::{Member, NodeId, Role};
use dqlite_formats::settings::ARCHIVE;

use crate::archive::Location;
use crate::directory::app_files;
use crate::directory::journal::Journal;
use crate::directory::offline::{self, Subject, inspect};
use crate::directory::{APP, Content, REMOVED, check_owner, keep_only_member, names, restoration};
use crate::settings::addresses::NO_ADDRESS;
use crate::settings::{Home, KEPT, LogEnd, Original, Settings};
use crate::terminal::print;
use crate::terminal::progress::Progress;

/// The value that clears a stored option.
const OFF: &str = "off";

/// The file in which a node remembers its cluster's archives.
const EXPECTED_ARCHIVES: &str = "archive-expected";

#[derive(Args)]
pub struct Options {
    /// The data directory of the surviving node
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The node's ID, if its program stores that outside the directory, as LXD and Incus do
    #[arg(long)]
    id: Option<u64>,
    /// What becomes of the node's archive; required if its stored options name one
    #[arg(long, value_name = "CHOICE")]
    archive: Option<ArchiveChoice>,
    /// Exit with 0 even if the node lacks data
    #[arg(long)]
    allow_loss: bool,
}

/// Only the operator knows whether the directory is a survivor, or a copy of a cluster that still runs.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ArchiveChoice {
    /// The node replaces its cluster, and restores return its data
    Keep,
    /// The node is a copy, such as for staging, and leaves the archive alone
    Off,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let directory = &options.directory;
    offline::check_no_unlocked_writer(directory)?;
    let has_any = |names: &[&str]| names.iter().any(|name| directory.join(name).exists());
    let (id, address) = if has_any(&[SERVER_INFO, APP[0], REMOVED]) {
        stored_identity(directory, options.id)?
    } else {
        identity_in_log(directory, options.id)?
    };
    let address = address.as_str();
    check_owner(directory)?;
    let settings = with_archive_choice(directory, options.archive)?;
    Journal::close(directory)?;
    let own = Member { id: NodeId(id), address: address.into(), role: Role::Voter };
    offline::node(own.id, address, directory, &SettingValues::default())?
        .recover(vec![own])
        .map_err(offline::reason)?;
    let lists_members = has_any(&[SERVER_INFO, NODE_STORE, APP[1]]);
    if lists_members {
        // Otherwise the next start would look for the old members, and might find some.
        keep_only_member(directory, id, address).with_context(|| {
        format!(
            "the log has {address} as the only member now, but the recovery has not finished: run it again"
        )
    })?;
    }

    store_archive_choice(directory, settings.as_ref(), options.archive).with_context(|| {
        format!("the log has {address} as the only member now, but --archive is not stored: run it again")
    })?;

    let mut lacks = lacks(directory, id);
    // Take the role from the log's membership before the recovery. `node-store` lags behind role changes, and the first
    // run of this command overwrites it.
    let before = app_files::read_members(&directory.join(BEFORE_RECOVER)).unwrap_or_default();
    let role = before.iter().find(|member| member.id == id).map(|own| own.stored().role);
    if let Some(role) = role.filter(|role| *role != Role::Voter) {
        lacks.push(format!("its role was {}, so it may have missed writes", role.name()));
    }
    if lacks.is_empty() {
        print(if lists_members && options.id.is_none() && address != NO_ADDRESS {
            format!(
                "{address} is the only member now. Start it and check its data, then let others join it with empty \
                 directories (--join {address})"
            )
        } else {
            format!("node {id} is the only member now. Start the program that runs it, and check its data")
        })?;
        return Ok(ExitCode::SUCCESS);
    }
    print(format_args!("{address} is the only member now, but it lacks data:"))?;
    lacks.iter().try_for_each(|text| print(format_args!("  {text}")))?;
    print(
        "Keep the other nodes' directories, and compare them with dqlite-node check. If one has more, recover that",
    )?;
    print("node instead and do not start this one. Else start it, and let others join it.")?;
    ensure!(
        options.allow_loss,
        "the recovered node lacks data: to accept that, run this again with --allow-loss"
    );
    Ok(ExitCode::SUCCESS)
}

/// The stored options after this choice, if they name an archive.
fn with_archive_choice(directory: &Path, choice: Option<ArchiveChoice>) -> anyhow::Result<Option<Settings>> {
    if !Settings::are_kept(directory) {
        return Ok(None);
    }
    let mut kept = Settings::read(&directory.join(KEPT), false)?;
    let location = kept.options.text(&ARCHIVE).filter(|it| *it != OFF).map(str::to_owned);
    let Some(location) = location else {
        let is_copy = kept.original.as_ref().is_some_and(|it| it.is_declared);
        ensure!(
            !(is_copy && matches!(choice, Some(ArchiveChoice::Keep))),
            "expected an archive to keep, found that an earlier recovery has turned it off. If this node replaces its \
             cluster after all, recover it without --archive, run dqlite-node confirm --moved {}, and start it with \
             --archive. Nothing was changed",
            directory.display()
        );
        return Ok(None);
    };
    match choice {
        Some(ArchiveChoice::Keep) => {
            // The choice says nothing about an original that has another archive.
            let unrelated = kept.original.clone().filter(|it| !has_archive(it, &location));
            kept.forget_other_machines();
            kept.original = unrelated.or(kept.original);
        }
        Some(ArchiveChoice::Off) => {
            // A start may name the archive again, as with the original's configuration file.
            kept.original = Some(declared_original(directory, &kept, &location)?);
            kept.options.set(&ARCHIVE, OFF);
        }
        None => bail!(
            "{} archives to {location}: expected --archive, found none. If this node replaces its cluster, give \
             --archive keep: restores then return its data. For a copy, such as for staging, give --archive off. Nothing \
             was changed",
            directory.display()
        ),
    }
    Ok(Some(kept))
}

/// The record that the directory is a copy, whose original keeps the archive at `location`.
fn declared_original(directory: &Path, kept: &Settings, location: &str) -> anyhow::Result<Original> {
    if let Some(known) = kept.original.clone().filter(|it| has_archive(it, location)) {
        return Ok(Original { is_declared: true, ..known });
    }
    let home = kept.home.clone().or_else(|| Home::of(directory));
    Ok(Original {
        home: home.with_context(|| format!("cannot read {}", directory.display()))?,
        archive: Some(location.to_owned()),
        address: kept.address.clone(),
        copied_at: LogEnd::of(directory),
        is_successor: false,
        is_declared: true,
    })
}

fn has_archive(original: &Original, location: &str) -> bool {
    original.archive.as_ref().is_some_and(|theirs| Location::is_same(theirs, location))
}

/// This comes after the recovery, which proves that no node runs in the directory.
fn store_archive_choice(
    directory: &Path,
    settings: Option<&Settings>,
    choice: Option<ArchiveChoice>,
) -> anyhow::Result<()> {
    if choice == Some(ArchiveChoice::Off) {
        // Otherwise the copy would stay degraded, because no archiver reports.
        match fs::remove_file(directory.join(EXPECTED_ARCHIVES)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    settings.map_or(Ok(()), |settings| settings.keep(directory))
}

/// The ID and the address that the directory's own files give its node.
fn stored_identity(directory: &Path, given: Option<u64>) -> anyhow::Result<(u64, String)> {
    let content = Content::of(directory)?;
    let place = directory.display();
    let Some((id, address)) = content.identity() else { bail!("{place} has no node") };
    if let Some(given) = given.filter(|given| *given != id) {
        let file = if matches!(content, Content::App { .. }) { APP[0] } else { SERVER_INFO };
        bail!("--id: expected {id}, as in {place}/{file}, found {given}");
    }
    Ok((id, address.to_owned()))
}

/// The ID and address of the `given` member in the log, or of the only member. A log does not record which node it
/// belongs to.
fn identity_in_log(directory: &Path, given: Option<u64>) -> anyhow::Result<(u64, String)> {
    restoration::check_finished(directory)?;
    let members = if names(directory)?.is_empty() { Vec::new() } else { offline::members(directory)? };
    ensure!(!members.is_empty(), offline::no_node(directory, "recover"));
    let own = members.iter().find(|member| given.map_or(members.len() == 1, |id| member.id == id));
    own.map(|own| (own.id, own.address.clone())).with_context(|| {
        let problem = match given {
            Some(id) => format!("has no member with the ID {id}"),
            None => "does not say which member it belongs to".to_owned(),
        };
        let choices: Vec<_> = members.iter().map(|it| format!("--id {} for {}", it.id, it.address)).collect();
        format!("{} {problem}: give {}", directory.display(), choices.join(", or "))
    })
}

/// What is missing or damaged in the recovered directory.
fn lacks(directory: &Path, id: u64) -> Vec<String> {
    let (starts, found) = Progress::during("checking", |_| inspect(directory, id));
    let is_empty = starts && !found.iter().any(|(kind, _)| matches!(kind, Subject::Database { .. }));
    let texts = found
        .into_iter()
        .filter(|(kind, _)| matches!(kind, Subject::Loss | Subject::Damage | Subject::Error));
    let mut texts: Vec<String> = texts.map(|(_, text)| text).collect();
    if is_empty {
        texts.push("it has no databases".to_owned());
    }
    texts
}
