//! The catalogue of log messages has every warning and error of the library and the server, and none that is gone.

#![allow(clippy::disallowed_methods, reason = "reads the source files of the package")]

use std::fs;
use std::path::{Path, PathBuf};

/// `tools/reference` makes a page of it.
const CATALOGUE: &str = "docs/log-messages.tsv";

/// Stands for a placeholder of a format string, and on the page also for the omitted end of a message.
const GAP: &str = "...";

/// Calls that log a warning or an error. The notes of a start are logged as warnings.
const CALLS: &[&str] = &["warn!(", "error!(", ".warn(", "notes.push("];

/// The code that writes to the log of `dqlite-node`, and its calls, which include those through function pointers.
const SERVER: &[&str] = &[
    "crates/dqlite-node/src",
    "crates/dqlite-embed/src",
    "crates/dqlite-server/src",
    "crates/dqlite-archive/src",
    "crates/dqlite-wire/src/tls",
];
const SERVER_CALLS: &[&str] = &[
    "warn(",
    "warn)(",
    "log::error(",
    "print_error(",
    "remark(",
    " log(",
    "\nlog(",
    "log)(",
    "notes.push(",
    "notes.extend(",
    "warnings.push(",
    "warnings.extend(",
];

/// Modules of `dqlite-node` without log messages: commands answer their user, and `terminal` only writes.
const NOT_LOGGING: &[&str] = &["commands", "connect", "terminal"];

/// The module of `dqlite-server` that only writes.
const WRITER: &str = "crates/dqlite-server/src/messages";

/// Fixed characters that an abbreviated message needs, so that it does not cover unrelated ones.
const ABBREVIATION_MIN: usize = 20;

/// One item for each call that logs a text made elsewhere, with the start of that text on the page. The test cannot
/// follow a variable, so a new call of this kind fails until it is listed.
const INDIRECT: &[(&str, &[&str])] = &[
    ("src/admin/recover.rs", NOTES),
    ("src/admin/recover.rs", NOTES),
    ("src/node/cluster/admission.rs", &["started as node"]),
    ("src/node/cluster/leader_monitor.rs", &["no leader is known"]),
    ("src/node/cluster/leader_monitor.rs", &["this node does not follow the leader"]),
    ("src/node/cluster/peers.rs", &["a silent connection"]),
    ("src/node/cluster/peers.rs", &["connection of node"]),
    ("src/node/core.rs", &["cannot apply"]),
    ("src/node/core/storage.rs", &["the writes that a recovery"]),
    // The rate limiter behind `.warn(`, whose callers are checked.
    ("src/node/logged.rs", &[]),
    ("src/runtime/event_loop/standby.rs", &["no thread for a takeover"]),
    ("src/runtime/metrics/dropped.rs", &["this node .... The cause"]),
    ("src/runtime/load.rs", NOTES),
    ("src/runtime/load.rs", NOTES),
    ("src/runtime/load.rs", NOTES),
    // Failed calls of the C API, which the page describes as a group.
    ("src/runtime/logging.rs", &[]),
    ("src/storage/loader/loss.rs", &["...; entries"]),
    ("src/storage/page_file/access.rs", &["page file, slot"]),
    (
        "crates/dqlite-archive/src/decisions/health.rs",
        &[
            "this cluster began empty",
            "cluster ... has claimed",
            "the archive has commits of",
            "the archive lacks this",
            "a restore cannot tell",
        ],
    ),
    ("crates/dqlite-archive/src/decisions/health.rs", &["the archive has newer commits"]),
    ("crates/dqlite-archive/src/store/s3/tls.rs", &["REQUESTS_CA"]),
    ("crates/dqlite-server/src/archive.rs", FORWARDED),
    ("crates/dqlite-server/src/archive/location.rs", FORWARDED),
    ("crates/dqlite-server/src/archive/location.rs", FORWARDED),
    ("crates/dqlite-embed/src/node/route.rs", OF_VFS),
    ("crates/dqlite-server/src/server/start.rs", &["... is the loopback address"]),
    ("crates/dqlite-server/src/server/stopping.rs", EXIT),
    ("crates/dqlite-server/src/settings/origins.rs", &["... is no longer in"]),
    ("crates/dqlite-server/src/settings/tls.rs", FORWARDED),
    ("crates/dqlite-node/src/service.rs", EXIT),
    (
        "crates/dqlite-wire/src/tls/identity.rs",
        &["the last certificate stays", "all connections are refused"],
    ),
    ("crates/dqlite-wire/src/tls/identity.rs", &["its extendedKeyUsage"]),
];

/// The notes of a start are checked where they are made.
const NOTES: &[&str] = &[];

/// The call passes on the texts of other calls, which are checked.
const FORWARDED: &[&str] = &[];

