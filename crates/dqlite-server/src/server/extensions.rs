//! `--extension`: the SQLite extensions that every connection of the node gets.
//!
//! Each file is loaded once and never unloaded, so all connections get the same code even if the file is replaced. Its
//! entry point is called directly: `sqlite3_load_extension` goes through the node's VFS, which loads no code.
#![expect(unsafe_code, reason = "loads native code into connections of the library")]

use std::env::consts::{ARCH, DLL_SUFFIX, OS};
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fs;
use std::path::Path;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

use anyhow::{Context, ensure};
use dqlite::admin::{Extensions, ProcessMutex, install_extensions};
use libsqlite3_sys as ffi;
use twox_hash::XxHash3_64;

type EntryPoint =
    unsafe extern "C" fn(*mut ffi::sqlite3, *mut *mut c_char, *const ffi::sqlite3_api_routines) -> c_int;

/// The files of the first node that had any. The library has one list for the process.
static INSTALLED: ProcessMutex<Vec<String>> = ProcessMutex::new(Vec::new());

/// The table of SQLite's functions, which an entry point needs.
static API: AtomicPtr<ffi::sqlite3_api_routines> = AtomicPtr::new(null_mut());

/// Tests each extension on an empty database, then registers them with the library.
pub fn install(paths: &[&str]) -> anyhow::Result<()> {
    let mut installed = INSTALLED.lock();
    if paths.is_empty() || *installed == paths {
        return Ok(());
    }
    ensure!(
        installed.is_empty(),
        "--extension: expected those of this process's other nodes, {}",
        installed.join(",")
    );
    let probe = open_probe()?;
    let open =
        |path: &&str| Extension::open(path).with_context(|| format!("--extension: cannot load {path}"));
    let files = paths.iter().map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let describe =
        |file: &Extension| format!("{}/{OS}-{ARCH}/{:016x}", file.name.replace(',', "_"), file.checksum);
    let list = ExtensionList { description: files.iter().map(describe).collect::<Vec<_>>().join(","), files };
    // SAFETY: the connection is open, and no other thread has it.
    unsafe { list.load(probe.0) }.map_err(anyhow::Error::msg)?;
    install_extensions(Box::new(list));
    installed.extend(paths.iter().copied().map(str::to_owned));
    Ok(())
}

/// A connection, or null.
struct Probe(*mut ffi::sqlite3);

impl Drop for Probe {
    fn drop(&mut self) {
        // SAFETY: nothing else closes it, and SQLite ignores null.
        unsafe { ffi::sqlite3_close(self.0) };
    }
}

/// Opens an empty database, and sets [`API`], which SQLite passes only to entry points.
fn open_probe() -> anyhow::Result<Probe> {
    extern "C" fn note_api(
        _: *mut ffi::sqlite3,
        _: *mut *mut c_char,
        api: *const ffi::sqlite3_api_routines,
    ) -> c_int {
        API.store(api.cast_mut(), Ordering::Release);
        ffi::SQLITE_OK
    }
    let entry_point: EntryPoint = note_api;
    let mut probe = Probe(null_mut());
    // SAFETY: the entry point does not call SQLite, and the name is NUL-terminated.
    let codes = unsafe {
        let registered = ffi::sqlite3_auto_extension(Some(entry_point));
        let opened = ffi::sqlite3_open(c":memory:".as_ptr(), &raw mut probe.0);
        ffi::sqlite3_cancel_auto_extension(Some(entry_point));
        [registered, opened]
    };
    ensure!(
        codes == [ffi::SQLITE_OK; 2],
        "--extension: SQLite cannot open an empty database, codes {codes:?}"
    );
    ensure!(
        !API.load(Ordering::Acquire).is_null(),
        "--extension: this SQLite was built without loadable extensions"
    );
    Ok(probe)
}

struct ExtensionList {
    files: Vec<Extension>,
    description: String,
}

impl Extensions for ExtensionList {
    fn description(&self) -> &str {
        &self.description
    }

    unsafe fn load(&self, db: *mut ffi::sqlite3) -> Result<(), String> {
        for Extension { name, entry_point, .. } in &self.files {
            let mut message = null_mut();
            // SAFETY: the caller's contract; `API` is set before a list exists. A message is NUL-terminated, and ours to free.
            unsafe {
                let code = entry_point(db, &raw mut message, API.load(Ordering::Acquire));
                if ![ffi::SQLITE_OK, ffi::SQLITE_OK_LOAD_PERMANENTLY].contains(&code) {
                    let reason =
                        CStr::from_ptr(if message.is_null() { ffi::sqlite3_errstr(code) } else { message });
                    let text =
                        format!("the extension {name} failed to initialise: {}", reason.to_string_lossy());
                    ffi::sqlite3_free(message.cast());
                    return Err(text);
                }
            }
        }
        Ok(())
    }
}

struct Extension {
    /// The file's name up to its first dot.
    name: String,
    checksum: u64,
    entry_point: EntryPoint,
}

impl Extension {
    fn open(given: &str) -> anyhow::Result<Self> {
        // As in SQLite, the suffix is optional.
        let suffixed = format!("{given}{DLL_SUFFIX}");
        let file = [given, &suffixed].into_iter().find(|it| Path::new(it).is_file()).unwrap_or(given);
        ensure!(fs::metadata(file)?.is_file(), "expected a regular file");
        let name = file.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
        let path = CString::new(file)?;
        let symbols = entry_point_names(name);
        // SAFETY: the operator vouches that the file is an extension, whose entry point has this type. After a failure,
        // `dlerror` returns a NUL-terminated text.
        let entry_point = unsafe {
            let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_GLOBAL);
            ensure!(!library.is_null(), "{}", CStr::from_ptr(libc::dlerror()).to_string_lossy());
            symbols.iter().find_map(|symbol| {
                let address = libc::dlsym(library, CString::new(symbol.as_str()).ok()?.as_ptr());
                std::mem::transmute::<*mut c_void, Option<EntryPoint>>(address)
            })
        };
        let entry_point =
            entry_point.with_context(|| format!("expected a function {}", symbols.join(" or ")))?;
        Ok(Self { name: name.to_owned(), checksum: XxHash3_64::oneshot(&fs::read(file)?), entry_point })
    }
}

/// The entry points to try: those that SQLite documents, then one that keeps the digits in the file's name.
fn entry_point_names(name: &str) -> Vec<String> {
    let name = name.to_ascii_lowercase();
    let characters = || name.strip_prefix("lib").unwrap_or(&name).chars().filter(char::is_ascii_alphanumeric);
    let stems = [
        "extension".to_owned(),
        characters().filter(char::is_ascii_alphabetic).collect(),
        characters().collect(),
    ];
    let mut names = stems.map(|stem| format!("sqlite3_{stem}_init")).to_vec();
    names.dedup();
    names
}
