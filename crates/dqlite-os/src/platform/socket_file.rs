//! Socket files, which stand for `@NAME` where there are no abstract sockets.
//!
//! The paths are those that go-dqlite dials there. Go passes an address to the system unchanged, so the client and the
//! driver dial the file `@NAME` in the working directory. The package `app` binds `@dqlite-ID` and dials `dqlite-ID`,
//! so such a name also gets a link without the `@`. A `NAME` that starts with `/` is a path.
//!
//! Like an abstract name, a path is taken for as long as its socket is open: the file that a killed process has left
//! is replaced. No other kind of file is ever removed.

use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{self, Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::net::{SocketAddrUnix, bind, connect};

use super::posix::private_file;

/// The longest path of a socket. The BSDs need a byte for a NUL.
const PATH_BYTES_MAX: usize = if cfg!(target_os = "linux") { 108 } else { 103 };

/// The start of the names that go-dqlite's `app` dials without the `@`.
const LINKED_PREFIX: &[u8] = b"@dqlite-";

/// The file of a bound socket, which is removed when this is dropped.
#[derive(Debug)]
pub struct SocketFile {
    /// Absolute: the program may change its working directory.
    path: PathBuf,
    link: Option<PathBuf>,
    /// Tells the file from one that has replaced it.
    identity: (u64, u64),
    /// A forked process leaves the file to this one.
    owner: u32,
}

impl SocketFile {
    /// The path that stands for `@NAME`.
    pub fn path_of(name: &[u8]) -> PathBuf {
        let in_working_directory = || {
            let flat = name.iter().map(|byte| if *byte == b'/' { b'%' } else { *byte });
            b"@".iter().copied().chain(flat).collect()
        };
        OsString::from_vec(if name.starts_with(b"/") { name.to_vec() } else { in_working_directory() }).into()
    }

    /// Binds the socket to the path. Only this user may connect.
    ///
    /// # Errors
    /// `AddrInUse` if an open socket has the path. The text of each error names the path.
    pub fn bind(socket: BorrowedFd<'_>, path: &Path) -> io::Result<Self> {
        Self::create(socket, path).map_err(|error| {
            let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
            io::Error::new(error.kind(), format!("socket file '{}': {error}", path.display()))
        })
    }

    fn create(socket: BorrowedFd<'_>, path: &Path) -> io::Result<Self> {
        let bytes = path.as_os_str().len();
        if bytes > PATH_BYTES_MAX {
            let text = format!("expected a path of at most {PATH_BYTES_MAX} bytes, found {bytes}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        let address = SocketAddrUnix::new(path)?;
        let path = path::absolute(path)?;
        match bind(socket, &address) {
            Err(Errno::ADDRINUSE) => {
                remove_if_stale(&path, &address)?;
                bind(socket, &address)?;
            }
            bound => bound?,
        }
        let identity = identity(&fs::symlink_metadata(&path)?);
        let mut file = Self { path, link: None, identity, owner: std::process::id() };
        // The socket does not listen yet, so no client can have connected.
        fs::set_permissions(&file.path, Permissions::from_mode(0o600))?;
        file.link = link_without_at(&file.path)?;
        Ok(file)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let is_ours = fs::symlink_metadata(&self.path).is_ok_and(|found| identity(&found) == self.identity);
        if !is_ours || self.owner != std::process::id() {
            return;
        }
        // The link first: the next owner of the name would take it over.
        let link = self.link.iter().filter(|link| points_to(link, &self.path));
        for path in link.chain([&self.path]) {
            if let Err(error) = fs::remove_file(path) {
                log::debug!("'{}' was not removed: {error}", path.display());
            }
        }
    }
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Removes the file if its socket is closed. A lock keeps two processes from both finding it stale: the second would
/// remove the first one's new file.
fn remove_if_stale(path: &Path, address: &SocketAddrUnix) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => return Err(in_the_way("a socket", path)),
        Ok(_) | Err(_) => {}
    }
    let mut lock_path = path.as_os_str().to_owned();
    lock_path.push(".dqlite-lock");
    let lock = private_file().create(true).custom_flags(libc::O_NOFOLLOW).open(&lock_path)?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) if lock.metadata()?.nlink() > 0 => {}
        // Another process is replacing the file, or has just done so.
        Ok(()) | Err(Errno::WOULDBLOCK) => return Err(Errno::ADDRINUSE.into()),
        Err(error) => return Err(error.into()),
    }
    // A stream would also be refused by a socket that does not listen yet, or whose queue is full. A datagram socket
    // gets `EPROTOTYPE` from those.
    let removed = UnixDatagram::unbound().and_then(|probe| match connect(&probe, address) {
        Err(Errno::CONNREFUSED) => fs::remove_file(path),
        // The next `bind` reports what is there.
        Ok(()) | Err(_) => Ok(()),
    });
    removed.and(fs::remove_file(&lock_path))
}

/// Links `dqlite-ID` to `@dqlite-ID`. Another file of that name would get the connections, so it is an error.
fn link_without_at(path: &Path) -> io::Result<Option<PathBuf>> {
    let Some(name) = path.file_name().filter(|name| name.as_bytes().starts_with(LINKED_PREFIX)) else {
        return Ok(None);
    };
    let link = path.with_file_name(OsString::from_vec(name.as_bytes().iter().skip(1).copied().collect()));
    match symlink(name, &link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        Err(_) if !points_to(&link, path) => Err(in_the_way("a link to the socket", &link)),
        Ok(()) | Err(_) => Ok(Some(link)),
    }
}

