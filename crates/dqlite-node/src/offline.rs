//! Looks after the directory of a node that does not run.

mod renumber;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;
use clap::Args;

use crate::library::offline::{OfflineNode, inspect};
use crate::progress::Progress;
use crate::serve::directory::{Content, check_owner, keep_only_member};
use crate::stdio::print;
pub use renumber::{Renumber, moved, renumber};

#[derive(Args)]
pub struct Check {
    /// The directory with the node's data
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

#[derive(Args)]
pub struct Recover {
    /// The data directory of the surviving node
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Prints what a start would find. The exit status says whether something is damaged, or no start is possible.
pub fn check(options: &Check) -> anyhow::Result<ExitCode> {
    // Directories of other programs do not say whose they are.
    let content = Content::of(&options.directory).unwrap_or(Content::Nothing);
    let id = content.identity().map_or(0, |(id, _)| id);
    let (starts, found) = Progress::during("checking", |_| inspect(&options.directory, id))?;
    for (kind, text) in &found {
        print(format_args!("{kind:8}  {text}"))?;
    }
    let repairs = found.iter().any(|(kind, _)| kind == "repair" || kind == "damage");
    Ok(ExitCode::from(if starts { u8::from(repairs) } else { 2 }))
}

/// Makes a node the only member of its cluster.
pub fn recover(options: &Recover) -> anyhow::Result<ExitCode> {
    let directory = &options.directory;
    let content = Content::of(directory)?;
    let Some((id, address)) = content.identity() else { bail!("{} has no node", directory.display()) };
    check_owner(directory)?;
    OfflineNode::new(id, address, directory)?.recover_alone()?;
    // Else the next start would look for the old members, and might find some.
    keep_only_member(directory, id, address)?;
    print(format_args!(
        "{address} is the only member now. Start it, then let others join it with empty directories (--join {address})"
    ))?;
    Ok(ExitCode::SUCCESS)
}
