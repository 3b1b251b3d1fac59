//! Error texts of the C API: every function in every way in which it can fail here, with its code and a text
//! that helps the operator. The text is in `dqlite_node_errmsg` where the header says so. Else it is in the
//! log, and the message does not change: programs rely on that.
//!
//! Only one test, since log and environment are shared by the process.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]
#![allow(unsafe_code, reason = "calls what is exported to C")]
#![allow(clippy::disallowed_methods, reason = "makes data directories that are damaged")]

use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::ptr::{null, null_mut};
use std::sync::Mutex;

use dqlite::ffi::config::*;
use dqlite::ffi::extensions::*;
use dqlite::ffi::handle::{dqlite_node, dqlite_node_info, dqlite_node_info_ext, dqlite_server};
use dqlite::ffi::node::*;
use dqlite::ffi::offline::*;
use dqlite::ffi::recover::*;
use dqlite::ffi::server::*;
use tempfile::TempDir;

#[path = "../support/mod.rs"]
mod support;

/// Functions that cannot fail, or report failures in another way.
const CANNOT_FAIL: [&str; 10] = [
    "dqlite_generate_node_id",
    "dqlite_node_destroy",
    "dqlite_node_errmsg",
    "dqlite_node_get_bind_address",
    "dqlite_server_destroy",
    "dqlite_server_errcode",
    "dqlite_server_errmsg",
    "dqlite_server_get_id",
    "dqlite_version_number",
    "dqlite_version_string",
];

/// The log lines since they were taken last.
static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Keep;

impl log::Log for Keep {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.lock().unwrap().push(record.args().to_string());
    }

    fn flush(&self) {}
}

/// The functions that were called and failed as expected.
#[derive(Default)]
struct Table {
    called: BTreeSet<String>,
    rows: usize,
}

fn message(node: *mut dqlite_node) -> String {
    // SAFETY: null or a live handle; the text ends with a NUL.
    unsafe { CStr::from_ptr(dqlite_node_errmsg(node)) }.to_str().unwrap().to_owned()
}

impl Table {
    fn note(&mut self, call: &str) {
        self.called.insert(format!("dqlite_{call}"));
        self.rows += 1;
        LINES.lock().unwrap().clear();
    }

    /// A failure with a message: the beginning of its text, and a part of the rest.
    #[track_caller]
    fn says(
        &mut self,
        call: &str,
        node: *mut dqlite_node,
        (expected, found): (c_int, c_int),
        parts: &[&str],
    ) {
        let text = message(node);
        assert_eq!(found, expected, "{call}: {text}");
        assert!(text.starts_with(parts[0]), "{call}: '{}' expected first, found '{text}'", parts[0]);
        for part in &parts[1..] {
            assert!(text.contains(part), "{call}: '{part}' expected, found '{text}'");
        }
        let specific = text.trim_end_matches([' ', ':']).len() > parts[0].trim_end_matches([' ', ':']).len();
        assert!(specific || !parts[0].ends_with(": "), "{call}: nothing behind '{text}'");
        self.note(call);
    }

    /// A failure that leaves the message alone, and a line in the log.
    #[track_caller]
    fn logs(&mut self, call: &str, node: *mut dqlite_node, (expected, found): (c_int, c_int), part: &str) {
        assert_eq!(found, expected, "{call}");
        let untouched = if node.is_null() { "node is NULL" } else { "" };
        assert_eq!(message(node), untouched, "{call}: no message was there before");
        let lines = std::mem::take(&mut *LINES.lock().unwrap());
        assert!(lines.iter().any(|line| line.contains(part)), "{call}: '{part}' expected in {lines:?}");
        self.note(call);
    }
}

fn c(text: impl Into<Vec<u8>>) -> CString {
    CString::new(text).unwrap()
}

fn path(place: &Path) -> CString {
    c(place.to_str().unwrap())
}

