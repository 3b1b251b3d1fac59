//! The settings of a node: from the command line, a configuration file, and the node's directory, which keeps them. What
//! one of them does not say is taken from the next.

mod origins;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Command, ValueEnum};
use serde::{Deserialize, Serialize};
use toml::{Spanned, Table, Value};

use crate::{addresses, files, text_file, tls};
use origins::Origins;
pub use origins::Sources;

/// The file in the node's directory.
pub const KEPT: &str = "dqlite-node.toml";

/// The first line of that file.
const HEAD: &str = "# Kept by dqlite-node: the options of its last start.\n";

/// Each of them may stand in a configuration file, under its long name.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Settings {
    /// The directory with the node's data. These options are saved there, so a restart needs no others
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<PathBuf>,
    /// Nodes of the cluster to join; one voter or stand-by that answers is enough. Used only when the data directory is
    /// empty
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "addresses::deserialize")]
    pub join: Vec<String>,
    /// All nodes, this one included, the same on each. An empty node joins their cluster, in place of a lost member with
    /// its address; if all are empty, one of them creates it
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with = "join")]
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "addresses::deserialize")]
    pub peers: Vec<String>,
    #[arg(skip)]
    #[serde(skip)]
    pub origins: Origins,
    /// The address at which other nodes and clients reach this node
    #[arg(long, value_name = "HOST:PORT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The address to listen on, if it differs, as in a container
    #[arg(long, value_name = "HOST:PORT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind: Option<String>,
    #[command(flatten)]
    #[serde(flatten)]
    pub tls: tls::Options,
    /// Accept connections from other machines without a certificate: anyone who can connect has full access
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL", require_equals = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insecure: Option<bool>,
    /// The HTTP address for /metrics (Prometheus), /readyz and /livez, or off. Choose a local address
    #[arg(long, value_name = "HOST:PORT")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
    /// Access for programs that run SQLite themselves, as with dqlite-run; off by default. With write they can write
    /// anything into a database, bypassing SQL's checks. Set it on all nodes: the leader serves them
    #[arg(long, value_name = "ACCESS")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pages: Option<PagesAccess>,
    /// Let databases be larger than memory: keep up to this many MiB of pages in memory (at least 16) and read the rest
    /// from disk. 0 keeps all pages in memory again. Under a cgroup's memory limit the default is nearly half of that
    #[arg(long, value_name = "MIB")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u32>,
    /// How a leader confirms reads; lease by default. A lease needs no round trip, but relies on clocks that keep
    /// running. Choose quorum on all nodes where a virtual machine may be frozen together with its clocks
    #[arg(long, value_name = "MODE")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads: Option<Reads>,
    /// Refuse SQL that could damage its database: writes to the schema table, and to the shadow tables of virtual
    /// tables. Set it on all nodes: the leader runs the SQL
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL", require_equals = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub defensive: Option<bool>,
    #[command(flatten)]
    #[serde(flatten)]
    pub policy: super::policy::Options,
}

/// How a leader confirms reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reads {
    Lease,
    Quorum,
}

impl Reads {
    /// The library's word for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::Quorum => "quorum",
        }
    }
}

/// What clients may do with the pages of databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PagesAccess {
    Off,
    Read,
    Write,
}

impl PagesAccess {
    /// The library's word for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Read => "read",
            Self::Write => "write",
        }
    }
}

