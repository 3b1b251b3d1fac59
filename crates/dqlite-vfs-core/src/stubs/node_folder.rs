//! The folder of an embedded node, in which a file's name decides which database it is.
//!
//! `app.db` is the database `app`, and `app.stale=500,mode=ro.db` the same with options. A missing stub is written, so a
//! path works on every machine. A stub under another name is refused, and so is another file under a stub's name, which is
//! never touched.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use dqlite_os::access::folder;
use twox_hash::XxHash3_64;

use crate::base::error::{VfsError, code};
use crate::stubs::target::{Target, check_embedded_stub};
use crate::stubs::{implicit, stub};

/// Limit for a file name without `.db`. File systems allow 255 bytes, and the marker's longer name must fit
/// too.
pub const STEM_BYTES_MAX: usize = 240;

/// The stub for a database and its options.
#[derive(Debug, PartialEq, Eq)]
pub struct EmbeddedStub {
    stem: String,
    options: String,
}

impl EmbeddedStub {
    pub fn new(database: &str, options: &str) -> Self {
        Self { stem: folder::stem_of(database), options: options.to_owned() }
    }

    /// The content of the file.
    pub fn text(&self) -> String {
        let separator = if self.options.is_empty() { "" } else { "?" };
        format!("dqlite://@../{}{separator}{}\n", self.stem.replace('=', "%"), self.options)
    }

    /// Writes the stub into the folder of this data directory, unless it is there. Returns its path.
    pub fn write(&self, data: &Path) -> io::Result<PathBuf> {
        let path = self.write_files(data)?;
        self.file_names().iter().for_each(|name| implicit::forget(&path.with_file_name(name)));
        Ok(path)
    }

    fn write_files(&self, data: &Path) -> io::Result<PathBuf> {
        let text = self.text();
        let mut path = PathBuf::new();
        for name in self.file_names() {
            path = data.join(folder::NAME).join(name);
            write_file(&path, &text)
                .map_err(|it| io::Error::new(it.kind(), format!("{}: {it}", path.display())))?;
        }
        let needs_mark = check_embedded_stub(&text) == Ok(true);
        if needs_mark
            && let Err(error) = File::create_new(data.join(folder::COMMIT_MARK))
            && error.kind() != ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        Ok(path)
    }

    /// The stub's file names, with the preferred one last. One has a hash instead of the options, because
    /// these may not fit into a name, and because stored configurations may contain such a path.
    fn file_names(&self) -> Vec<String> {
        let Self { stem, options } = self;
        if options.is_empty() {
            return vec![format!("{stem}.db")];
        }
        let hash = format!(".{:016x}", XxHash3_64::oneshot(self.text().as_bytes()));
        let hashed = format!("{stem:.*}{hash}.db", STEM_BYTES_MAX - hash.len());
        let fits = stem.len() + options.len() < STEM_BYTES_MAX
            && options.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'=' | b'&' | b'.'));
        let mut names = vec![hashed];
        if fits {
            names.push(format!("{stem}.{}.db", options.replace('&', ",")));
        }
        names
    }

    fn has_name(&self, name: &str) -> bool {
        self.file_names().iter().any(|own| own == name)
    }

    fn of_name(name: &str) -> Option<Self> {
        let base = name.strip_suffix(".db")?;
        let (stem, options) = base.split_once('.').unwrap_or((base, ""));
        let stub = Self::new(&folder::database_of(stem)?, &options.replace(',', "&"));
        (stub.has_name(name) && check_embedded_stub(&stub.text()).is_ok()).then_some(stub)
    }
}