/// Creates a handle for the directory; returns it with the result.
fn try_create(id: u64, address: &CStr, place: &CStr) -> (*mut dqlite_node, c_int) {
    let mut node = null_mut();
    // SAFETY: strings and a place for the handle.
    let found = unsafe { dqlite_node_create(id, address.as_ptr(), place.as_ptr(), &raw mut node) };
    (node, found)
}

#[track_caller]
fn create(id: u64, place: &Path) -> *mut dqlite_node {
    let (node, found) = try_create(id, c"1", &path(place));
    assert_eq!((found, message(node).as_str()), (0, ""));
    node
}

/// A node that runs.
#[track_caller]
fn running(place: &Path) -> *mut dqlite_node {
    let node = create(1, place);
    // SAFETY: a live handle and a string.
    let started = unsafe { (dqlite_node_set_bind_address(node, c"@".as_ptr()), dqlite_node_start(node)) };
    assert_eq!(started, (0, 0), "{}", message(node));
    node
}

fn destroy(node: *mut dqlite_node) {
    // SAFETY: a live handle that is not used any more.
    unsafe { dqlite_node_destroy(node) };
}

fn member(id: u64, address: &CStr, role: u64) -> dqlite_node_info_ext {
    dqlite_node_info_ext {
        size: 32,
        id,
        address: address.as_ptr().expose_provenance() as u64,
        dqlite_role: role,
    }
}

fn creating(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let root = place.path();
    fs::write(root.join("file"), "").unwrap();
    let mut refused = |path: &CStr, parts: &[&str]| {
        let (node, found) = try_create(1, c"1", path);
        table.says("node_create", node, (1, found), parts);
        destroy(node);
    };
    refused(&path(&root.join("none")), &["raft_init(): io: directory '", "none' does not exist"]);
    refused(&path(&root.join("file")), &["raft_init(): io: path '", "file' is not a directory"]);
    refused(&path(&root.join("file/a")), &["raft_init(): io: path '", "file/a' is not a directory"]);
    refused(c"", &["raft_init(): io: directory '' does not exist"]);
    refused(&c("x".repeat(895)), &["raft_uv_init(): directory path too long"]);
    let closed = root.join("closed");
    fs::create_dir(&closed).unwrap();
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o500)).unwrap();
    refused(&path(&closed), &["raft_init(): io: directory '", "closed' is not writable"]);
    let metadata = |format: u64, version: u64| [format, version, 1, 0].map(u64::to_le_bytes).concat();
    for (bytes, text) in [
        (vec![0; 40], "metadata1 has size 40 instead of 32"),
        (metadata(7, 1), "decode content of metadata1: bad format version 7"),
        (metadata(1, 0), "decode content of metadata1: version is set to zero"),
    ] {
        let place = TempDir::new().unwrap();
        fs::write(place.path().join("metadata1"), bytes).unwrap();
        refused(&path(place.path()), &["raft_init(): io: ", text]);
    }
    let twice = TempDir::new().unwrap();
    for name in ["metadata1", "metadata2"] {
        fs::write(twice.path().join(name), metadata(1, 3)).unwrap();
    }
    refused(&path(twice.path()), &["raft_init(): io: metadata1 and metadata2 are both at version 3"]);
    let directory = path(root);
    for (address, data, text) in [
        (null(), directory.as_ptr(), "dqlite_node_create(): expected an address, found NULL"),
        (c"1".as_ptr(), null(), "dqlite_node_create(): expected a data directory, found NULL"),
    ] {
        let mut node = null_mut();
        // SAFETY: null or strings, and a place for the handle.
        let found = unsafe { dqlite_node_create(1, address, data, &raw mut node) };
        table.says("node_create", node, (2, found), &[text]);
        destroy(node);
    }
    // SAFETY: strings.
    assert_eq!(unsafe { dqlite_node_create(1, c"1".as_ptr(), directory.as_ptr(), null_mut()) }, 2);
}

