//! Inspects the node's directory before a start, and cleans up after a failed first start.
//!
//! `restore` and `recover` leave a node as a program with go-dqlite's `app` package would, for the next start to adopt.

pub mod app_files;
pub mod journal;
pub mod offline;
pub mod renumbering;
pub mod restoration;
pub mod transition;
pub mod unused;

use std::error::Error;
use std::ffi::OsString;
use std::fmt::{self, Display, Formatter};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Once;

use anyhow::{Context, bail, ensure};
use dqlite_formats::cluster::names::{NODE_STORE, SERVER_INFO};
use dqlite_formats::cluster::server_files::{ServerInfo, decode_store, encode_store};
use dqlite_formats::cluster::{NodeId, Role};
use rustix::fs::{Access, access};

use crate::files;
use crate::messages::{remark, warn};
use crate::refusal::Refusal;
use crate::settings::{KEPT, Settings};

/// The files of go-dqlite's `app` package: the node itself, and the members.
pub const APP: [&str; 2] = ["info.yaml", "cluster.yaml"];

/// The roles, by their numbers.
const ROLES: [Role; 3] = [Role::Voter, Role::StandBy, Role::Spare];

/// The file that the library locks.
pub const LOCK: &str = "dqlite-lock";

/// The subdirectory of programs that embed the node. It has no data, and may be there before the node.
pub const EMBED: &str = dqlite_os::access::folder::NAME;

/// Files that keep an empty directory in version control.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// The file that says that the node was removed from its cluster.
pub const REMOVED: &str = "removed";

/// The node was removed from its cluster: this text says what to do.
#[derive(Debug)]
pub struct Removed(pub String);

impl Display for Removed {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Removed {}

/// A member of a cluster, as a program with go-dqlite's `app` package stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    pub address: String,
    /// As in the client protocol and in the C API: 0 voter, 1 stand-by, 2 spare.
    pub role: u64,
}

impl Member {
    /// The member as the library stores it. An unknown role means a stand-by, as in the C API.
    pub fn stored(&self) -> dqlite_formats::cluster::Member {
        let role =
            (0..).zip(ROLES).find(|(code, _)| *code == self.role).map_or(Role::StandBy, |(_, role)| role);
        dqlite_formats::cluster::Member {
            id: NodeId(self.id),
            address: self.address.clone().into_bytes(),
            role,
        }
    }

    fn of_stored(member: &dqlite_formats::cluster::Member) -> Self {
        let role = (0..).zip(ROLES).find(|(_, role)| *role == member.role).map_or(0, |(code, _)| code);
        Self { id: member.id.0, address: String::from_utf8_lossy(&member.address).into_owned(), role }
    }
}

/// The kind of node that a directory contains, if any.
#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    /// The directory is empty, or missing, or has only the leftovers of an interrupted first start.
    Nothing,
    /// A node that the library started.
    Node { id: u64, address: String },
    /// A node of a program with go-dqlite's `app` package.
    App { own: Member, members: Vec<Member> },
}

