//! The settings of a node: from the command line, a configuration file, and the node's directory, which keeps them. An
//! option that one source lacks is taken from the next.

pub mod addresses;
mod compatibility;
mod home;
mod named;
mod options;
mod origins;
pub mod tls;
pub mod variables;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Command};
use dqlite_formats::settings::{ARCHIVE, RESTORE_FROM, RESTORE_IDENTITY, Setting};
use serde::{Deserialize, Serialize};
use toml::{Spanned, Table, Value};

use crate::files;
use crate::files::text_file;
use compatibility::LaterOptions;
pub use home::{Home, LogEnd, Original};
pub use named::NamedOptions;
pub use options::Options;
use origins::Origins;
pub use origins::Sources;

/// The file in the node's directory that stores its options.
pub const KEPT: &str = "dqlite-node.toml";

/// The first line of that file.
const HEAD: &str = "# Kept by dqlite-node: the options of its last start.\n";

// The options that locate a node, and those of the table. Each may appear in a configuration file, under its long name.
#[derive(Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Settings {
    /// The directory with the node's data. These options are saved there, so a restart needs no others
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<PathBuf>,
    /// Nodes of the cluster to join; one voter or stand-by that answers is enough. A node that has joined asks them only
    /// when it finds no leader among the members that it knows
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "addresses::deserialize")]
    pub join: Vec<String>,
    /// The addresses of all nodes, including this one. Give every node the same list. A node without data joins the
    /// cluster, and replaces any lost member that had its address. If no node has data, one of them creates the cluster
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', conflicts_with = "join")]
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "addresses::deserialize")]
    pub peers: Vec<String>,
    #[arg(skip)]
    #[serde(skip)]
    pub origins: Origins,
    #[arg(skip)]
    #[serde(skip)]
    pub later: LaterOptions,
    #[arg(skip)]
    #[serde(skip)]
    pub home: Option<Home>,
    // The directory that this one is a copy of, for as long as that exists.
    #[arg(skip)]
    #[serde(skip)]
    pub original: Option<Original>,
    // The archive as a program gave it, if that was relative. Its option is made absolute at once.
    #[arg(skip)]
    #[serde(skip)]
    pub relative_archive: Option<PathBuf>,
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
    #[command(flatten)]
    #[serde(flatten)]
    pub options: Options,
}

impl Settings {
    /// Reads a file. If it is missing and `optional`, returns empty settings.
    pub fn read(path: &Path, optional: bool) -> anyhow::Result<Self> {
        Ok(Self::read_file(path, optional)?.0)
    }

    /// Reads the settings in a node's directory, if any. Also returns whether a start wrote them, as
    /// [`Self::are_kept`] does.
    pub(crate) fn read_kept(directory: &Path) -> anyhow::Result<(Self, bool)> {
        Self::read_file(&directory.join(KEPT), true)
    }