/// Failures of a start that do not concern files.
fn starting(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let root = place.path();
    // SAFETY: live handles, each destroyed last, and strings.
    unsafe {
        let node = create(1, root);
        table.says(
            "node_start",
            node,
            (2, dqlite_node_start(node)),
            &["dqlite_node_start(): expected a bind address"],
        );
        let node = create(1, root);
        table.logs(
            "node_set_bind_address",
            node,
            (2, dqlite_node_set_bind_address(node, null())),
            "expected an address",
        );
        let address = c"127.0.0.1:x";
        let found = dqlite_node_set_bind_address(node, address.as_ptr());
        table.logs("node_set_bind_address", node, (1, found), "expected a port from 0 to 65535");
        let parts = [
            "dqlite_node_start(): expected a bind address, but none was set (dqlite_node_set_bind_address(): '127.0.0.1:x': ",
            "expected a port from 0 to 65535",
        ];
        table.says("node_start", node, (2, dqlite_node_start(node)), &parts);
        destroy(node);

        let node = running(root);
        let lock = ["couldn't lock the raft directory: '", "is in use by process "];
        table.says("node_start", node, (1, dqlite_node_start(node)), &lock);
        let second = create(1, root);
        assert_eq!(dqlite_node_set_bind_address(second, c"@".as_ptr()), 0);
        table.says("node_start", second, (1, dqlite_node_start(second)), &lock);
        let parts = ["dqlite_node_start(): expected a new node, found a used one"];
        table.says("node_start", second, (2, dqlite_node_start(second)), &parts);
        destroy(second);
        assert_eq!(dqlite_node_stop(node), 0);
        table.says("node_start", node, (2, dqlite_node_start(node)), &parts);
        destroy(node);

        let (node, _) = try_create(1, &c([0xff]), &path(root));
        assert_eq!(dqlite_node_set_bind_address(node, c"@".as_ptr()), 0);
        let parts = ["dqlite_node_start(): expected an address in UTF-8"];
        table.says("node_start", node, (1, dqlite_node_start(node)), &parts);
        destroy(node);

        std::env::set_var("LIBDQLITE_SQL_WORKERS", "many");
        let node = create(1, root);
        std::env::remove_var("LIBDQLITE_SQL_WORKERS");
        assert_eq!(dqlite_node_set_bind_address(node, c"@".as_ptr()), 0);
        let parts = ["LIBDQLITE_SQL_WORKERS: expected a number from 1 to 64, found 'many'"];
        table.says("node_start", node, (1, dqlite_node_start(node)), &parts);
        destroy(node);
    }
}

/// Sockets and files that a start cannot get.
fn in_the_way(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let other = TempDir::new().unwrap();
    // SAFETY: live handles, each destroyed last, and strings.
    unsafe {
        // Two sockets may be bound to one port as long as none listens.
        let first = create(1, place.path());
        let second = create(1, other.path());
        // Another process may take the port that was just free.
        let both_bound = (0..10).any(|_| {
            let probe = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = c(probe.local_addr().unwrap().to_string());
            drop(probe);
            [first, second].iter().all(|node| dqlite_node_set_bind_address(*node, address.as_ptr()) == 0)
        });
        assert_eq!((both_bound, dqlite_node_start(first)), (true, 0));
        table.says(
            "node_start",
            second,
            (1, dqlite_node_start(second)),
            &["uv_listen(): address already in use"],
        );
        destroy(second);
        destroy(first);

        let place = TempDir::new().unwrap();
        fs::create_dir(place.path().join("metadata1")).unwrap();
        let node = create(1, place.path());
        assert_eq!(dqlite_node_set_bind_address(node, c"@".as_ptr()), 0);
        table.says("node_start", node, (1, dqlite_node_start(node)), &["raft_bootstrap(): ", "metadata1"]);
        destroy(node);
    }
}

