//! The journal of `renumber`, which changes several files.
//!
//! The journal is written first, with the result for every file, so a second run finishes what the first began. Once
//! finished it keeps the arguments until the node starts: run twice, a swap of addresses would undo itself.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
use dqlite_formats::cluster::names::MOVED_MEMBERS;
use serde::{Deserialize, Serialize};

use crate::directory::{Content, Member};
use crate::files;
use crate::refusal::Refusal;
use crate::settings::{KEPT, Settings};

pub(super) const JOURNAL: &str = "renumbering";

/// The last `renumber` of a directory.
#[derive(Deserialize, Serialize)]
pub struct Journal {
    /// The new address for each old one.
    pub changes: BTreeMap<String, String>,
    /// The node's new address.
    pub address: String,
    /// `None` once all files are written.
    pub unfinished: Option<NewFiles>,
}

/// The contents of a directory's files after a `renumber`.
#[derive(Deserialize, Serialize)]
pub struct NewFiles {
    pub id: u64,
    /// The node's role in the files of go-dqlite's `app` package; `None` if the library's files are authoritative.
    pub app_role: Option<u64>,
    /// The id, the address and the role of each member.
    pub members: Vec<(u64, String, u64)>,
    /// The content of [`MOVED_MEMBERS`].
    pub moves: String,
    /// The options `bind` and `join`, if the directory keeps options.
    pub kept: Option<(Option<String>, Vec<String>)>,
}

impl Journal {
    pub fn read(directory: &Path) -> anyhow::Result<Option<Self>> {
        let path = directory.join(JOURNAL);
        let context = || format!("cannot read {}", path.display());
        match fs::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            bytes => serde_json::from_slice(&bytes.with_context(context)?).with_context(context),
        }
    }

    /// Deletes the journal before the node is started or recovered. Fails if its `renumber` has not finished.
    pub fn close(directory: &Path) -> anyhow::Result<()> {
        let Some(journal) = Self::read(directory)? else { return Ok(()) };
        journal.check_finished(directory)?;
        let path = directory.join(JOURNAL);
        fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))
    }

    /// Fails with the command that finishes this `renumber`.
    pub fn check_finished(&self, directory: &Path) -> anyhow::Result<()> {
        if self.unfinished.is_none() {
            return Ok(());
        }
        let changes: Vec<String> = self.changes.iter().map(|(old, new)| format!("{old}={new}")).collect();
        bail!(Refusal::UnfinishedRenumbering {
            directory: directory.display().to_string(),
            changes: changes.join(" ")
        })
    }

    /// Writes the journal, then the files that it describes.
    pub fn carry_out(&mut self, directory: &Path) -> anyhow::Result<()> {
        self.write(directory)?;
        let Some(NewFiles { id, app_role, members, moves, kept }) = self.unfinished.take() else {
            return Ok(());
        };
        let address = self.address.clone();
        files::replace(&directory.join(MOVED_MEMBERS), moves.as_bytes(), 0o600)?;
        if let Some((bind, join)) = kept {
            let before = Settings::read(&directory.join(KEPT), false)?;
            Settings { address: Some(address.clone()), bind, join, ..before }.keep(directory)?;
        }
        let members: Vec<_> =
            members.into_iter().map(|(id, address, role)| Member { id, address, role }).collect();
        let content = match app_role {
            Some(role) => Content::App { own: Member { id, address, role }, members: Vec::new() },
            None => Content::Node { id, address },
        };
        content.keep_addresses(directory, &self.address, &members)?;
        self.write(directory)
    }

    fn write(&self, directory: &Path) -> anyhow::Result<()> {
        files::replace(&directory.join(JOURNAL), &serde_json::to_vec(self)?, 0o600)
    }
}
