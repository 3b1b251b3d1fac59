//! `confirm`: makes a cluster the owner of an archive, or lets a moved directory continue its archive.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use dqlite_archive::ownership::{self, Commands};

use crate::archive::Location;
use crate::directory::check_owner;
use crate::settings::{KEPT, Settings};
use crate::sources::archive::parse_timeline;
use crate::terminal::{print, warn};

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// The cluster to confirm, as dqlite-node status names it [default: the one that began empty]
    #[arg(long, value_name = "ID", value_parser = parse_timeline)]
    timeline: Option<u64>,
    /// The file with the secret key of an encrypted archive; it is only named in the printed exports
    #[arg(long, value_name = "FILE")]
    identity: Option<String>,
    /// Instead, confirm that this data directory has replaced its original, after a move to another machine or
    /// `recover --archive off`. Its next start may continue the archive
    #[arg(long, value_name = "DIR", conflicts_with_all = ["timeline", "identity", "location"])]
    moved: Option<PathBuf>,
    /// The archive: a directory, or s3://BUCKET/PREFIX
    #[arg(required_unless_present = "moved")]
    location: Option<PathBuf>,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    match (&options.moved, &options.location) {
        (Some(directory), _) => confirm_move(directory),
        (None, Some(location)) => confirm_cluster(options, location),
        (None, None) => bail!("expected a location, or --moved DIR"),
    }
}

fn confirm_move(directory: &Path) -> anyhow::Result<ExitCode> {
    let place = directory.display();
    ensure!(Settings::are_kept(directory), "{place}: expected a node's directory, found no stored options");
    check_owner(directory)?;
    let mut kept = Settings::read(&directory.join(KEPT), false)?;
    kept.forget_other_machines();
    kept.keep(directory)?;
    print(format_args!("the move of {place} is confirmed: start its node, or restart it"))?;
    Ok(ExitCode::SUCCESS)
}

fn confirm_cluster(options: &Options, location: &Path) -> anyhow::Result<ExitCode> {
    let store = Location::parse(location)?.patient_store()?;
    let commands = Commands { location: &store.describe(""), identity: options.identity.as_deref() };
    let announce = |export| {
        let command = commands.export(export);
        warn(format_args!("to save commits that restores will leave out, run {command} for each database"));
    };
    match ownership::confirm(&store, options.timeline, announce)? {
        Some(id) => print(format_args!("cluster {id:016x} is confirmed; the older timelines are kept"))?,
        None => {
            print("nothing to confirm")?;
            let found = ownership::survey(&store)?;
            if found.claim_number() > 1 || !found.passed_over().is_empty() {
                warn(
                    "to give the archive to another cluster, add the --timeline that dqlite-node status names",
                );
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