/// Each recorded damaged directory, and the part that cannot be loaded.
fn damaged(table: &mut Table) -> usize {
    let mut refused = 0;
    for golden in support::datadir::load_all().iter().filter(|golden| golden.name.starts_with("corrupt-")) {
        let place = TempDir::new().unwrap();
        let restore = || {
            for (name, bytes) in &golden.files {
                fs::write(place.path().join(name), bytes).unwrap();
            }
        };
        let handle = || {
            restore();
            let (node, found) = try_create(7, c"1", &path(place.path()));
            // SAFETY: a live handle.
            assert_eq!(unsafe { dqlite_node_set_auto_recovery(node, false) }, 0);
            (found == 0).then_some(node).ok_or_else(|| destroy(node)).ok()
        };
        // SAFETY: live handles, destroyed last; strings, a server and places for numbers.
        unsafe {
            let Some(node) = handle() else { continue };
            let mut index = 5;
            let mut term = 5;
            let found = dqlite_node_describe_last_entry(node, &raw mut index, &raw mut term);
            if found != 0 {
                assert_eq!((index, term), (5, 5), "nothing is stored");
                table.says(
                    "node_describe_last_entry",
                    node,
                    (1, found),
                    &["dqlite_node_describe_last_entry(): io: "],
                );
                refused += 1;
            }
            destroy(node);
            let Some(node) = handle() else { continue };
            let mut list = [member(7, c"1", 0)];
            let found = dqlite_node_recover_ext(node, list.as_mut_ptr(), 1);
            if found != 0 {
                table.says("node_recover_ext", node, (1, found), &["raft_recover(): io: "]);
                refused += 1;
            }
            destroy(node);
        }
        fs::remove_dir_all(place.path()).unwrap();
        fs::create_dir(place.path()).unwrap();
        // SAFETY: a live handle, destroyed last, and a string.
        unsafe {
            let Some(node) = handle() else { continue };
            assert_eq!(dqlite_node_set_bind_address(node, c"@".as_ptr()), 0);
            let found = dqlite_node_start(node);
            if found != 0 {
                table.says("node_start", node, (1, found), &["raft_start(): io: "]);
                refused += 1;
            }
            destroy(node);
        }
    }
    refused
}

/// Invalid lists of nodes.
fn lists(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let node = create(1, place.path());
    let a = |id| member(id, c"a", 0);
    let b = |id| member(id, c"b", 0);
    let twice = "the id or the address is in the list twice; nothing was changed";
    let no_text = c([0xff]);
    let no_address = dqlite_node_info_ext { address: 0, ..a(1) };
    let short = dqlite_node_info_ext { size: 24, ..a(1) };
    let wrong: [(Vec<dqlite_node_info_ext>, &[&str]); 8] = [
        (vec![], &["raft_recover(): servers: expected at least one, found none; nothing was changed"]),
        (vec![a(1), b(1)], &["raft_recover(): server 1 'b': ", twice]),
        (vec![a(1), a(2)], &["raft_recover(): server 2 'a': ", twice]),
        (vec![a(0)], &["raft_recover(): server 'a': expected an id other than 0"]),
        (vec![member(1, c"a", 1)], &["raft_recover(): servers: expected a voter, found none; "]),
        (vec![member(1, &no_text, 0)], &["raft_recover(): server 1: expected an address in UTF-8"]),
        (vec![no_address], &["raft_recover(): server 0 of the list: expected an address, found NULL"]),
        (vec![short], &["raft_recover(): server 0 of the list: expected a size of 32, "]),
    ];
    for (mut list, parts) in wrong {
        let count = c_int::try_from(list.len()).unwrap();
        // SAFETY: a live handle and a list of that length.
        let found = unsafe { dqlite_node_recover_ext(node, list.as_mut_ptr(), count) };
        table.says("node_recover_ext", node, (2, found), parts);
    }
    let list = "raft_recover(): expected a list of servers, found NULL";
    let mut nameless = dqlite_node_info { id: 1, address: null() };
    // SAFETY: live handles, destroyed last, and lists of the length that is said.
    unsafe {
        table.says("node_recover_ext", node, (2, dqlite_node_recover_ext(node, null_mut(), 1)), &[list]);
        table.says("node_recover", node, (2, dqlite_node_recover(node, null_mut(), 1)), &[list]);
        let parts = ["raft_recover(): server 0 of the list: expected an address"];
        table.says("node_recover", node, (2, dqlite_node_recover(node, &raw mut nameless, 1)), &parts);
        destroy(node);
        let node = create(1, place.path());
        let found = dqlite_node_recover(node, &raw mut nameless, -1);
        table.logs("node_recover", node, (3, found), "expected a count of servers, found -1");
        destroy(node);
    }
}

