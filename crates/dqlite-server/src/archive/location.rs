//! Where an archive is. A mistyped remote location must not become a folder on the node's own disk.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{bail, ensure};
use dqlite_archive::Store;
use dqlite_archive::store::{Directory, Patience};

use super::optional;
use crate::messages::{self, log};

pub enum Location<'a> {
    Directory(&'a Path),
    /// The bucket and the prefix.
    S3(&'a str),
}

impl<'a> Location<'a> {
    pub fn parse(text: &'a Path) -> anyhow::Result<Self> {
        let refusal = format!("expected a directory or s3://BUCKET/PREFIX, found '{}'", text.display());
        match (text.to_str().and_then(|text| text.split_once("://")), suspicion(text)) {
            (Some(("s3", place)), _) => Ok(Self::S3(place)),
            (Some(("http" | "https", _)), _) => bail!("{refusal}: the server belongs in AWS_ENDPOINT_URL"),
            // A directory of such a name may have backups.
            (None, Some(suspicion)) if !text.is_dir() => {
                bail!("{refusal}, which {suspicion}: for a directory, give its absolute path")
            }
            (None, _) if !text.as_os_str().is_empty() => Ok(Self::Directory(text)),
            _ => bail!(refusal),
        }
    }

    /// The name by which nodes know a location, even a mistyped one: its URL or absolute path.
    pub fn name(text: impl AsRef<Path>) -> String {
        let path = text.as_ref();
        match (path.to_string_lossy(), std::path::absolute(path)) {
            (text, Ok(path)) if !text.contains("://") => {
                PathBuf::from_iter(path.components()).display().to_string()
            }
            (text, _) => text.trim_end_matches('/').to_owned(),
        }
    }

    /// Whether both name one location. Paths compare by their components, which suits the prefixes of S3 too.
    pub fn is_same(first: impl AsRef<Path>, second: impl AsRef<Path>) -> bool {
        let resolve = |path: &Path| std::fs::canonicalize(path).or_else(|_| std::path::absolute(path)).ok();
        resolve(first.as_ref()) == resolve(second.as_ref())
    }

    /// If `text` names a missing directory and looks mistyped, returns the reason not to create it.
    pub fn mistake(text: &str) -> Option<&'static str> {
        let path = Path::new(text);
        let reason = suspicion(as_typed(path))?;
        if text.contains("://") || path.is_dir() { None } else { Some(reason) }
    }

    /// The store for an archiver. Opening it does not access it.
    pub fn store(&self) -> anyhow::Result<Arc<dyn Store>> {
        self.open(Patience::of_archiver(|text| log::warn(text)))
    }

    /// The store with a reader's retry policy, for work that cannot resume after a failure.
    pub fn patient_store(&self) -> anyhow::Result<Arc<dyn Store>> {
        self.open(Patience::of_reader(|text| messages::warn(text)))
    }

    /// Creates a directory to write to.
    pub fn prepare(&self) -> anyhow::Result<()> {
        let Self::Directory(path) = self else { return Ok(()) };
        ensure!(
            !path.join("metadata1").exists(),
            "{}: expected a directory without a node's data",
            path.display()
        );
        if let Some(suspicion) = suspicion(as_typed(path)) {
            log::warn(format_args!(
                "the archive {} is a local directory, although it {suspicion}",
                path.display()
            ));
        }
        Directory::prepare(path)
    }

    fn open(&self, patience: Patience) -> anyhow::Result<Arc<dyn Store>> {
        match self {
            Self::Directory(path) => Ok(Arc::new(Directory::open(path))),
            Self::S3(place) => optional::open_s3(place, patience),
        }
    }
}

/// Strips the current directory to recover the path as it was typed, since a node makes the option absolute.
fn as_typed(path: &Path) -> &Path {
    std::env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok()).unwrap_or(path)
}

/// Why the path was probably meant as something else.
fn suspicion(path: &Path) -> Option<&'static str> {
    let text = path.to_string_lossy();
    let first = text.split('/').next()?;
    if first.starts_with(['~', '$', '"', '\'']) {
        return Some("needs a shell to expand it");
    }
    let has_host = first.split_once(':').is_some_and(|(before, after)| {
        let hours = before.bytes().rev().take_while(u8::is_ascii_digit).count();
        let minutes = after.bytes().take_while(u8::is_ascii_digit).count();
        (hours, minutes) != (2, 2) || before.parse::<std::net::Ipv4Addr>().is_ok()
    });
    let server = text.strip_prefix("//").and_then(|rest| rest.split('/').next());
    let is_share = first.starts_with(r"\\") || server.is_some_and(|it| !Path::new("/").join(it).exists());
    let is_bucket = text.starts_with("s3//") || first.ends_with(".amazonaws.com");
    (has_host || is_share || is_bucket).then_some("looks like a remote place")
}

#[cfg(test)]
mod tests {
    use super::Location;

    #[test]
    fn a_location_is_recognised_in_another_spelling() {
        assert!(
            Location::is_same("s3://bucket/app", "s3://bucket/app/") && Location::is_same("src/..", "./")
        );
        assert!(!Location::is_same("s3://bucket/app", "s3://bucket/app-staging"));
    }

    #[test]
    fn only_what_is_meant_as_a_directory_becomes_one() {
        let refused = r"s3:b/a s3:/b/a s3//b S3://b nas:/b me@nas:b 192.0.2.10:80/b b.s3.amazonaws.com/a //no-such-host/b
                        \\nas\b ~ ~/b ~me/b $HOME/b '/b' https://host/b";
        for text in refused.split_whitespace().chain([""]) {
            assert!(Location::parse(text.as_ref()).is_err(), "{text}");
        }
        for text in "b s3/b ./nas:/b /mnt/a:b b/~ //dev/b example.com/b copy-2026-01-31T14:02".split(' ') {
            assert!(matches!(Location::parse(text.as_ref()), Ok(Location::Directory(_))), "{text}");
        }
    }
}