/// Before a main file is opened: in a node's folder, writes a missing stub, and refuses a copied or replaced one. Returns whether it
/// has written the stub.
pub fn prepare(path: &Path) -> Result<bool, VfsError> {
    let Some(data) = data_directory(path).filter(|data| data.join(folder::LOCK).exists()) else {
        return Ok(false);
    };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let refuse = |text: String| Err(VfsError::new(code::CANTOPEN, text));
    // This comes before the read, since another process may write the stub at any moment.
    let is_filled = has_content(path);
    if let Some(content) = stub::read(path) {
        return original_of(&name, &stub::decode(&content)).map_or(Ok(false), |database| {
            refuse(format!(
                "this is a copy of the stub of {database:?}, and would open that database: delete it, and copy the data \
                 with SQLite's backup API"
            ))
        });
    }
    match EmbeddedStub::of_name(&name) {
        Some(stub) if is_filled => refuse(format!(
            "expected the stub of {database:?}, found another file, whose commits would not reach the cluster: move the file \
             away. To import it, run `dqlite-node load --data {data:?} {database:?} FILE`, with --replace if the database \
             exists",
            database = folder::database_of(&stub.stem).unwrap_or_default()
        )),
        None if is_filled => Ok(false),
        Some(stub) => {
            // In this order, no failure leaves a stub that would pass for a backup.
            let written = implicit::record(path).and_then(|()| stub.write_files(data));
            written.map(|_| true).or_else(|error| refuse(format!("cannot write the stub: {error}")))
        }
        None if has_hash(&name) => refuse(
            "this name does not spell out its options: ask the node for the database's path".to_owned(),
        ),
        None => Ok(false),
    }
}

/// The advice for a path in a node's folder that this process may not look at.
pub fn explain_denial(path: &Path) -> Option<&'static str> {
    let is_denied = || path.metadata().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    (data_directory(path).is_some() && is_denied()).then_some(
        "only root and the user that started the node can open this: start the node after the process has changed its \
         user, and give that user the directory",
    )
}

fn data_directory(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| parent.ends_with(folder::NAME))?.parent()
}

/// Returns the database that a stub with this text opens, if the file name does not belong to that database.
fn original_of(name: &str, text: &str) -> Option<String> {
    let database =
        Target::parse(text, Path::new(folder::NAME)).ok().filter(|it| it.directory.is_some())?.database;
    let options = text.split_once('?').map_or("", |(_, rest)| rest.strip_suffix('\n').unwrap_or(rest));
    let is_named = ["", options].iter().any(|options| EmbeddedStub::new(&database, options).has_name(name));
    (!is_named).then_some(database)
}

fn has_hash(name: &str) -> bool {
    let middle = name.strip_suffix(".db").and_then(|base| base.split_once('.'));
    middle.is_some_and(|(_, hash)| hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn has_content(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.len() > 0)
}

fn write_file(path: &Path, text: &str) -> io::Result<()> {
    if has_content(path) {
        let refusal = "expected the database's stub, found another file: move it away; dqlite-node load imports SQLite files";
        return match stub::read(path) {
            Some(found) if found == text.as_bytes() => Ok(()),
            _ => Err(io::Error::other(refusal)),
        };
    }
    // Several processes may do this at once.
    let temporary = path.with_file_name(format!(".tmp{:016x}", getrandom::u64().map_err(io::Error::other)?));
    let mut file = File::create_new(&temporary)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| {
        file.set_permissions(Permissions::from_mode(0o644))?;
        // Sync before the rename, or a crash could leave the file with the wrong content.
        file.sync_all()?;
        fs::rename(&temporary, path)
    });
    // Ignore a failure to clean up, since the original error is more useful.
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use super::{EmbeddedStub, original_of};

    #[test]
    fn a_file_name_stands_for_one_stub() {
        for database in ["app", "App", "a.b", "=41", "../é ?#"] {
            for options in ["", "mode=ro", "stale=0.5s&connect=forever"] {
                let stub = EmbeddedStub::new(database, options);
                let names = stub.file_names();
                let text = stub.text();
                assert!(names.iter().all(|name| original_of(name, &text).is_none()), "{names:?}");
                assert_eq!(original_of("app.trial.db", &text).unwrap(), database);
                assert_eq!(EmbeddedStub::of_name(names.last().unwrap()), Some(stub));
            }
        }
        for name in
            ["lock", ".db", "App.db", "=61pp.db", "a=f.db", "=ff.db", "app..db", "app.old.db", "app.db.bak"]
        {
            assert_eq!(EmbeddedStub::of_name(name), None, "{name}");
        }
    }
}