/// Nodes and directories that cannot be recovered or described.
fn recovering(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let root = place.path();
    let call = "node_describe_last_entry";
    let mut index = 0;
    let mut term = 0;
    let mut list = [member(1, c"a", 0)];
    // SAFETY: live handles, destroyed last, a list of one, and places for numbers.
    unsafe {
        let node = running(root);
        let found = dqlite_node_recover_ext(node, list.as_mut_ptr(), 1);
        let parts =
            ["raft_recover(): couldn't lock the raft directory: '", "; stop the node that uses it first"];
        table.says("node_recover_ext", node, (1, found), &parts);
        let found = dqlite_node_describe_last_entry(node, &raw mut index, &raw mut term);
        let parts =
            ["dqlite_node_describe_last_entry(): expected a node that was neither started nor failed"];
        table.says(call, node, (2, found), &parts);
        let found = dqlite_node_describe_last_entry(node, &raw mut index, null_mut());
        let parts = ["dqlite_node_describe_last_entry(): expected two output pointers, found NULL"];
        table.says(call, node, (2, found), &parts);
        destroy(node);

        let (failed, _) = try_create(1, c"1", c"");
        let found = dqlite_node_recover_ext(failed, list.as_mut_ptr(), 1);
        let parts = ["raft_recover(): expected a new node, found one that failed"];
        table.says("node_recover_ext", failed, (2, found), &parts);
        destroy(failed);

        // Nothing can be written: a directory is in the way.
        fs::create_dir(root.join("tmp-cluster-before-recover.yaml")).unwrap();
        let node = create(1, root);
        let found = dqlite_node_recover_ext(node, list.as_mut_ptr(), 1);
        let parts = [
            "raft_recover(): io: '",
            "write cluster-before-recover.yaml: ",
            "; the members are as they were: fix that and try again",
        ];
        table.says("node_recover_ext", node, (1, found), &parts);
        destroy(node);
    }
}

fn settings(table: &mut Table) {
    let place = TempDir::new().unwrap();
    // SAFETY: live handles, destroyed last, and strings.
    unsafe {
        let node = create(1, place.path());
        let mut refused = |call, expected, found, part| table.logs(call, node, (expected, found), part);
        let ns = dqlite_node_set_network_latency;
        let ms = dqlite_node_set_network_latency_ms;
        refused(
            "node_set_network_latency",
            2,
            ns(node, 999_999),
            "expected 1 ms to an hour, found 999999 ns",
        );
        refused("node_set_network_latency", 2, ns(node, u64::MAX), "expected 1 ms to an hour, found");
        refused("node_set_network_latency_ms", 2, ms(node, 0), "expected 1 to 3600000 ms, found 0");
        let few = dqlite_node_set_snapshot_params(node, 0, 3);
        refused("node_set_snapshot_params", 2, few, "expected at least 4 trailing entries, found 3");
        let few = dqlite_node_set_snapshot_params_v2(node, 9, 8, 0);
        refused("node_set_snapshot_params_v2", 2, few, "expected at least 9 trailing entries, found 8");
        let unknown = dqlite_node_set_snapshot_params_v2(node, 9, 9, 7);
        refused("node_set_snapshot_params_v2", 2, unknown, "expected 0 or 1 as strategy, found 7");
        let odd = dqlite_node_set_block_size(node, 1000);
        refused("node_set_block_size", 1, odd, "expected a power of two from 512 to 262144, found 1000");
        refused("node_stop", 2, dqlite_node_stop(node), "expected a running node");
        refused("node_handover", 2, dqlite_node_handover(node), "expected a running node");
        destroy(node);

        let node = running(place.path());
        let mut refused = |call, found| table.logs(call, node, (2, found), "expected a stopped node");
        refused("node_set_bind_address", dqlite_node_set_bind_address(node, c"@".as_ptr()));
        refused("node_set_connect_func", dqlite_node_set_connect_func(node, None, null_mut()));
        refused("node_set_network_latency", ns(node, 1_000_000));
        refused("node_set_network_latency_ms", ms(node, 1));
        refused("node_set_snapshot_params", dqlite_node_set_snapshot_params(node, 9, 9));
        refused("node_set_snapshot_params_v2", dqlite_node_set_snapshot_params_v2(node, 9, 9, 0));
        refused("node_set_block_size", dqlite_node_set_block_size(node, 4096));
        refused("node_enable_disk_mode", dqlite_node_enable_disk_mode(node));
        let alone = dqlite_node_handover(node);
        table.logs("node_handover", node, (1, alone), "nothing more to hand over: ");
        assert_eq!(dqlite_node_stop(node), 0);
        let found = dqlite_node_set_bind_address(node, c"@".as_ptr());
        table.logs("node_set_bind_address", node, (2, found), "expected a new node");
        table.logs("node_stop", node, (2, dqlite_node_stop(node)), "expected a running node");
        destroy(node);
    }
}