impl Content {
    /// Inspects the directory without changing it.
    pub fn of(directory: &Path) -> anyhow::Result<Self> {
        restoration::check_finished(directory)?;
        let names = names(directory)?;
        let read = |name: &str| {
            let path = directory.join(name);
            crate::files::text_file::read(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        let has = |name: &str| names.iter().any(|found| found == name);
        if has(REMOVED) {
            bail!(Removed(read(REMOVED)?.trim_end().to_owned()));
        }
        // The library writes the members last. Until then the adoption of a go-dqlite node is incomplete, and its `app`
        // files remain authoritative.
        let has_members = fs::metadata(directory.join(NODE_STORE)).is_ok_and(|found| found.len() > 0);
        let is_started = has(SERVER_INFO) && (has_members || !has(APP[0]));
        let info = if is_started { read(SERVER_INFO)? } else { String::new() };
        if let Some(ServerInfo { address, id }) =
            ServerInfo::decode(&info).with_context(|| directory.display().to_string())?
        {
            return Ok(Self::Node { id: id.0, address });
        }
        if has(APP[0]) {
            let (own, members) = app_files::read(&directory.join(APP[0]), &directory.join(APP[1]))?;
            return Ok(Self::App { own, members });
        }
        // A start that was interrupted leaves the options first, perhaps under a temporary name.
        let temporary = format!("{KEPT}.tmp");
        if Settings::are_kept(directory) || names.iter().all(|name| *name == *temporary) {
            return Ok(Self::Nothing);
        }
        bail!(Refusal::OtherFiles { directory: directory.display().to_string() })
    }

    /// The id and the address of the node.
    pub fn identity(&self) -> Option<(u64, &str)> {
        match self {
            Self::Nothing => None,
            Self::Node { id, address } => Some((*id, address)),
            Self::App { own, .. } => Some((own.id, &own.address)),
        }
    }

    /// The members as the node last knew them; none where they cannot be read.
    pub fn members(&self, directory: &Path) -> Vec<Member> {
        match self {
            Self::Nothing => Vec::new(),
            Self::Node { .. } => stored_members(directory),
            Self::App { members, .. } => members.clone(),
        }
    }

    /// Stores new addresses, in the files that have the old ones.
    pub fn keep_addresses(&self, directory: &Path, address: &str, members: &[Member]) -> anyhow::Result<()> {
        match self {
            Self::Nothing => Ok(()),
            Self::App { own, .. } => {
                keep_app(directory, &Member { address: address.to_owned(), ..own.clone() }, members)
            }
            Self::Node { id, .. } => {
                let store = encode_store(&members.iter().map(Member::stored).collect::<Vec<_>>());
                files::replace(&directory.join(NODE_STORE), store.as_bytes(), 0o600)?;
                let info = ServerInfo { address: address.to_owned(), id: NodeId(*id) }.encode();
                files::replace(&directory.join(SERVER_INFO), info.as_bytes(), 0o600)
            }
        }
    }
}

/// The addresses of the cluster's members as the library has them, voters first; none where they cannot be read.
pub fn known_addresses(directory: &Path) -> Vec<String> {
    let mut members = stored_members(directory);
    members.sort_by_key(|member| member.role);
    members.into_iter().map(|member| member.address).collect()
}

fn stored_members(directory: &Path) -> Vec<Member> {
    let text = crate::files::text_file::read(&directory.join(NODE_STORE)).unwrap_or_default();
    decode_store(&text).into_iter().flatten().flatten().map(|member| Member::of_stored(&member)).collect()
}

/// Refuses to change the directory of another user's node, which could not open the new files. A user other than root
/// who may read and write all its files could run the node, and only gets a warning.
pub fn check_owner(directory: &Path) -> anyhow::Result<()> {
    // The node writes these files itself, so their owner is the node's user. Without them only the directory's owner is
    // known, who may be somebody else if it is mounted. Then only root is refused, since permissions would not stop it.
    let found =
        [SERVER_INFO, APP[0], "metadata1"].iter().find_map(|name| fs::metadata(directory.join(name)).ok());
    let user = rustix::process::geteuid().as_raw();
    let is_node = found.is_some();
    let owner = found.map_or_else(|| fs::metadata(directory), Ok)?.uid();
    let is_usable =
        |name: &OsString| access(directory.join(name), Access::READ_OK | Access::WRITE_OK).is_ok();
    if is_node && ![owner, 0].contains(&user) && names(directory)?.iter().all(is_usable) {
        static WARNING: Once = Once::new();
        let place = directory.display();
        WARNING.call_once(|| {
            warn(format_args!("{place} has files of user {owner}; only user {user} can read new ones"))
        });
        return Ok(());
    }
    ensure!(
        owner == user || (!is_node && user != 0),
        "{}: run this as the user of the node, with sudo -u '#{owner}'; nothing was changed",
        directory.display()
    );
    Ok(())
}

/// Records that the directory's node is the only member of its cluster.
pub fn keep_only_member(directory: &Path, id: u64, address: &str) -> anyhow::Result<()> {
    let own = Member { id, address: address.to_owned(), role: 0 };
    keep_app(directory, &own, std::slice::from_ref(&own))
}

/// Writes the files of go-dqlite's `app` package, in place of the library's.
fn keep_app(directory: &Path, own: &Member, members: &[Member]) -> anyhow::Result<()> {
    let yaml = |Member { id, address, role }: &Member, indent: &str| {
        // In quotes, as in JSON.
        let address = serde_json::Value::from(address.as_str());
        format!("Address: {address}\n{indent}ID: {id}\n{indent}Role: {role}\n")
    };
    let members: Vec<String> = members.iter().map(|member| format!("- {}", yaml(member, "  "))).collect();
    files::replace(&directory.join(APP[1]), members.concat().as_bytes(), 0o600)?;
    files::replace(&directory.join(APP[0]), yaml(own, "").as_bytes(), 0o600)?;
    // Delete the member list first: without it, `SERVER_INFO` is ignored.
    for name in [NODE_STORE, SERVER_INFO] {
        let path = directory.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot delete {}", path.display()));
            }
            _ => {}
        }
    }
    // Sync before reporting success, or a power cut could bring the old members back.
    Ok(files::sync_names(directory)?)
}

