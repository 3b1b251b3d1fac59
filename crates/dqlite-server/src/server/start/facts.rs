//! The inputs of the decision about a start. Gathering them changes nothing.

use std::fs;
use std::path::{Path, PathBuf};

use dqlite_formats::cluster::Origin;
use dqlite_formats::cluster::names::{NODE_STORE, SERVER_INFO};
use dqlite_wire::NodeView;

use super::original::{self, FoundOriginal};
use crate::directory::journal::Journal;
use crate::directory::{self, Content, Member, renumbering};
use crate::error::{Classify, ErrorKind};
use crate::files;
use crate::server::embedded;
use crate::server::identity::view_of;
use crate::settings::addresses::NO_ADDRESS;
use crate::settings::{Home, Settings, Sources};

/// The file with the first entry of a new cluster.
pub const FIRST_SEGMENT: &str = "0000000000000001-0000000000000001";

pub struct Facts {
    pub caller: Caller,
    pub stage: Stage,
    /// The options of this start.
    pub given: Settings,
    /// The options that the directory has stored.
    pub kept: Settings,
    /// The given options, and the stored ones that still apply.
    pub merged: Settings,
    pub directory: Directory,
    pub answers: Answers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    Server {
        new_cluster: bool,
    },
    /// A program that is to run the node.
    Embedded,
    /// A program that finds the node running in another process, and may take it over later.
    Attaching,
}

impl Caller {
    pub fn is_embedded(self) -> bool {
        !matches!(self, Self::Server { .. })
    }
}

/// How far the start has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Begun,
    Listening,
    /// The library runs and answers other nodes, but the program does not use it yet.
    Running,
}

pub struct Directory {
    pub path: PathBuf,
    pub home: Option<Home>,
    pub original: Option<FoundOriginal>,
    pub content: Content,
    /// What the node knows of its cluster.
    pub view: Option<NodeView>,
    /// The length of the library's list of members.
    pub stored_members: usize,
    /// The options change the node's address, and the node is the only member of its cluster.
    pub may_move: bool,
    pub has_options: bool,
    /// A start with peers or an archive has left its marker.
    pub expects_data: bool,
    /// The peers that the marker lists.
    pub expected_peers: Vec<String>,
    /// A start was killed after it had begun the log of a new cluster, and before it stored its identity.
    pub has_log_without_identity: bool,
    /// The node in the parent of an empty directory.
    pub above: Option<NodeAbove>,
}

pub struct NodeAbove {
    pub path: PathBuf,
    /// The empty directory, as it was given.
    pub child: PathBuf,
    pub address: String,
    pub origin: Option<Origin>,
    pub has_started: bool,
}

/// The answer to each `Question`, once it was asked.
#[derive(Default)]
pub struct Answers {
    pub is_unused: Option<bool>,
    pub has_databases: Option<bool>,
    pub peers: Option<Vec<NodeView>>,
    pub originals: Option<Vec<NodeView>>,
    pub servers: Option<Vec<NodeView>>,
}

impl Facts {
    /// Also returns lines for the log, about stored options.
    pub fn gather(caller: Caller, sources: &Sources<'_>, path: &Path) -> anyhow::Result<(Self, Vec<String>)> {
        let content = read_content(caller, path).classify(ErrorKind::Directory)?;
        let (kept, has_options) = Settings::read_kept(path)?;
        let (merged, notes) = sources.merge(&kept)?;
        if let Some(journal) = Journal::read(path)? {
            journal.check_finished(path)?;
        }
        let size = |name| fs::metadata(path.join(name)).ok().map(|found| found.len());
        let home = Home::of(path);
        let members = content.members(path);
        let stored_members = match content {
            Content::Node { .. } => members.len(),
            // Here `members` does not come from the library's list, which may exist nevertheless.
            Content::App { .. } | Content::Nothing => directory::known_addresses(path).len(),
        };
        let directory = Directory {
            path: path.to_owned(),
            original: home.as_ref().and_then(|own| original::find(path, own, &kept, &merged)),
            home,
            view: view_of(path, &content, &members),
            stored_members,
            may_move: may_move(caller, path, &content, &members, merged.address.as_deref()),
            has_options,
            expects_data: caller.is_embedded() && embedded::marker(path).try_exists()?,
            expected_peers: embedded::expected_peers(path),
            has_log_without_identity: size(FIRST_SEGMENT).is_some()
                && size(SERVER_INFO) == Some(0)
                && size(NODE_STORE) == Some(0),
            above: if content == Content::Nothing { node_above(path) } else { None },
            content,
        };
        let given = sources.given();
        let facts =
            Self { caller, stage: Stage::Begun, given, kept, merged, directory, answers: Answers::default() };
        Ok((facts, notes))
    }
}

impl Directory {
    /// The path for a message.
    pub fn name(&self) -> String {
        self.path.display().to_string()
    }
}

fn read_content(caller: Caller, path: &Path) -> anyhow::Result<Content> {
    let content = Content::of(path)?;
    if caller != Caller::Attaching && content != Content::Nothing && rustix::process::geteuid().is_root() {
        directory::check_owner(path)?;
    }
    Ok(content)
}

fn may_move(
    caller: Caller,
    path: &Path,
    content: &Content,
    listed: &[Member],
    address: Option<&str>,
) -> bool {
    let Some((id, known)) = content.identity() else { return false };
    if address.is_none_or(|address| address == known || (address == "off" && known == NO_ADDRESS)) {
        return false;
    }
    // Only the log is authoritative, but a running node's log cannot be read. Fall back to the member list, which may
    // be a few seconds old.
    if caller == Caller::Attaching {
        return listed.len() <= 1;
    }
    let members = renumbering::findings(path, id).map(|found| renumbering::logged_members(&found));
    members.is_ok_and(|members| matches!(members[..], [(only, _)] if only == id))
}

fn node_above(child: &Path) -> Option<NodeAbove> {
    let path = files::parent(&std::path::absolute(child).ok()?).to_owned();
    let content = Content::of(&path).ok()?;
    let view = view_of(&path, &content, &content.members(&path));
    Some(NodeAbove {
        child: child.to_owned(),
        address: content.identity()?.1.to_owned(),
        origin: view.and_then(|it| it.view.identity).map(|it| it.origin),
        // A first start replaces the files of go-dqlite's `app` package.
        has_started: matches!(content, Content::Node { .. }),
        path,
    })
}
