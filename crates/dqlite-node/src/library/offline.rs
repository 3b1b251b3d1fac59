//! Data directories of nodes that do not run, behind safe functions.
#![expect(unsafe_code, reason = "calls the C API")]

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::path::{Path, PathBuf};
use std::ptr::{NonNull, null_mut};

use anyhow::{Context, anyhow};

use super::server::{NodeInfo, text};

/// The library's own type.
#[repr(C)]
struct DqliteNode {
    _private: [u8; 0],
}

type FindingFunction = unsafe extern "C" fn(*mut c_void, *const c_char, *const c_char);

#[link(name = "dqlite")]
unsafe extern "C" {
    fn dqlite_node_create(
        id: u64,
        address: *const c_char,
        directory: *const c_char,
        node: *mut *mut DqliteNode,
    ) -> c_int;
    fn dqlite_generate_node_id(address: *const c_char) -> u64;
    fn dqlite_node_restore(
        node: *mut DqliteNode,
        names: *const *const c_char,
        files: *const *const c_char,
        n: c_uint,
    ) -> c_int;
    fn dqlite_node_recover_ext(node: *mut DqliteNode, infos: *mut NodeInfo, n: c_int) -> c_int;
    fn dqlite_node_errmsg(node: *mut DqliteNode) -> *const c_char;
    fn dqlite_node_destroy(node: *mut DqliteNode);
    fn dqlite_directory_export(
        directory: *const c_char,
        database: *const c_char,
        position: u64,
        file: *const c_char,
        f: FindingFunction,
        argument: *mut c_void,
    ) -> c_int;
    fn dqlite_directory_inspect(
        directory: *const c_char,
        id: u64,
        f: FindingFunction,
        argument: *mut c_void,
    ) -> c_int;
}

/// A node that does not run.
pub struct OfflineNode {
    node: NonNull<DqliteNode>,
    id: u64,
    address: CString,
}

impl OfflineNode {
    /// The node with this identity, whose data are in `directory`.
    pub fn new(id: u64, address: &str, directory: &Path) -> anyhow::Result<Self> {
        let (address, directory) = (text(address)?, path(directory)?);
        let mut node = null_mut();
        // SAFETY: two strings, and a place for the handle.
        let code = unsafe { dqlite_node_create(id, address.as_ptr(), directory.as_ptr(), &raw mut node) };
        let node = NonNull::new(node).context("the library could not create a node")?;
        let node = Self { node, id, address };
        node.check(code)?;
        Ok(node)
    }

    /// A node with an id that no cluster has: nodes of an old one must not take it for one of theirs.
    pub fn with_new_id(address: &str, directory: &Path) -> anyhow::Result<Self> {
        let name = text(address)?;
        // SAFETY: a string.
        Self::new(unsafe { dqlite_generate_node_id(name.as_ptr()) }, address, directory)
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// Makes the empty directory that of a new cluster with these databases: names, and SQLite files.
    pub fn restore(&mut self, databases: &[(Vec<u8>, PathBuf)]) -> anyhow::Result<()> {
        let names = databases.iter().map(|(name, _)| CString::new(&**name)).collect::<Result<Vec<_>, _>>()?;
        let files = databases.iter().map(|(_, file)| path(file)).collect::<anyhow::Result<Vec<_>>>()?;
        let pointers = |texts: &[CString]| texts.iter().map(|text| text.as_ptr()).collect::<Vec<_>>();
        let (names_at, files_at) = (pointers(&names), pointers(&files));
        let count = c_uint::try_from(databases.len())?;
        // SAFETY: a live node, and two arrays of `count` strings.
        let code =
            unsafe { dqlite_node_restore(self.node.as_ptr(), names_at.as_ptr(), files_at.as_ptr(), count) };
        self.check(code)
    }

    /// Makes the node the only member of its cluster.
    pub fn recover_alone(&mut self) -> anyhow::Result<()> {
        let address = self.address.as_ptr().expose_provenance() as u64;
        let mut own = NodeInfo { size: size_of::<NodeInfo>() as u64, id: self.id, address, role: 0 };
        // SAFETY: a live node, and one struct with a string that lives as long as the node.
        let code = unsafe { dqlite_node_recover_ext(self.node.as_ptr(), &raw mut own, 1) };
        self.check(code)
    }

    fn check(&self, code: c_int) -> anyhow::Result<()> {
        if code == 0 {
            return Ok(());
        }
        // SAFETY: a live node; the text is copied before the next call.
        let text = unsafe { CStr::from_ptr(dqlite_node_errmsg(self.node.as_ptr())) }.to_string_lossy();
        // The name of the function says nothing to users of the program.
        let rest = text.split_once("(): ").filter(|(name, _)| !name.contains(' ')).map(|(_, rest)| rest);
        Err(anyhow!("{}", rest.unwrap_or(&text)))
    }
}

impl Drop for OfflineNode {
    fn drop(&mut self) {
        // SAFETY: the handle is not used any more.
        unsafe { dqlite_node_destroy(self.node.as_ptr()) };
    }
}

/// Whether a node with this id, or 0 if it is not known, could start with the directory; and what it would find there:
/// kinds and texts.
pub fn inspect(directory: &Path, id: u64) -> anyhow::Result<(bool, Vec<(String, String)>)> {
    let directory = path(directory)?;
    let mut found = Vec::new();
    // SAFETY: a string, and a function with its argument, which are not used after the call.
    let code = unsafe { dqlite_directory_inspect(directory.as_ptr(), id, keep, (&raw mut found).cast()) };
    Ok((code == 0, found))
}

/// Writes a database of the directory to a new file, as of the entry at `position`, or the last one for 0. Returns
/// whether there is a file, and the findings: kinds and texts.
pub fn export(
    directory: &Path,
    database: &[u8],
    position: u64,
    file: &Path,
) -> anyhow::Result<(bool, Vec<(String, String)>)> {
    let (directory, database, file) = (path(directory)?, CString::new(database)?, path(file)?);
    let mut found: Vec<(String, String)> = Vec::new();
    // SAFETY: three strings, and a function with its argument, which are not used after the call.
    let code = unsafe {
        dqlite_directory_export(
            directory.as_ptr(),
            database.as_ptr(),
            position,
            file.as_ptr(),
            keep,
            (&raw mut found).cast(),
        )
    };
    Ok((code == 0, found))
}

/// Adds a finding to the list behind `found`.
unsafe extern "C" fn keep(found: *mut c_void, kind: *const c_char, text: *const c_char) {
    // SAFETY: the library passes on the argument of `inspect` or `export`, and two strings.
    let (found, kind, text) =
        unsafe { (&mut *found.cast::<Vec<(String, String)>>(), CStr::from_ptr(kind), CStr::from_ptr(text)) };
    found.push((kind.to_string_lossy().into_owned(), text.to_string_lossy().into_owned()));
}

fn path(path: &Path) -> anyhow::Result<CString> {
    text(path.to_str().context("a path in UTF-8 expected")?)
}