/// The names in the directory, except system files, placeholders and [`EMBED`]. Empty if the directory is missing.
pub fn names(directory: &Path) -> anyhow::Result<Vec<OsString>> {
    let place = || format!("cannot use the directory {}", directory.display());
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(place)?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name())).collect::<std::io::Result<Vec<_>>>();
    Ok(names
        .with_context(place)?
        .into_iter()
        .filter(|name| {
            !files::is_of_system(name) && name != EMBED && PLACEHOLDERS.iter().all(|it| name != it)
        })
        .collect())
}

/// Creates the directory if it is missing, accessible only to the node's user. Returns whether it was created.
pub fn make(directory: &Path) -> anyhow::Result<bool> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Ok(()) => {
            // Sync before the node becomes a member, or a power cut could lose everything that it has acknowledged.
            files::sync_names(files::parent(directory))?;
            Ok(true)
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => {
            Err(error).with_context(|| format!("cannot create the directory {}", directory.display()))
        }
    }
}

/// Takes the library's lock, if the directory has its file. Fails if a node or a command may hold it.
pub fn lock_if_present(directory: &Path) -> anyhow::Result<Option<File>> {
    let path = directory.join(LOCK);
    // NFS locks only files that are open for writing. Elsewhere, the right to read is enough.
    let opened = File::options().read(true).write(true).open(&path).or_else(|_| File::open(&path));
    let Ok(file) = opened else { return Ok(None) };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => bail!("{} is in use", directory.display()),
        Err(TryLockError::Error(error)) => bail!("cannot lock {}: {error}", path.display()),
    }
}

/// The directory of a first start. If it was empty, dropping this removes the files created since, unless the start
/// succeeds.
pub struct FirstStart {
    directory: PathBuf,
    made: bool,
    keep: bool,
}

impl FirstStart {
    /// Makes the directory if it is missing.
    pub fn begin(directory: &Path) -> anyhow::Result<Self> {
        let made = make(directory)?;
        Ok(Self { directory: directory.to_owned(), made, keep: !names(directory)?.is_empty() })
    }

    /// Keeps the files, because the node is or may be a member of a cluster.
    pub fn keep(mut self) {
        self.keep = true;
    }
}

