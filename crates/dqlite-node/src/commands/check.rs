//! `check`: inspects the directory of a node that does not run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;

use crate::directory::journal::Journal;
use crate::directory::offline::{Subject, inspect};
use crate::directory::{Content, LOCK, names, restoration};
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
        (starts, found) = (false, vec![(Subject::Error, no_node(directory))]);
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

/// Whether a node has run here, even one that has no log yet.
fn has_run(directory: &Path) -> bool {
    [LOCK, "metadata1", "metadata2"].iter().any(|name| directory.join(name).exists())
}

/// The error for a directory without a node. It names a subdirectory with one, as in the container image.
fn no_node(directory: &Path) -> String {
    let below = names(directory).unwrap_or_default().into_iter().map(|name| directory.join(name));
    let hint =
        below.filter(|path| has_run(path)).min().map(|path| format!(": check {} instead", path.display()));
    format!("{} has no node{}", directory.display(), hint.unwrap_or_default())
}