/// Without a node there is no message, but a code.
fn without_a_node(table: &mut Table) {
    let none: *mut dqlite_node = null_mut();
    let mut index = 0;
    let mut term = 0;
    // SAFETY: null is allowed everywhere; places for numbers.
    let codes = unsafe {
        [
            ("node_start", dqlite_node_start(none)),
            ("node_stop", dqlite_node_stop(none)),
            ("node_handover", dqlite_node_handover(none)),
            ("node_recover", dqlite_node_recover(none, null_mut(), 0)),
            ("node_recover_ext", dqlite_node_recover_ext(none, null_mut(), 0)),
            (
                "node_describe_last_entry",
                dqlite_node_describe_last_entry(none, &raw mut index, &raw mut term),
            ),
            ("node_check", dqlite_node_check(none)),
            ("node_set_bind_address", dqlite_node_set_bind_address(none, c"@".as_ptr())),
            ("node_set_connect_func", dqlite_node_set_connect_func(none, None, null_mut())),
            ("node_set_network_latency", dqlite_node_set_network_latency(none, 1_000_000)),
            ("node_set_network_latency_ms", dqlite_node_set_network_latency_ms(none, 1)),
            ("node_set_snapshot_params", dqlite_node_set_snapshot_params(none, 9, 9)),
            ("node_set_snapshot_params_v2", dqlite_node_set_snapshot_params_v2(none, 9, 9, 0)),
            ("node_set_block_size", dqlite_node_set_block_size(none, 4096)),
            ("node_set_failure_domain", dqlite_node_set_failure_domain(none, 1)),
            ("node_set_target_voters", dqlite_node_set_target_voters(none, 1)),
            ("node_set_target_standbys", dqlite_node_set_target_standbys(none, 1)),
            ("node_set_pool_thread_count", dqlite_node_set_pool_thread_count(none, 1)),
            ("node_set_auto_recovery", dqlite_node_set_auto_recovery(none, true)),
            ("node_set_snapshot_compression", dqlite_node_set_snapshot_compression(none, true)),
            ("node_set_busy_timeout", dqlite_node_set_busy_timeout(none, 1)),
            ("node_enable_role_management", dqlite_node_enable_role_management(none)),
            ("node_enable_disk_mode", dqlite_node_enable_disk_mode(none)),
        ]
    };
    for (call, found) in codes {
        table.says(call, none, (2, found), &["node is NULL"]);
    }
}