impl Drop for FirstStart {
    fn drop(&mut self) {
        if self.keep {
            return;
        }
        // Another process may have begun a node here at the same time, and locked the directory.
        let Ok(lock) = lock_if_present(&self.directory) else { return };
        let files = names(&self.directory).unwrap_or_default();
        let removed = files.iter().try_for_each(|name| fs::remove_file(self.directory.join(name)));
        // NFS keeps a deleted file in its directory until it is closed.
        drop(lock);
        let removed = removed.and_then(|()| if self.made { fs::remove_dir(&self.directory) } else { Ok(()) });
        if let Err(error) = removed {
            remark(format_args!("{} could not be emptied again: {error}", self.directory.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_with_other_files_is_left_alone() {
        let place = tempfile::tempdir().unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Nothing);
        assert_eq!(Content::of(&place.path().join("missing")).unwrap(), Content::Nothing);
        fs::write(place.path().join("letter"), "").unwrap();
        assert!(Content::of(place.path()).unwrap_err().to_string().ends_with("use an empty directory"));
        fs::write(place.path().join(SERVER_INFO), "v1\na:1\n7\n").unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Node { id: 7, address: "a:1".to_owned() });
    }

    #[test]
    fn a_directory_with_files_of_the_system_counts_as_empty() {
        let place = tempfile::tempdir().unwrap();
        fs::create_dir(place.path().join(".snap")).unwrap();
        fs::write(place.path().join(".DS_Store"), "").unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Nothing);
    }

    #[test]
    fn a_directory_with_options_that_no_start_has_kept_is_left_alone() {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join(KEPT), "data = 'x'\n").unwrap();
        assert!(Content::of(place.path()).unwrap_err().to_string().ends_with("use an empty directory"));
        Settings::default().keep(place.path()).unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Nothing);
    }

    #[test]
    fn a_first_start_that_fails_leaves_what_was_there_before() {
        let place = tempfile::tempdir().unwrap();
        Settings::default().keep(place.path()).unwrap();
        fs::write(place.path().join("1.key"), "").unwrap();
        drop(FirstStart::begin(place.path()).unwrap());
        assert_eq!(names(place.path()).unwrap().len(), 2);
    }

    #[test]
    fn a_first_start_that_was_interrupted_while_it_kept_the_options_can_be_repeated() {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join(format!("{KEPT}.tmp")), "").unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Nothing);
        fs::write(place.path().join("letter"), "").unwrap();
        Content::of(place.path()).unwrap_err();
    }

    #[test]
    fn the_only_member_is_kept_as_go_dqlite_does() {
        let place = tempfile::tempdir().unwrap();
        fs::write(place.path().join(SERVER_INFO), "v1\na:1\n7\n").unwrap();
        fs::write(place.path().join(NODE_STORE), "v1\na:1\n7\nvoter\nb:1\n8\nvoter\n").unwrap();
        keep_only_member(place.path(), u64::MAX, "[::1]:1").unwrap();
        let own = Member { id: u64::MAX, address: "[::1]:1".to_owned(), role: 0 };
        assert_eq!(Content::of(place.path()).unwrap(), Content::App { own: own.clone(), members: vec![own] });
        assert_eq!(names(place.path()).unwrap().len(), 2);
    }

    #[test]
    fn a_node_is_taken_over_again_if_the_first_start_ended_before_the_members_were_written() {
        let place = tempfile::tempdir().unwrap();
        keep_only_member(place.path(), 7, "a:1").unwrap();
        let taken_over = Content::of(place.path()).unwrap();
        fs::write(place.path().join(SERVER_INFO), "v1\na:1\n7\n").unwrap();
        fs::write(place.path().join(NODE_STORE), "").unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), taken_over);
        fs::write(place.path().join(NODE_STORE), "v1\na:1\n7\nvoter\n").unwrap();
        assert_eq!(Content::of(place.path()).unwrap(), Content::Node { id: 7, address: "a:1".to_owned() });
    }

    #[test]
    fn a_deleted_file_that_is_still_open_does_not_fill_a_directory() {
        let place = tempfile::tempdir().unwrap();
        for name in [".nfs00000000000a41f300000001", ".fuse_hidden0000000200000001", ".nfs", ".nfs-notes"] {
            fs::write(place.path().join(name), "").unwrap();
        }
        let mut found = names(place.path()).unwrap();
        found.sort();
        assert_eq!(found, [".nfs", ".nfs-notes"]);
    }

    #[test]
    fn a_first_start_that_fails_leaves_nothing() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("data");
        let start = FirstStart::begin(&path).unwrap();
        fs::write(path.join("metadata1"), "").unwrap();
        drop(start);
        assert!(!path.exists());
        let start = FirstStart::begin(&path).unwrap();
        fs::write(path.join("metadata1"), "").unwrap();
        start.keep();
        assert!(path.join("metadata1").exists());
    }
}