impl Settings {
    /// Reads a file; an empty result where there is none and `optional`.
    pub fn read(path: &Path, optional: bool) -> anyhow::Result<Self> {
        let text = match text_file::read(path) {
            Err(error) if optional && error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let text = if text.starts_with(HEAD) { super::policy::uncomment(&text) } else { text };
        Self::parse(&text).with_context(|| path.display().to_string())
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let entries: BTreeMap<Spanned<String>, Value> =
            toml::from_str(text).map_err(|error| in_one_line(text, &error))?;
        let known = Self::keys();
        // One at a time: an error of the whole does not tell the key.
        for (key, value) in &entries {
            let line = text_file::line_after(text.get(..key.span().start).unwrap_or_default());
            let key = key.get_ref();
            ensure!(
                known.contains(key),
                "line {line}: one of {} expected, found '{:.80}'",
                known.join(", "),
                key.escape_debug().to_string()
            );
            // That would be the current directory.
            ensure!(
                key != "data" || value.as_str() != Some(""),
                "line {line}: data: a value expected, found none"
            );
            Table::from_iter([(key.clone(), value.clone())])
                .try_into::<Self>()
                .map_err(|error| anyhow!("line {line}: {key}: {:.200}", error.message()))?;
        }
        let settings: Self = toml::from_str(text).map_err(|error| in_one_line(text, &error))?;
        Self { origins: Origins::parse(text), ..settings }.checked()
    }

    /// The keys of a configuration file.
    fn keys() -> Vec<String> {
        let options = Self::augment_args(Command::new("dqlite-node"));
        options.get_arguments().filter_map(|argument| argument.get_long()).map(str::to_owned).collect()
    }

    /// The settings of one source, without spaces around addresses.
    pub fn checked(mut self) -> anyhow::Result<Self> {
        (self.join, self.peers) = (addresses::split(&self.join), addresses::split(&self.peers));
        ensure!(self.join.is_empty() || self.peers.is_empty(), "join or peers expected, found both");
        for address in [&mut self.address, &mut self.bind, &mut self.metrics].into_iter().flatten() {
            *address = address.trim().to_owned();
        }
        Ok(self)
    }

    /// These settings, and those of `other` where these say nothing.
    pub fn or(self, other: Self) -> Self {
        let names_nodes = !self.join.is_empty() || !self.peers.is_empty();
        let (join, peers) = if names_nodes { (self.join, self.peers) } else { (other.join, other.peers) };
        Self {
            data: self.data.or(other.data),
            join,
            peers,
            origins: self.origins,
            address: self.address.or(other.address),
            bind: self.bind.or(other.bind),
            tls: if self.tls.is_empty() { other.tls } else { self.tls },
            insecure: self.insecure.or(other.insecure),
            metrics: self.metrics.or(other.metrics),
            pages: self.pages.or(other.pages),
            memory: self.memory.or(other.memory),
            reads: self.reads.or(other.reads),
            defensive: self.defensive.or(other.defensive),
            policy: self.policy.or(other.policy),
        }
    }

    /// Whether a start has kept settings in this directory. The user may have a file of the same name there.
    pub fn are_kept(directory: &Path) -> bool {
        text_file::read(&directory.join(KEPT)).is_ok_and(|text| text.starts_with(HEAD))
    }

    /// Writes the settings into the node's directory.
    pub fn keep(&self, directory: &Path) -> anyhow::Result<()> {
        // A kept default would override the library's variable, and earlier releases refuse the key.
        let reads = self.reads.filter(|reads| *reads != Reads::Lease);
        let defensive = self.defensive.filter(|defensive| *defensive);
        let mut kept = Self { data: None, reads, defensive, ..self.clone() };
        // A member needs them no more, `join` has them, and earlier releases refuse this key, too.
        kept.peers.clear();
        kept.tls.make_absolute()?;
        let policy = std::mem::take(&mut kept.policy).kept_lines()?;
        let text = format!("{HEAD}{}{}{policy}", kept.origins.comments(), toml::to_string(&kept)?);
        let path = directory.join(KEPT);
        if text_file::read(&path).is_ok_and(|before| before == text) {
            return Ok(());
        }
        files::replace(&path, text.as_bytes(), 0o600)
    }
}

/// The message with its line; the library's own text has several lines.
fn in_one_line(text: &str, error: &toml::de::Error) -> anyhow::Error {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let (line, message) = (text_file::line_after(before), error.message().replace('\n', ", "));
    // Typographic quotes and spaces look like plain ones.
    match text.lines().nth(line - 1).and_then(|line| line.chars().find(|c| !c.is_ascii())) {
        Some(other) => {
            anyhow!("line {line}: {message}; the line has the character {}", other.escape_unicode())
        }
        None => anyhow!("line {line}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_goes_before_the_file_and_the_file_before_the_directory() {
        let parse = |text| Settings::parse(text).unwrap();
        let (line, file) = (parse("address = 'a:1'"), parse("address = 'b:1'\nbind = 'c:1'\njoin = ['d:1']"));
        let kept = parse("cert = 'x'\nkey = 'y'\nbind = 'z:1'\ninsecure = true");
        let merged = line.or(file).or(kept);
        let expected =
            parse("address = 'a:1'\nbind = 'c:1'\njoin = ['d:1']\ncert = 'x'\nkey = 'y'\ninsecure = true");
        assert_eq!(merged, expected);
    }

    #[test]
    fn a_file_that_is_not_understood_is_refused_with_the_line() {
        let refused = |text: &str| Settings::parse(text).unwrap_err().to_string();
        assert!(refused("adress = 'a'").ends_with("found 'adress'"), "{}", refused("adress = 'a'"));
        assert!(refused("\naddress = 7").starts_with("line 2: "), "{}", refused("\naddress = 7"));
        assert!(refused("\n\ncert = 7").starts_with("line 3: cert: "), "{}", refused("\n\ncert = 7"));
        assert!(refused("join = 'a'\npeers = 'b'").starts_with("join or peers expected"));
        assert!(refused("\ndata = ''").starts_with("line 2: data: a value expected"));
        assert!(refused(&format!("a = {}", "[".repeat(100_000))).starts_with("line 1: "));
        assert!(refused("a\n").starts_with("line 1: "));
        assert!(refused("pages = 'all'").contains("`off`, `read`"), "{}", refused("pages = 'all'"));
        // No file makes a second cluster where a disk was lost.
        assert!(refused("new-cluster = true").ends_with("found 'new-cluster'"));
    }

    #[test]
    fn a_list_may_be_written_as_on_the_command_line() {
        for text in ["peers = 'a:1, b:1,'", "peers = [' a:1', 'b:1 ', '']", "peers = ['a:1,b:1']"] {
            assert_eq!(Settings::parse(text).unwrap().peers, ["a:1", "b:1"], "{text}");
        }
    }

    #[test]
    fn quorum_reads_are_kept_until_a_start_asks_for_the_lease() {
        let place = tempfile::tempdir().unwrap();
        for (given, kept) in [(Reads::Quorum, Some(Reads::Quorum)), (Reads::Lease, None)] {
            Settings { reads: Some(given), ..Settings::default() }.keep(place.path()).unwrap();
            assert_eq!(Settings::read(&place.path().join(KEPT), false).unwrap().reads, kept);
        }
    }

    #[test]
    fn what_is_kept_is_read_again() {
        let place = tempfile::tempdir().unwrap();
        let settings =
            Settings::parse("address = 'a:1'\njoin = ['b:1']\ncert = '/c'\nkey = '/k'\npages = 'write'")
                .unwrap();
        settings.keep(place.path()).unwrap();
        assert_eq!(Settings::read(&place.path().join(KEPT), false).unwrap(), settings);
        assert_eq!(Settings::read(&place.path().join("none"), true).unwrap(), Settings::default());
    }
}