/// The messages of the VFS, which answer a program's calls.
const OF_VFS: &[&str] = &[];

/// The error with which the server exits. The manual describes these as a group.
const EXIT: &[&str] = &[];

/// The source files without their tests, with continued string literals joined.
fn sources(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
            let lines: Vec<_> =
                code.lines().map(str::trim_start).filter(|it| !it.starts_with("//")).collect();
            found.push((path, lines.join("\n").replace("\\\n", "")));
        }
    }
}

fn logging_sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    sources(Path::new("src"), &mut found);
    for folder in SERVER {
        sources(Path::new(folder), &mut found);
    }
    found.retain(|(path, _)| {
        !NOT_LOGGING.iter().any(|it| path.with_extension("").starts_with(Path::new(SERVER[0]).join(it)))
    });
    found.retain(|(path, _)| !path.with_extension("").starts_with(WRITER));
    found.sort();
    found
}

/// The message of each logging call, with gaps for its placeholders. A text made elsewhere is a single gap.
fn logged(code: &str, calls: &[&str]) -> Vec<String> {
    let code = code.replace("fn log(", "").replace("fn warn(", "").replace("format_args!(", "format!(");
    let code = code.replace("compile_error!(", "");
    let calls = calls.iter().flat_map(|call| code.split(call).skip(1));
    calls
        .map(|arguments| {
            let first = arguments.trim_start().trim_start_matches('&').trim_start_matches("format!(");
            let Some(literal) = first.trim_start().strip_prefix('"') else { return GAP.to_owned() };
            let parts = literal.trim_start_matches("dqlite-node: ").split('"').next().unwrap().split('{');
            let fixed = parts.map(|part| part.split_once('}').map_or(part, |(_, after)| after));
            fixed.collect::<Vec<_>>().join(GAP)
        })
        .collect()
}

/// The second column of the catalogue.
fn documented() -> Vec<String> {
    let catalogue = fs::read_to_string(CATALOGUE).unwrap();
    catalogue.lines().skip(1).map(|row| row.split('\t').nth(1).unwrap().to_owned()).collect()
}

fn covers(entry: &str, message: &str) -> bool {
    let start = entry.strip_suffix(GAP).unwrap_or(entry);
    entry == message || (message.starts_with(start) && start.replace(GAP, "").len() >= ABBREVIATION_MIN)
}

/// Whether one line of the code has the fixed parts of the entry, in their order.
fn occurs(entry: &str, code: &str) -> bool {
    code.lines().filter(|line| line.contains('"')).any(|line| {
        entry.split(GAP).try_fold(line, |rest, part| rest.split_once(part).map(|(_, after)| after)).is_some()
    })
}

#[test]
fn every_warning_and_error_is_on_the_page() {
    assert_eq!(logged("log::warn!(\n\"node {id}: {} left\", n);", CALLS), ["node ...: ... left"]);
    assert_eq!(logged("log::error!(\"{text}\"); logged.warn(&text, now);", CALLS), [GAP, GAP]);
    assert_eq!(
        logged("fn warn() { print_error(format_args!(\"dqlite-node: no {x}\")) }", SERVER_CALLS),
        ["no ..."]
    );
    assert!(covers("the log could not be written...", "the log could not be written: ..."));
    assert!(!covers("the log ...", "the log could not be written: ..."));

    let entries = documented();
    let mut missing = Vec::new();
    let mut indirect = Vec::new();
    for (path, code) in logging_sources() {
        for message in logged(&code, if path.starts_with("src") { CALLS } else { SERVER_CALLS }) {
            if message == GAP {
                indirect.push(path.clone());
            } else if !entries.iter().any(|entry| covers(entry, &message)) {
                missing.push(format!("{}: {message}", path.display()));
            }
        }
    }
    for (path, starts) in INDIRECT {
        let absent = starts.iter().filter(|start| !entries.iter().any(|entry| entry.starts_with(**start)));
        missing.extend(absent.map(|start| format!("{path}: {start}")));
    }
    assert!(missing.is_empty(), "not in {CATALOGUE}:\n{}", missing.join("\n"));

    let mut listed: Vec<_> = INDIRECT.iter().map(|(path, _)| PathBuf::from(path)).collect();
    listed.sort();
    assert_eq!(indirect, listed, "add the text to {CATALOGUE}, and its call to INDIRECT");
}

#[test]
fn every_message_on_the_page_is_in_the_code() {
    assert!(occurs("node ... left", "warn!(\"node {id} left\")"));
    assert!(!occurs("node ... left", "warn!(\"node {id} has gone\")"));

    let mut stale = documented();
    let files = logging_sources();
    stale.retain(|entry| !files.iter().any(|(_, code)| occurs(entry, code)));
    assert!(stale.is_empty(), "documented, but not in the code:\n{}", stale.join("\n"));
}
