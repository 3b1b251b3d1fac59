//! `check`: inspects the directory of a node that does not run.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use crate::directory::journal::Journal;
use crate::directory::offline::{Subject, has_run, inspect, no_node};
use crate::directory::{Content, restoration};
use crate::terminal::print;
use crate::terminal::progress::Progress;

#[derive(Args)]
pub struct Options {
    /// The directory with the node's data
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Prints what a start would find. The exit status says whether something is damaged, or no start is possible.
pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    // Directories of other programs do not say whose they are.
    let content = Content::of(&options.directory).unwrap_or(Content::Nothing);
    let id = content.identity().map_or(0, |(id, _)| id);
    let directory = &options.directory;
    let (mut starts, mut found) = Progress::during("checking", |_| inspect(directory, id));
    if starts
        && id == 0
        && !has_run(directory)
        && !found.iter().any(|(kind, _)| matches!(kind, Subject::Member(_)))
    {
        (starts, found) = (false, vec![(Subject::Error, no_node(directory, "check"))]);
    }
    let renumbered = || Journal::read(directory)?.map_or(Ok(()), |journal| journal.check_finished(directory));
    if let Err(error) = restoration::check_finished(directory).and_then(|()| renumbered()) {
        starts = false;
        found.push((Subject::Error, format!("{error:#}")));
    }
    for (kind, text) in &found {
        print(format_args!("{:8}  {text}", kind.name().to_string_lossy()))?;
    }
    let repairs = found.iter().any(|(kind, _)| matches!(kind, Subject::Repair | Subject::Damage));
    Ok(ExitCode::from(if starts { u8::from(repairs) } else { 2 }))
}
