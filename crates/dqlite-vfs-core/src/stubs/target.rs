//! Targets: which database of which cluster a file stands for.
//!
//! `dqlite://SERVER[,SERVER...]/DATABASE`, as the name of a file or as its content. Options may follow, as in a query:
//! `?stale=MS&wait=MS&connect=MS&mode=ro&provisional&cert=FILE&key=FILE&ca=FILE`.
//!
//! The server `@..` is the embedded node whose data directory contains the stub's folder.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_formats::settings::Unit;
use dqlite_formats::text::parse_switch;
use percent_encoding::percent_decode_str;

use super::certificate::Certificate;
use super::stub::{self, SCHEME};

const EMBEDDED: &str = "@..";

/// How long to look for a leader, unless the URL says otherwise: several elections.
pub const CONNECT: Duration = Duration::from_secs(15);

/// Bounds for the time to look for a leader. The minimum lets each server answer once, and the maximum avoids
/// overflowing the clock.
pub const CONNECT_RANGE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(1 << 32));

/// A database of a cluster, and how to use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub servers: Vec<String>,
    /// The data directory of an embedded node, which takes the place of servers and certificate.
    pub directory: Option<PathBuf>,
    pub database: String,
    /// The name with comments and escapes taken literally, if it differs from `database`. Release 2 has stored data
    /// under such names.
    pub literal: Option<String>,
    /// The maximum age of a version that is read without asking the leader.
    pub stale: Duration,
    /// `stale=forever`: the local node's version may have any age. Reads from the leader are never stale then.
    pub allows_any_age: bool,
    /// How long to wait for the write lock where the program has no busy handler.
    pub wait: Duration,
    /// How long to look for a leader.
    pub connect: Duration,
    pub is_read_only: bool,
    /// Write transactions may build on commits that are still being replicated.
    pub is_provisional: bool,
    pub certificate: Certificate,
}

impl Target {
    /// Parses a URL or the content of a stub. File names in it are relative to `folder`.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, String> {
        let url = stub::url(text)?;
        let expected =
            |what: &str| format!("expected dqlite://SERVER:PORT,.../DATABASE, found {what} in {url:?}");
        let rest = match url.get(SCHEME.len()..) {
            Some(rest) if stub::is_url(url.as_bytes()) => rest,
            _ => return Err(expected("something else")),
        };
        let (servers, database, options) = split(rest).ok_or_else(|| expected("no database"))?;
        let servers = servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        let servers = servers.map(str::to_owned).collect::<Vec<_>>();
        let database = unescape(database.trim());
        if servers.is_empty() {
            return Err(expected("no server"));
        }
        if database.is_empty() {
            return Err(expected("no database"));
        }
        let directory = if servers == [EMBEDDED] {
            Some(folder.parent().ok_or_else(|| expected("no data directory"))?.to_owned())
        } else {
            None
        };
        let mut target = Self {
            servers,
            literal: literal(text)
                .filter(|literal| directory.is_none() && *literal != database)
                .map(str::to_owned),
            directory,
            database,
            stale: Duration::ZERO,
            allows_any_age: false,
            wait: Duration::from_secs(10),
            connect: CONNECT,
            is_read_only: false,
            is_provisional: false,
            certificate: Certificate::default(),
        };
        for option in options.split('&').map(str::trim).filter(|option| !option.is_empty()) {
            target.set(option, folder)?;
        }
        Ok(target)
    }

    fn set(&mut self, option: &str, folder: &Path) -> Result<(), String> {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let expected = |what: &str| format!("{name}: expected {what}, found {value:?}");
        let ms = |what: &str| {
            Unit::Milliseconds.parse(value).map(Duration::from_millis).map_err(|_| expected(what))
        };
        match (name, value) {
            ("stale", "forever") if self.directory.is_some() => {
                self.stale = Duration::ZERO;
                self.allows_any_age = true;
            }
            ("stale", _) => {
                self.stale = ms("milliseconds or a duration such as 5s")?;
                self.allows_any_age = false;
            }
            ("wait", _) => self.wait = ms("milliseconds or a duration such as 5s")?,
            ("connect", "forever") => self.connect = CONNECT_RANGE.1,
            ("connect", _) => {
                self.connect = ms("milliseconds, a duration such as 5s, or 'forever'")?
                    .clamp(CONNECT_RANGE.0, CONNECT_RANGE.1);
            }
            ("mode", "ro" | "rw") => self.is_read_only = value == "ro",
            ("mode", _) => return Err(expected("'ro' or 'rw'")),
            ("provisional", "") if option == name => self.is_provisional = true,
            ("provisional", _) => {
                self.is_provisional = parse_switch(value).ok_or_else(|| expected("'true' or 'false'"))?;
            }
            ("cert", _) => self.certificate.cert = file(folder, value),
            ("key", _) => self.certificate.key = file(folder, value),
            ("ca", _) => self.certificate.ca = file(folder, value),
            _ => {
                let option = option.escape_debug();
                return Err(format!(
                    "expected provisional, stale, wait, connect, mode, cert, key or ca, found '{option}'"
                ));
            }
        }
        Ok(())
    }
}

/// Checks the text of an embedded node's stub. Returns whether it has `stale=forever`.
pub fn check_embedded_stub(text: &str) -> Result<bool, String> {
    if text.len() as u64 > stub::BYTES_MAX {
        return Err(format!("expected a stub of at most {} bytes, found {}", stub::BYTES_MAX, text.len()));
    }
    let target = Target::parse(text, Path::new("data/stubs"))?;
    if target.certificate != Certificate::default() {
        return Err(
            "expected provisional, stale, wait, connect or mode: cert, key and ca are options of the node"
                .to_owned(),
        );
    }
    Ok(target.allows_any_age)
}