    /// Also returns whether the file begins with [`HEAD`].
    fn read_file(path: &Path, optional: bool) -> anyhow::Result<(Self, bool)> {
        let text = match text_file::read(path) {
            Err(error) if optional && error.kind() == ErrorKind::NotFound => {
                return Ok((Self::default(), false));
            }
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let settings = Self::parse(&text).with_context(|| path.display().to_string())?;
        Ok((settings, has_head(&text)))
    }

    /// Reads a configuration file. A relative path of a TLS file or `restore-identity` that is not found in the current
    /// directory is tried in the file's folder. If one is found there, the configuration was written for that folder,
    /// so relative archive locations are resolved against it too.
    pub fn read_config(path: &Path) -> anyhow::Result<Self> {
        let written = Self::read(path, false)?;
        let mut settings = written.clone();
        let folder = files::parent(path);
        let locate = |file: &Path| Some(folder.join(file)).filter(|beside| !file.exists() && beside.exists());
        settings.tls.relocate(locate);
        settings.relocate(&RESTORE_IDENTITY, locate);
        if settings != written {
            let locate =
                |place: &Path| Some(folder.join(place)).filter(|beside| beside.exists() || !place.exists());
            settings.relocate(&ARCHIVE, locate);
            settings.relocate(&RESTORE_FROM, locate);
        }
        Ok(settings)
    }

    /// Replaces the option's path if `locate` returns another.
    pub fn relocate(&mut self, setting: &Setting, locate: impl Fn(&Path) -> Option<PathBuf>) {
        // A colon may be that of a mistyped URL, which the start reports.
        let given = self.options.text(setting).filter(|it| !matches!(*it, "" | "off") && !it.contains(':'));
        if let Some(path) = given.and_then(|it| locate(it.as_ref())).as_deref().and_then(Path::to_str) {
            self.options.set(setting, path);
        }
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let known = Self::keys();
        let (text, later) = if has_head(text) {
            (&*compatibility::uncomment(text), LaterOptions::find(text, &known))
        } else {
            (text, LaterOptions::default())
        };
        let entries: BTreeMap<Spanned<String>, Value> =
            toml::from_str(text).map_err(|error| in_one_line(text, &error))?;
        let mut table = Table::new();
        // Check each entry separately, since an error for the whole table does not name the key.
        for (key, value) in &entries {
            let line = text_file::line_after(text.get(..key.span().start).unwrap_or_default());
            let key = known.iter().find(|it| letters(it) == letters(key.get_ref())).unwrap_or(key.get_ref());
            ensure!(
                known.contains(key) || later.keys().contains(key),
                "line {line}: expected one of {}, found '{:.80}'",
                known.join(", "),
                key.escape_debug().to_string()
            );
            // An empty path would mean the current directory.
            ensure!(
                key != "data" || value.as_str() != Some(""),
                "line {line}: data: expected a value, found none"
            );
            Table::from_iter([(key.clone(), value.clone())])
                .try_into::<Self>()
                .map_err(|error| anyhow!("line {line}: {key}: {:.200}", error.message()))?;
            let is_new = table.insert(key.clone(), value.clone()).is_none();
            ensure!(is_new, "line {line}: expected one {key}, found it in two spellings");
        }
        let settings: Self = table.try_into().map_err(|error| in_one_line(text, &error))?;
        let home = Home::parse(text);
        let original = Original::parse(text);
        Self { origins: Origins::parse(text), later, home, original, ..settings }.checked()
    }

    /// The keys of a configuration file.
    pub fn keys() -> Vec<String> {
        let options = Self::augment_args(Command::new("dqlite-node"));
        options.get_arguments().filter_map(|argument| argument.get_long()).map(str::to_owned).collect()
    }

    /// Validates the settings of one source, and trims the spaces around addresses.
    pub fn checked(mut self) -> anyhow::Result<Self> {
        self.join = addresses::split(&self.join);
        self.peers = addresses::split(&self.peers);
        ensure!(self.join.is_empty() || self.peers.is_empty(), "expected join or peers, found both");
        for address in [&mut self.address, &mut self.bind].into_iter().flatten() {
            *address = address.trim().to_owned();
        }
        Ok(self)
    }

    /// Fills in the settings that are unset here from `other`.
    pub fn or(self, other: Self) -> Self {
        let names_nodes = !self.join.is_empty() || !self.peers.is_empty();
        let (join, peers) = if names_nodes { (self.join, self.peers) } else { (other.join, other.peers) };
        Self {
            data: self.data.or(other.data),
            join,
            peers,
            origins: self.origins,
            later: self.later,
            home: self.home,
            original: self.original,
            relative_archive: self.relative_archive,
            address: self.address.or(other.address),
            bind: self.bind.or(other.bind),
            tls: if self.tls.is_empty() { other.tls } else { self.tls },
            options: self.options.or(other.options),
        }
    }

    /// Whether a start has kept settings in this directory. The user may have a file of the same name there.
    pub fn are_kept(directory: &Path) -> bool {
        text_file::read(&directory.join(KEPT)).is_ok_and(|text| has_head(&text))
    }

    /// Writes the settings into the node's directory.
    pub fn keep(&self, directory: &Path) -> anyhow::Result<()> {
        // A member no longer needs `peers`, since `join` has the addresses.
        let mut kept = Self { data: None, peers: Vec::new(), options: Options::default(), ..self.clone() };
        kept.tls.make_absolute()?;
        let options = self.options.stored_lines()? + self.later.stored_lines();
        // A server's home is taken only now, since its first start creates the directory.
        let has_archive = self.options.text(&ARCHIVE).is_some_and(|it| it != "off");
        let of_server = || Home::of(directory).filter(|_| has_archive).map(Home::of_server);
        let mut home = self.home.clone().or_else(of_server).as_ref().map(Home::comments).unwrap_or_default();
        home.extend(self.original.as_ref().map(Original::comment));
        let text = format!("{HEAD}{home}{}{}{options}", kept.origins.comments(), toml::to_string(&kept)?);
        let path = directory.join(KEPT);
        if text_file::read(&path).is_ok_and(|before| before == text) {
            return Ok(());
        }
        files::replace(&path, text.as_bytes(), 0o600)
    }
}

/// Whether the text begins with [`HEAD`], however an editor has saved it. Otherwise the options that another release
/// has stored in comments, such as the archive, would be dropped.
fn has_head(text: &str) -> bool {
    text.trim_start().starts_with(HEAD.trim_end())
}

/// A key without what distinguishes `log-level`, `LOG_LEVEL` and `logLevel`.
fn letters(key: &str) -> String {
    key.replace(['-', '_'], "").to_ascii_lowercase()
}

/// Formats a TOML error as one line with its line number. The parser's own message spans several lines.
fn in_one_line(text: &str, error: &toml::de::Error) -> anyhow::Error {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = text_file::line_after(before);
    let message = error.message().replace('\n', ", ");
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
        let line = parse("address = 'a:1'");
        let file = parse("address = 'b:1'\nbind = 'c:1'\njoin = ['d:1']");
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
        assert!(refused("join = 'a'\npeers = 'b'").starts_with("expected join or peers"));
        assert!(refused("\ndata = ''").starts_with("line 2: data: expected a value"));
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
    fn every_named_mode_of_reads_is_kept() {
        let place = tempfile::tempdir().unwrap();
        for (given, kept) in [("quorum", Some("quorum")), ("local", Some("local")), ("lease", Some("lease"))]
        {
            Settings::parse(&format!("reads = '{given}'")).unwrap().keep(place.path()).unwrap();
            let stored = Settings::read(&place.path().join(KEPT), false).unwrap();
            assert_eq!(stored.options.text(&dqlite_formats::settings::READS), kept);
        }
    }

    #[test]
    fn a_relative_file_is_beside_the_configuration_unless_the_current_directory_has_it() {
        let place = tempfile::tempdir().unwrap();
        let config = place.path().join("node.toml");
        std::fs::write(&config, "cert = 'node.crt'\nkey = 'Cargo.toml'\nca = 'missing'").unwrap();
        for name in ["node.crt", "Cargo.toml"] {
            std::fs::write(place.path().join(name), "").unwrap();
        }
        let settings = Settings::read_config(&config).unwrap();
        let found = settings.tls.paths().map(|(_, path)| path.clone().unwrap());
        assert_eq!(found, [place.path().join("node.crt"), "Cargo.toml".into(), "missing".into()]);
        let beside = place.path().join("backups");
        for (cert, archive, expected) in [
            ("node.crt", "backups", beside.to_str().unwrap()),
            ("node.crt", "s3://bucket/app", "s3://bucket/app"),
            ("node.crt", "off", "off"),
            ("Cargo.toml", "backups", "backups"),
        ] {
            std::fs::write(&config, format!("cert = '{cert}'\narchive = '{archive}'")).unwrap();
            assert_eq!(Settings::read_config(&config).unwrap().options.text(&ARCHIVE), Some(expected));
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

    #[test]
    fn options_that_were_stored_as_comments_are_read_and_stored_as_keys() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join(KEPT);
        let comments = "#++++ reads = \"local\"\n#+ voters = 5\n#+++ lead = \"avoid\"\n#++ archive-keep-for = \"1.5d\"\n";
        let keys = "reads = \"local\"\nvoters = 5\nlead = \"avoid\"\narchive-keep-for = \"1.5d\"\n";
        for end in ["\n", "\r\n", " \n"] {
            std::fs::write(&path, format!("{HEAD}{comments}").replace('\n', end)).unwrap();
            Settings::read(&path, false).unwrap().keep(place.path()).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{HEAD}{keys}"));
        }
    }

    #[test]
    fn a_value_with_one_reading_equals_its_clean_form() {
        for (clean, typed) in [
            ("voters = 5", "voters = ' 5'|voters = 5.0|Voters = 5"),
            ("log-level = 'warn'", "log_level = 'WARN'|logLevel = 'Warning '"),
            ("defensive = true", "defensive = 'True'|defensive = 'yes'|defensive = 1"),
            ("insecure = false", "insecure = 'false'|insecure = 'off'|insecure = 0"),
        ] {
            for text in typed.split('|') {
                assert_eq!(Settings::parse(text).unwrap(), Settings::parse(clean).unwrap(), "{text}");
            }
        }
        for text in ["voters = 3.5", "insecure = 2", "insecure = ''", "voters = 3\nVoters = 5"] {
            Settings::parse(text).unwrap_err();
        }
    }

    #[test]
    fn stored_options_keep_their_archive_when_an_editor_saves_them() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join(KEPT);
        let mut settings = Settings::parse("archive = '/backups'\nvoters = 5\nreads = 'local'").unwrap();
        settings.home = Home::of(place.path());
        for end in ["\r\n", " \n", "\n\n"] {
            settings.keep(place.path()).unwrap();
            std::fs::write(&path, std::fs::read_to_string(&path).unwrap().replace('\n', end)).unwrap();
            assert_eq!(Settings::read_kept(place.path()).unwrap(), (settings.clone(), true));
        }
    }
}