fn points_to(link: &Path, path: &Path) -> bool {
    fs::read_link(link).is_ok_and(|target| Some(target.as_os_str()) == path.file_name())
}

fn in_the_way(expected: &str, path: &Path) -> io::Error {
    let text = format!("expected {expected} or nothing at '{}', found another file", path.display());
    io::Error::new(io::ErrorKind::AlreadyExists, text)
}

#[cfg(test)]
mod tests {
    use std::os::fd::{AsFd, OwnedFd};
    use std::os::unix::net::UnixStream;
    use std::sync::Barrier;

    use rustix::net::{AddressFamily, listen};

    use super::*;
    use crate::platform::stream_socket;

    fn bound(path: &Path) -> io::Result<(SocketFile, OwnedFd)> {
        let socket = stream_socket(AddressFamily::UNIX).unwrap();
        Ok((SocketFile::bind(socket.as_fd(), path)?, socket))
    }

    /// Leaves what a killed process leaves.
    fn abandon(path: &Path) {
        std::mem::forget(bound(path).unwrap().0);
    }

    fn names(directory: &Path) -> Vec<OsString> {
        let mut names: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_name_stands_for_the_path_that_go_dials() {
        for (name, path) in [("1", "@1"), ("a b", "@a b"), ("../a/b", "@..%a%b"), ("/run/a", "/run/a")] {
            assert_eq!(SocketFile::path_of(name.as_bytes()), Path::new(path));
        }
    }

    #[test]
    fn the_file_and_its_link_are_private_and_go_with_the_socket() {
        let place = tempfile::tempdir().unwrap();
        let plain = bound(&place.path().join("@1")).unwrap();
        let (file, socket) = bound(&place.path().join("@dqlite-1")).unwrap();
        listen(&socket, 8).unwrap();
        assert_eq!(names(place.path()), ["@1", "@dqlite-1", "dqlite-1"]);
        for name in ["@dqlite-1", "dqlite-1"] {
            UnixStream::connect(place.path().join(name)).unwrap();
            assert_eq!(fs::metadata(place.path().join(name)).unwrap().mode() & 0o777, 0o600);
        }
        drop((plain, file));
        assert_eq!(names(place.path()), [""; 0]);
    }

    #[test]
    fn an_open_socket_keeps_its_path_whether_it_listens_or_not() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("@dqlite-1");
        let (_file, socket) = bound(&path).unwrap();
        assert_eq!(bound(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        listen(&socket, 8).unwrap();
        assert_eq!(bound(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        UnixStream::connect(place.path().join("dqlite-1")).unwrap();
        assert_eq!(names(place.path()), ["@dqlite-1", "dqlite-1"]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the test")]
    fn exactly_one_of_those_that_find_a_stale_file_gets_it() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("@dqlite-1");
        let start = Barrier::new(4);
        for _ in 0..20 {
            abandon(&path);
            let race = || {
                start.wait();
                bound(&path).inspect_err(|error| assert_eq!(error.kind(), io::ErrorKind::AddrInUse)).ok()
            };
            let won: Vec<_> = std::thread::scope(|scope| {
                [(); 4].map(|()| scope.spawn(race)).into_iter().filter_map(|it| it.join().unwrap()).collect()
            });
            assert_eq!(won.len(), 1);
            listen(&won[0].1, 8).unwrap();
            UnixStream::connect(place.path().join("dqlite-1")).unwrap();
        }
        assert_eq!(names(place.path()), [""; 0]);
    }

    #[test]
    fn other_files_are_never_removed() {
        let place = tempfile::tempdir().unwrap();
        let at = |name: &str| place.path().join(name);
        for (name, theirs) in [("@1", "@1"), ("@dqlite-2", "dqlite-2")] {
            fs::write(at(theirs), "theirs").unwrap();
            let text = bound(&at(name)).unwrap_err().to_string();
            assert!(text.ends_with(&format!("/{theirs}', found another file")), "{text}");
        }
        assert_eq!(names(place.path()), ["@1", "dqlite-2"]);

        let (replaced, _socket) = bound(&at("@3")).unwrap();
        fs::rename(at("@1"), at("@3")).unwrap();
        let (mut inherited, _socket) = bound(&at("@4")).unwrap();
        inherited.owner += 1;
        drop((replaced, inherited));
        assert_eq!(names(place.path()), ["@3", "@4", "dqlite-2"]);
    }

    #[test]
    fn a_refusal_names_the_path_and_the_cause() {
        let place = tempfile::tempdir().unwrap();
        let text = bound(&place.path().join("none/a")).unwrap_err().to_string();
        assert!(text.contains("/none/a': No such file"), "{text}");
        let text = bound(Path::new(&"n".repeat(PATH_BYTES_MAX + 1))).unwrap_err().to_string();
        assert!(text.ends_with(&format!("bytes, found {}", PATH_BYTES_MAX + 1)), "{text}");
    }
}