fn servers(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let directory = path(place.path());
    let mut server: *mut dqlite_server = null_mut();
    // SAFETY: null, or a live handle that is destroyed last; strings.
    unsafe {
        let mut refused = |call, found, part| table.logs(call, null_mut(), (1, found), part);
        refused(
            "server_create",
            dqlite_server_create(null(), &raw mut server),
            "directory: expected a string",
        );
        refused(
            "server_create",
            dqlite_server_create(directory.as_ptr(), null_mut()),
            "an output pointer for the server",
        );
        assert_eq!(dqlite_server_create(directory.as_ptr(), &raw mut server), 0);
        refused(
            "server_set_address",
            dqlite_server_set_address(server, null()),
            "address: expected a string",
        );
        refused(
            "server_set_bind_address",
            dqlite_server_set_bind_address(server, null()),
            "bind address: expected a string",
        );
        let one: [*const c_char; 1] = [null()];
        let list = one.as_ptr();
        let nobody = null();
        refused(
            "server_set_auto_join",
            dqlite_server_set_auto_join(server, list, 1),
            "address to join: expected a string",
        );
        refused(
            "server_set_auto_join",
            dqlite_server_set_auto_join(server, nobody, 1),
            "expected 1 addresses to join",
        );
        refused("server_stop", dqlite_server_stop(server), "stop: expected a running server");
        refused("server_handover", dqlite_server_handover(server), "handover: expected a running server");
        refused("server_start", dqlite_server_start(server), "expected an address, but none was set");
        assert_eq!(dqlite_server_set_address(server, c"127.0.0.1:x".as_ptr()), 0);
        assert_eq!(dqlite_server_set_auto_bootstrap(server, true), 0);
        refused(
            "server_start",
            dqlite_server_start(server),
            "dqlite_node_set_bind_address(): '127.0.0.1:x': ",
        );
        let join = [c"127.0.0.1:1".as_ptr()];
        assert_eq!(dqlite_server_set_auto_join(server, join.as_ptr(), 1), 0);
        refused(
            "server_start",
            dqlite_server_start(server),
            "expected either auto-bootstrap or servers to join",
        );
        fs::write(place.path().join("server-info"), "v9\n").unwrap();
        assert_eq!(dqlite_server_set_auto_bootstrap(server, false), 0);
        refused("server_start", dqlite_server_start(server), "server-info");
        dqlite_server_destroy(server);
        let none = null_mut();
        for (call, found) in [
            ("server_set_auto_bootstrap", dqlite_server_set_auto_bootstrap(none, true)),
            ("server_set_connect_func", dqlite_server_set_connect_func(none, None, null_mut())),
            ("server_set_snapshot_compression", dqlite_server_set_snapshot_compression(none, false)),
            ("server_start", dqlite_server_start(none)),
            ("server_stop", dqlite_server_stop(none)),
        ] {
            assert_eq!(found, 1, "{call}");
            table.note(call);
        }
    }
}

fn server_extensions(table: &mut Table) {
    let place = TempDir::new().unwrap();
    let mut server: *mut dqlite_server = null_mut();
    // SAFETY: null, or a live handle that is destroyed last; strings.
    unsafe {
        assert_eq!(dqlite_server_create(path(place.path()).as_ptr(), &raw mut server), 0);
        assert_eq!((dqlite_server_errcode(server), dqlite_server_errcode(null_mut())), (0, 1));
        let mut refused = |call, found, part| table.logs(call, null_mut(), (1, found), part);
        refused("server_check", dqlite_server_check(server), "check: expected a running server");
        let line = "not ready: expected one line of at most 1000 bytes";
        refused("server_set_not_ready", dqlite_server_set_not_ready(server, c"two\nlines".as_ptr()), line);
        let few = "role targets: expected at least one voter and no negative number, found 0 and 3";
        refused("server_set_role_targets", dqlite_server_set_role_targets(server, 0, 3), few);
        let alone = [member(1, c"127.0.0.1:1", 0)];
        for (list, count, text) in [
            (null(), 1, "take over: expected a list of servers"),
            (alone.as_ptr(), -1, "take over: expected a list of servers"),
            (alone.as_ptr(), 0, "take over: servers: expected at least one, found none"),
            (alone.as_ptr(), 1, "take over: servers: expected node 2 among them"),
        ] {
            refused("server_take_over", dqlite_server_take_over(server, 2, list, count), text);
            assert_eq!(CStr::from_ptr(dqlite_server_errmsg(server)).to_str(), Ok(text));
            assert_eq!(dqlite_server_errcode(server), 1);
        }
        dqlite_server_destroy(server);
        let none = null_mut();
        for (call, found) in [
            ("server_check", dqlite_server_check(none)),
            ("server_set_role_targets", dqlite_server_set_role_targets(none, 3, 3)),
            ("server_take_over", dqlite_server_take_over(none, 1, null(), 0)),
        ] {
            assert_eq!(found, 1, "{call}");
            table.note(call);
        }
    }
}