/// Servers, database and options.
fn split(rest: &str) -> Option<(&str, &str, &str)> {
    let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
    place.rsplit_once('/').map(|(servers, database)| (servers, database, options))
}

/// The database name with comments and escapes taken literally, unless servers would refuse it. A name that
/// lies within a comment is ignored, since the comment may hold the URL of another database.
fn literal(text: &str) -> Option<&str> {
    let (servers, name, _) = split(text.trim().strip_prefix(SCHEME)?)?;
    let is_refused = name.is_empty()
        || name == ":memory:"
        || name.contains('\0')
        || name.ends_with("-wal")
        || name.ends_with("-journal")
        || (name.starts_with("file:") && name.contains('%'));
    (!is_refused && !servers.contains('#')).then_some(name)
}

/// Decodes percent escapes. If the result is not UTF-8, the text is taken literally.
fn unescape(text: &str) -> String {
    percent_decode_str(text).decode_utf8().map_or_else(|_| text.to_owned(), String::from)
}

/// The file that an option names.
fn file(folder: &Path, value: &str) -> Option<PathBuf> {
    (!value.is_empty()).then(|| folder.join(unescape(value)))
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use super::{CONNECT, CONNECT_RANGE, Target};

    fn parse(text: &str) -> Result<Target, String> {
        Target::parse(text, Path::new("/app"))
    }

    #[test]
    fn a_stub_names_servers_and_a_database() {
        let target =
            parse("dqlite://10.0.0.1:9001,b:9/app?stale=100&wait=0&cert=1.crt&key=/etc/1.key\n").unwrap();
        assert_eq!((target.servers.len(), target.database.as_str()), (2, "app"));
        assert_eq!((target.stale, target.wait), (Duration::from_millis(100), Duration::ZERO));
        assert_eq!((target.connect, target.is_read_only), (CONNECT, false));
        let files = [target.certificate.cert, target.certificate.key, target.certificate.ca];
        assert_eq!(
            files,
            ["/app/1.crt", "/etc/1.key", ""].map(|file| (!file.is_empty()).then(|| PathBuf::from(file)))
        );
        let target = parse("DQLite://a:1, b:2/app ?mode=ro&connect=forever&ca=my%20ca # note").unwrap();
        assert_eq!((target.connect, target.is_read_only), (CONNECT_RANGE.1, true));
        assert_eq!(target.servers, ["a:1", "b:2"]);
        assert_eq!(target.certificate.ca, Some("/app/my ca".into()));
    }

    #[test]
    fn a_name_that_earlier_releases_read_differently_is_kept() {
        for (text, database, literal) in [
            ("dqlite://a/app\n", "app", None),
            ("dqlite://a/app#1", "app#1", None),
            ("dqlite://a/100%", "100%", None),
            ("dqlite://a/%ff", "%ff", None),
            ("dqlite://a/my%20app", "my app", Some("my%20app")),
            ("dqlite://a/app #1\n", "app", Some("app #1")),
            ("dqlite://a/app\n# no-wal", "app", None),
            ("dqlite://a/app\n# dqlite://a/staging", "app", None),
            ("dqlite://a/app # see docs/a", "app", None),
            ("# note\ndqlite://a/a%2Fb", "a/b", None),
        ] {
            let target = parse(text).unwrap();
            assert_eq!((&*target.database, target.literal.as_deref()), (database, literal), "{text}");
        }
    }

    #[test]
    fn the_stub_of_an_embedded_node_names_the_directory_above_its_folder() {
        let parse = |folder| Target::parse("dqlite://@../my%20app", Path::new(folder));
        let target = parse("/a/databases").unwrap();
        assert_eq!((target.directory.as_deref(), &target.literal), (Some(Path::new("/a")), &None));
        assert_ne!(target, parse("/b/databases").unwrap());
        assert!(parse("").unwrap_err().contains("no data directory"));
    }

    #[test]
    fn what_is_missing_is_named() {
        for (text, missing) in [
            ("dqlite://10.0.0.1:9001", "no database"),
            ("dqlite:///app", "no server"),
            ("dqlite://a:1/", "no database"),
            ("dqlite://a:1/ # app", "no database"),
            ("dqlite://a:1/app?stale=x", "stale: expected milliseconds or a duration such as 5s"),
            (
                "dqlite://a:1/app?connect=-1",
                "connect: expected milliseconds, a duration such as 5s, or 'forever'",
            ),
            ("dqlite://a:1/app?mode=r", "mode: expected 'ro' or 'rw'"),
            ("dqlite://a:1/app?old=1", "expected provisional, stale, wait, connect, mode, cert, key or ca"),
            ("http://a", "something else"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn provisional_is_a_choice() {
        let chosen = |options| parse(&format!("dqlite://a:1/app?{options}")).ok().map(|it| it.is_provisional);
        assert_eq!(["provisional", "provisional=true&wait=1", "provisional=1"].map(chosen), [Some(true); 3]);
        assert_eq!(["", "provisional=false"].map(chosen), [Some(false); 2]);
        assert_eq!(["provisional=", "provisional=maybe"].map(chosen), [None; 2]);
    }

    #[test]
    fn durations_take_units() {
        let parse =
            |options| super::Target::parse(&format!("dqlite://a:1/app?{options}"), Path::new("")).unwrap();
        assert_eq!(parse("stale=0.5s&wait=1m&connect=2000ms"), parse("stale=500&wait=60000&connect=2000"));
    }
}
