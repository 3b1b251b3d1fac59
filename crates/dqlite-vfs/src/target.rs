//! Targets: which database of which cluster a file stands for.
//!
//! `dqlite://SERVER[,SERVER...]/DATABASE`, as the name of a file or as its content. Options may follow, as in a query:
//! `?stale=MS&wait=MS&cert=FILE&key=FILE&ca=FILE`.

use std::path::Path;
use std::time::Duration;

use crate::certificate::Certificate;

/// How each name of this kind begins.
pub const SCHEME: &str = "dqlite://";

/// The longest stub: SQLite's files are empty or longer. One of them must not even be opened here: with the close this
/// process would lose all its locks on it.
pub const STUB_BYTES_MAX: u64 = 511;

/// A database of a cluster, and how to use it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub servers: Vec<String>,
    pub database: String,
    /// How old a version may be that is read without asking the leader.
    pub stale: Duration,
    /// How long to wait for the write lock where the program has no busy handler.
    pub wait: Duration,
    pub certificate: Certificate,
}

impl Target {
    /// Reads a name or the content of a stub. Files that it names are looked for from `folder` on.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, String> {
        let expected = |what: &str| format!("dqlite://SERVER:PORT,.../DATABASE expected, {what} in '{text}'");
        let rest = text.trim().strip_prefix(SCHEME).ok_or_else(|| expected("found something else"))?;
        let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (servers, database) = place.rsplit_once('/').ok_or_else(|| expected("no database"))?;
        let servers: Vec<String> =
            servers.split(',').filter(|server| !server.is_empty()).map(str::to_owned).collect();
        if servers.is_empty() {
            return Err(expected("no server"));
        }
        if database.is_empty() {
            return Err(expected("no database"));
        }
        let mut target = Self {
            servers,
            database: database.to_owned(),
            stale: Duration::ZERO,
            wait: Duration::from_secs(10),
            certificate: Certificate::default(),
        };
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let ms = || {
                let ms = value.parse().map(Duration::from_millis);
                ms.map_err(|_| format!("{name}: milliseconds expected, found '{value}' in '{text}'"))
            };
            let file = Some(value).filter(|value| !value.is_empty()).map(|value| folder.join(value));
            match name {
                "stale" => target.stale = ms()?,
                "wait" => target.wait = ms()?,
                "cert" => target.certificate.cert = file,
                "key" => target.certificate.key = file,
                "ca" => target.certificate.ca = file,
                _ => return Err(format!("stale, wait, cert, key or ca expected, found '{option}'")),
            }
        }
        Ok(target)
    }

    /// What the file of this name stands for; `None` if it is an ordinary one.
    pub fn of(name: &str) -> Option<Result<Self, String>> {
        if name.starts_with(SCHEME) {
            return Some(Self::parse(name, Path::new("")));
        }
        let path = Path::new(name);
        let found = std::fs::metadata(path).ok()?;
        if !found.is_file() || !(SCHEME.len() as u64..=STUB_BYTES_MAX).contains(&found.len()) {
            return None;
        }
        let text = std::fs::read(path).ok().filter(|text| text.starts_with(SCHEME.as_bytes()))?;
        Some(Self::parse(&String::from_utf8_lossy(&text), path.parent().unwrap_or(path)))
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use super::Target;

    fn parse(text: &str) -> Result<Target, String> {
        Target::parse(text, Path::new("/app"))
    }

    #[test]
    fn a_stub_names_servers_and_a_database() {
        let target =
            parse("dqlite://10.0.0.1:9001,b:9/app?stale=100&wait=0&cert=1.crt&key=/etc/1.key\n").unwrap();
        assert_eq!((target.servers.len(), target.database.as_str()), (2, "app"));
        assert_eq!((target.stale, target.wait), (Duration::from_millis(100), Duration::ZERO));
        let files = [target.certificate.cert, target.certificate.key, target.certificate.ca];
        assert_eq!(
            files,
            ["/app/1.crt", "/etc/1.key", ""]
                .map(|file| Some(PathBuf::from(file)).filter(|_| !file.is_empty()))
        );
    }

    #[test]
    fn what_is_missing_is_named() {
        for (text, missing) in [
            ("dqlite://10.0.0.1:9001", "no database"),
            ("dqlite:///app", "no server"),
            ("dqlite://a:1/", "no database"),
            ("dqlite://a:1/app?stale=x", "stale: milliseconds expected"),
            ("dqlite://a:1/app?old=1", "stale, wait, cert, key or ca expected"),
            ("http://a", "something else"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(missing), "{error}");
        }
    }

    #[test]
    fn ordinary_files_and_missing_ones_are_no_stubs() {
        let path = std::env::temp_dir().join(format!("stub-{}", std::process::id()));
        let name = path.to_str().unwrap();
        assert!(Target::of(name).is_none());
        let long = |bytes| format!("{:b<bytes$}", "dqlite://a/");
        for (content, stub) in [
            ("", false),
            ("dqlite:/", false),
            ("SQLite format 3\0", false),
            ("dqlite://a/b", true),
            (&long(511), true),
            (&long(512), false),
        ] {
            std::fs::write(&path, content).unwrap();
            assert_eq!(Target::of(name).is_some(), stub, "{content}");
        }
        std::fs::remove_file(&path).unwrap();
    }
}
