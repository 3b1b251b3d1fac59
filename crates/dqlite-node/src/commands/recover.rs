//! Makes a node the only member of its cluster, and says what it lacks.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use dqlite::admin::SettingValues;
use dqlite_cluster::names::BEFORE_RECOVER;
use dqlite_cluster::{Member, NodeId, Role};

use crate::directory::app_files;
use crate::directory::journal::Journal;
use crate::directory::offline::{self, Subject, inspect};
use crate::directory::{Content, check_owner, keep_only_member};
use crate::terminal::print;
use crate::terminal::progress::Progress;

#[derive(Args)]
pub struct Options {
    /// The data directory of the surviving node
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let directory = &options.directory;
    let content = Content::of(directory)?;
    let Some((id, address)) = content.identity() else { bail!("{} has no node", directory.display()) };
    check_owner(directory)?;
    Journal::close(directory)?;
    let own = Member { id: NodeId(id), address: address.into(), role: Role::Voter };
    offline::node(own.id, address, directory, &SettingValues::default())?
        .recover(vec![own])
        .map_err(offline::reason)?;
    // Else the next start would look for the old members, and might find some.
    keep_only_member(directory, id, address).with_context(|| {
        format!(
            "the log has {address} as the only member now, but the recovery has not finished: run it again"
        )
    })?;

    let mut lacks = lacks(directory, id);
    // The log's members before the recovery. `node-store` lags behind a change of role, and a first run replaces it.
    let before = app_files::read_members(&directory.join(BEFORE_RECOVER)).unwrap_or_default();
    let role = before.iter().find(|member| member.id == id).map(|own| own.stored().role);
    if let Some(role) = role.filter(|role| *role != Role::Voter) {
        lacks.push(format!("its role was {}, so it may have missed writes", role.name()));
    }
    if lacks.is_empty() {
        print(format_args!(
            "{address} is the only member now. Start it and check its data, then let others join it with empty \
             directories (--join {address})"
        ))?;
        return Ok(ExitCode::SUCCESS);
    }
    print(format_args!("{address} is the only member now, but it lacks data:"))?;
    lacks.iter().try_for_each(|text| print(format_args!("  {text}")))?;
    print(
        "Keep the other nodes' directories, and compare them with dqlite-node check. If one has more, recover that",
    )?;
    print("node instead and do not start this one. Else start it, and let others join it.")?;
    Ok(ExitCode::SUCCESS)
}

/// What is missing or damaged in the recovered directory.
fn lacks(directory: &Path, id: u64) -> Vec<String> {
    let (starts, found) = Progress::during("checking", |_| inspect(directory, id));
    let is_empty = starts && !found.iter().any(|(kind, _)| *kind == Subject::Database);
    let texts = found
        .into_iter()
        .filter(|(kind, _)| matches!(kind, Subject::Loss | Subject::Damage | Subject::Error));
    texts.map(|(_, text)| text).chain(is_empty.then(|| "it has no databases".to_owned())).collect()
}
