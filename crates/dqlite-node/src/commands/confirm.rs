//! `confirm`: accepts a cluster that began empty beside an archive with data.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use dqlite_archive::succession;

use crate::archive::Location;
use crate::sources::archive::parse_timeline;
use crate::terminal::print;

#[derive(Args)]
#[group(skip)]
pub struct Options {
    /// The cluster to confirm, if several are unconfirmed; dqlite-node history lists them
    #[arg(long, value_name = "ID", value_parser = parse_timeline)]
    timeline: Option<u64>,
    /// The archive: a directory, or s3://BUCKET/PREFIX
    location: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let store = Location::parse(&options.location)?.patient_store()?;
    match succession::confirm(store.as_ref(), options.timeline)? {
        Some(id) => print(format_args!("cluster {id:016x} is confirmed; the older timelines are kept"))?,
        None => print("nothing to confirm")?,
    }
    Ok(ExitCode::SUCCESS)
}