/// Directories of nodes that do not run.
fn offline(table: &mut Table) {
    unsafe extern "C" fn keep(kept: *mut c_void, kind: *const c_char, text: *const c_char) {
        // SAFETY: the argument of the call below, and two strings.
        let (kept, kind, text) =
            unsafe { (&mut *kept.cast::<String>(), CStr::from_ptr(kind), CStr::from_ptr(text)) };
        *kept = format!("{} {}", kind.to_str().unwrap(), text.to_str().unwrap());
    }
    let place = TempDir::new().unwrap();
    let file = place.path().join("letter");
    fs::write(&file, "Dear reader").unwrap();
    let directory = path(place.path());
    let file = path(&file);
    let mut said = String::new();
    let name = [c"app".as_ptr()];
    let none = [null()];
    let call = "node_restore";
    let node = create(1, place.path());
    // SAFETY: live handles, destroyed last; arrays of as many strings as is said, and a function with its argument.
    unsafe {
        let found = dqlite_node_restore(node, name.as_ptr(), [file.as_ptr()].as_ptr(), 1);
        let parts = ["dqlite_node_restore(): ", "letter: expected an SQLite file"];
        table.says(call, node, (1, found), &parts);
        let parts = ["dqlite_node_restore(): expected a name and a file for each database"];
        for (names, files) in
            [(name.as_ptr(), null()), (null(), name.as_ptr()), (name.as_ptr(), none.as_ptr())]
        {
            table.says(call, node, (2, dqlite_node_restore(node, names, files, 1)), &parts);
        }
        destroy(node);
        let node = running(place.path());
        let parts = ["dqlite_node_restore(): expected a node that was never started"];
        table.says(call, node, (2, dqlite_node_restore(node, null(), null(), 0)), &parts);
        let mut inspect =
            |directory| dqlite_directory_inspect(directory, 1, Some(keep), (&raw mut said).cast());
        assert_eq!((inspect(null()), inspect(directory.as_ptr())), (2, 1));
        assert!(said.starts_with("error couldn't lock the raft directory: "), "{said}");
        table.note("directory_inspect");
        let target = path(&place.path().join("exported"));
        let argument = (&raw mut said).cast();
        let export = |name| {
            dqlite_directory_export(directory.as_ptr(), name, 0, target.as_ptr(), Some(keep), argument)
        };
        assert_eq!((export(null()), export(c"app".as_ptr())), (2, 1));
        assert!(said.starts_with("error ") && said.contains(" is in use"), "{said}");
        table.note("directory_export");
        destroy(node);
    }
}

#[test]
fn every_function_that_fails_says_why_where_the_header_promises_it() {
    log::set_logger(&Keep).unwrap();
    log::set_max_level(log::LevelFilter::Info);
    let mut table = Table::default();
    creating(&mut table);
    starting(&mut table);
    in_the_way(&mut table);
    lists(&mut table);
    recovering(&mut table);
    settings(&mut table);
    without_a_node(&mut table);
    servers(&mut table);
    server_extensions(&mut table);
    offline(&mut table);
    let refused = damaged(&mut table);
    assert!(refused > 30, "{refused} directories were refused");
    let exported = fs::read_to_string("include/symbols.txt").unwrap();
    let missing: Vec<&str> = exported
        .split_whitespace()
        .filter(|name| !CANNOT_FAIL.contains(name) && !table.called.contains(*name))
        .collect();
    assert!(missing.is_empty(), "nothing is known of the failures of {missing:?}");
    println!("{} failures of {} functions", table.rows, table.called.len());
}
