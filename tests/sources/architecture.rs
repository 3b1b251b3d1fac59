//! Architecture test on the text of the source: which module may import which, where `unsafe` may stand, how
//! long a file may be, and which leftovers are forbidden. Each check is first shown to fail on a sample that
//! breaks it.

#![allow(clippy::disallowed_methods, reason = "reads the source files of the package")]

use std::fs;
use std::path::{Path, PathBuf};

/// Names, each with the others that it may import.
type Layout = &'static [(&'static str, &'static [&'static str])];

/// The import rules: the modules that each module may import.
const MODULES: Layout = &[
    ("base", &[]),
    ("codec", &["base"]),
    ("format", &["base", "codec"]),
    // A module of `dqlite-os`, which the library exports again.
    ("platform", &[]),
    ("disk", &["base", "platform"]),
    ("pages", &["base"]),
    ("storage", &["base", "codec", "format", "disk", "pages"]),
    ("vfs", &["base", "platform", "pages"]),
    ("sqlite", &["base", "platform", "pages", "vfs"]),
    ("consensus", &["base", "codec"]),
    ("roles", &["base"]),
    ("session", &["base", "codec"]),
    ("engine", &["base", "codec", "pages", "session"]),
    ("node", &["base", "codec", "format", "pages", "consensus", "roles", "session", "engine"]),
    (
        "runtime",
        &[
            "base",
            "codec",
            "format",
            "platform",
            "disk",
            "storage",
            "pages",
            "vfs",
            "sqlite",
            "consensus",
            "roles",
            "session",
            "engine",
            "node",
        ],
    ),
    (
        "admin",
        &[
            "base", "codec", "format", "disk", "storage", "pages", "vfs", "sqlite", "session", "engine",
            "node", "runtime",
        ],
    ),
    ("ffi", &["base", "runtime", "admin"]),
];

/// External crates, and the only modules that may use them.
const CRATES: &[(&str, &[&str])] = &[
    ("crc32fast", &["base"]),
    ("crossbeam_channel", &["runtime"]),
    ("dqlite_os::access", &["runtime"]),
    ("dqlite_formats::btree", &["codec", "format", "pages", "runtime", "admin"]),
    ("dqlite_formats::cluster", &["base", "codec", "format", "storage", "node", "runtime", "admin"]),
    ("dqlite_formats::protocol", &["base", "codec"]),
    ("dqlite_formats::text", &["sqlite", "admin"]),
    ("dqlite_os::mutex", &["base"]),
    // Modules import it as `crate::platform`, for which `MODULES` has the rules.
    ("dqlite_os::platform", &[]),
    ("dqlite_os::resolver", &["runtime"]),
    ("dqlite_os::threads", &["runtime"]),
    ("getrandom", &["vfs", "sqlite", "runtime", "admin"]),
    ("libc", &["ffi", "sqlite"]),
    ("libsqlite3_sys", &["vfs", "sqlite"]),
    ("linked_list_allocator", &["sqlite"]),
    ("lz4_flex", &["format"]),
    ("mio", &["runtime"]),
    ("psm", &["sqlite"]),
    ("raft", &["consensus"]),
    ("rustix", &["disk", "vfs", "runtime"]),
    ("sha1", &["admin"]),
    ("slog", &["consensus"]),
];

/// What each folder and file of `src/runtime` may import of the others.
const RUNTIME: Layout = &[
    ("os", &[]),
    ("logging", &[]),
    ("net", &["os"]),
    ("settings", &["net"]),
    ("sql", &["os"]),
    ("verify", &["os"]),
    ("local_reads", &["os"]),
    ("snapshot", &["net", "os"]),
    ("metrics", &["logging", "net", "os"]),
    ("log_writer", &["metrics", "os"]),
    ("peers", &["net", "os"]),
    ("cluster", &["net", "os"]),
    ("access", &["cluster", "net", "os"]),
    (
        "event_loop",
        &[
            "access",
            "cluster",
            "local_reads",
            "log_writer",
            "logging",
            "metrics",
            "net",
            "os",
            "page_file",
            "peers",
            "settings",
            "snapshot",
            "sql",
            "verify",
        ],
    ),
    ("handover", &["cluster", "event_loop"]),
    ("page_file", &["os"]),
    ("load", &["page_file", "settings", "snapshot"]),
    (
        "node",
        &[
            "access",
            "cluster",
            "event_loop",
            "handover",
            "load",
            "local_reads",
            "log_writer",
            "metrics",
            "net",
            "os",
            "page_file",
            "peers",
            "settings",
            "snapshot",
            "sql",
        ],
    ),
];

/// The same for `src/node`. Nothing imports `core`, so the owners of state meet only there.
const NODE: Layout = &[
    ("effect", &[]),
    ("logged", &[]),
    ("stats", &[]),
    ("shortage", &["logged"]),
    ("verification", &["effect"]),
    ("quarantine", &["effect"]),
    ("last_writes", &[]),
    ("replica", &["effect", "last_writes", "quarantine", "shortage", "verification"]),
    ("disk_space", &["effect"]),
    ("memory_budget", &["disk_space", "effect", "logged"]),
    ("snapshots", &["disk_space", "effect", "replica", "stats"]),
    ("config", &["snapshots"]),
    ("status", &["config", "replica"]),
    ("cluster", &["config", "effect", "logged", "replica", "stats", "status"]),
    ("clients", &["config", "effect", "replica", "stats"]),
    (
        "core",
        &[
            "clients",
            "cluster",
            "config",
            "effect",
            "last_writes",
            "memory_budget",
            "quarantine",
            "replica",
            "snapshots",
            "stats",
            "status",
        ],
    ),
];

/// The modules whose folders and files have an order of their own.
const LAYOUTS: &[(&str, Layout)] = &[("runtime", RUNTIME), ("node", NODE)];

const FORMATS_SOURCES: &str = "crates/dqlite-formats/src";

const OS_SOURCES: &str = "crates/dqlite-os/src";

const SERVER_SOURCES: &str = "crates/dqlite-node/src";

const SHARED_SOURCES: &str = "crates/dqlite-server/src";

const EMBED_SOURCES: &str = "crates/dqlite-embed/src";

const VFS_SOURCES: &str = "crates/dqlite-vfs-core/src";

/// The modules of other crates, from the bottom up. Each may import those before it.
const SERVER: Layout = &[
    (FORMATS_SOURCES, &["scan", "text", "btree", "settings", "cluster", "protocol", "lib"]),
    (OS_SOURCES, &["mutex", "platform", "threads", "resolver", "dial", "access", "lib"]),
    (
        VFS_SOURCES,
        &[
            "base",
            "sqlite",
            "stubs",
            "pages",
            "local",
            "session",
            "group_commit",
            "turns",
            "file",
            "vfs",
            "host",
            "lib",
        ],
    ),
    (
        SHARED_SOURCES,
        &[
            "platform",
            "files",
            "messages",
            "settings",
            "refusal",
            "directory",
            "error",
            "archive",
            "sources",
            "connect",
            "health",
            "server",
            "lib",
        ],
    ),
    // This and the next have the modules that they take from `dqlite-server`.
    (
        EMBED_SOURCES,
        &[
            "platform",
            "files",
            "messages",
            "settings",
            "directory",
            "error",
            "archive",
            "sources",
            "connect",
            "server",
            "node",
            "lib",
        ],
    ),
    (
        SERVER_SOURCES,
        &[
            "platform",
            "files",
            "terminal",
            "sqlite",
            "settings",
            "directory",
            "archive",
            "sources",
            "connect",
            "server",
            "service",
            "commands",
            "cli",
            "lib",
            "main",
        ],
    ),
];

/// What belongs to the program, and so must not appear in `dqlite-server` or `dqlite-embed`.
const PROCESS_WORDS: &str = "\
    exit _exit signal sigaction global_allocator set_hook set_logger install_log log_output set_var set_current_dir \
    stdout stderr println eprintln disable_memory_statistics";

const UNSAFE_MODULES: &[&str] = &["ffi", "vfs", "sqlite"];

/// Names of calls that only Linux has, or that mean something else on macOS or FreeBSD, and of the conditions that
/// choose between systems. Only `platform` uses them.
const PLATFORM_WORDS: &str = "\
    linux target_os target_env target_vendor \
    fadvise fallocate posix_fallocate preadv2 pwritev2 O_TMPFILE TMPFILE O_DIRECT DIRECT renameat_with statx \
    memfd_create sendfile splice fsync fdatasync syncfs \
    abstract_name as_abstract_name from_abstract_name new_abstract_name new_unnamed netdevice \
    accept_with socket_with SocketFlags SendFlags NOSIGNAL sendmsg socket_domain socket_peercred \
    set_tcp_user_timeout set_tcp_keepidle set_tcp_quickack epoll eventfd timerfd_create \
    ClockId clock_gettime nice setpriority_process getrlimit prlimit prctl gettid sched_setaffinity \
    malloc_trim mallopt madvise mremap";

/// Syncs of the standard library, paths that only Linux has, and the switch between the implementations.
const PLATFORM_TEXTS: &[&str] =
    &[".sync_all(", ".sync_data(", "\"/proc", "\"/sys/", "\"/dev/shm", "feature = \"portable\""];

/// Beyond this length, a file usually has more than one job.
const FILE_LINES_MAX: usize = 700;

/// The number of `Result<_, String>` in all crates. Callers only show these errors. Lower it when you remove one.
const STRING_ERRORS_MAX: usize = 209;

/// Strings that must not stay in any file.
const LEFTOVERS: &[&str] = &["todo!(", "unimplemented!(", "dbg!(", "#[ignore"];

/// Strings that the library must not contain beside these. It shares its process with the program, so it
/// neither prints nor exits. And a lint that no longer applies must show, which `expect` does and `allow`
/// does not.
const LEFTOVERS_OF_THE_LIBRARY: &[&str] =
    &["println!(", " print!(", "process::exit", "process::abort", "allow(unsafe_code", "allow(dead_code"];

struct Source {
    path: PathBuf,
    module: String,
    /// Without the unit tests at the end.
    text: String,
    /// `text` without comments and string contents.
    code: String,
}

impl Source {
    fn new(path: &Path, text: &str) -> Self {
        let inside = path.strip_prefix("src").unwrap_or(path);
        let module = inside.components().next().unwrap().as_os_str().to_string_lossy().replace(".rs", "");
        let text = without_unit_tests(text).to_owned();
        let code = without_comments_and_strings(&text);
        Self { path: path.to_owned(), module, text, code }
    }
}

/// Cuts off the unit tests at the end of a file, in `mod tests`: their imports and length do not count.
fn without_unit_tests(text: &str) -> &str {
    text.split_once("\n#[cfg(test)]\nmod tests {").map_or(text, |(before, _)| before)
}

/// Replaces comments, string and character literals by nothing, lines kept.
fn without_comments_and_strings(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut code = String::with_capacity(text.len());
    let mut at = 0;
    while at < bytes.len() {
        let rest = &text[at..];
        if rest.starts_with("//") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else if rest.starts_with("/*") {
            at += rest.find("*/").map_or(rest.len(), |end| end + 2);
        } else if let Some(hashes) = raw_string(&code, rest) {
            let close = format!("\"{}", "#".repeat(hashes));
            let open = rest.find('"').unwrap() + 1;
            at += rest[open..].find(&close).map_or(rest.len(), |end| open + end + close.len());
        } else if rest.starts_with('"') {
            at += quoted_length(rest, b'"');
        } else if rest.starts_with("'\\") || (rest.starts_with('\'') && is_char_literal(rest)) {
            at += quoted_length(rest, b'\'');
        } else {
            let character = rest.chars().next().unwrap();
            code.push(character);
            at += character.len_utf8();
        }
    }
    code
}

/// The number of `#` of a raw string that begins here.
fn raw_string(before: &str, rest: &str) -> Option<usize> {
    let body = rest.strip_prefix('r')?;
    if before.ends_with(|c: char| c.is_alphanumeric() && c != 'b' && c != 'c' || c == '_') {
        return None;
    }
    let hashes = body.len() - body.trim_start_matches('#').len();
    body[hashes..].starts_with('"').then_some(hashes)
}

fn is_char_literal(rest: &str) -> bool {
    let mut characters = rest.chars().skip(1);
    characters.next().is_some_and(|c| c != '\'') && characters.next() == Some('\'')
}

fn quoted_length(rest: &str, quote: u8) -> usize {
    let bytes = rest.as_bytes();
    let mut at = 1;
    while at < bytes.len() && bytes[at] != quote {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(rest.len())
}

fn word_at(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    &text[..end]
}

/// The path segment after every `prefix`, such as `crate::`, groups included.
fn imports_after<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        let before = &code[..at];
        if before.ends_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '$')) || before.ends_with("::")
        {
            continue;
        }
        let rest = &code[at + prefix.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            found.push(word_at(rest));
            continue;
        };
        let mut depth = 1;
        let mut start = true;
        for (offset, character) in group.char_indices() {
            match character {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 1 => start = true,
                c if start && !c.is_whitespace() => {
                    found.push(word_at(&group[offset..]));
                    start = false;
                }
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
    found
}

/// Whether `word` stands in `code` as a whole word followed by one of `::` or ` as`, or after `use `. A `word` such as
/// `dqlite_os::access` names one module of a crate.
fn mentions_crate(code: &str, word: &str) -> bool {
    if let Some((name, module)) = word.split_once("::") {
        return imports_after(code, &format!("{name}::")).contains(&module);
    }
    code.match_indices(word).any(|(at, _)| {
        let before = &code[..at];
        let after = &code[at + word.len()..];
        !before.ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':' || c == '.')
            && (after.starts_with("::") || (before.ends_with("use ") && after.starts_with(';')))
    })
}

fn has_word(code: &str, word: &str) -> bool {
    code.match_indices(word).any(|(at, _)| {
        let around = |c: char| c.is_alphanumeric() || c == '_';
        !code[..at].ends_with(around) && !code[at + word.len()..].starts_with(around)
    })
}

fn wrong_imports(source: &Source) -> Vec<String> {
    if source.path == Path::new("src/lib.rs") {
        return Vec::new();
    }
    let place = source.path.display();
    let Some((_, allowed)) = MODULES.iter().find(|(name, _)| *name == source.module) else {
        return vec![format!("{place}: module '{}' is not in the layout", source.module)];
    };
    let own = imports_after(&source.code, "crate::")
        .into_iter()
        .filter(|name| *name != source.module && !allowed.contains(name))
        .map(|name| format!("{place}: '{}' must not import '{name}'", source.module));
    let external = CRATES
        .iter()
        .filter(|(name, users)| {
            mentions_crate(&source.code, name) && !users.contains(&source.module.as_str())
        })
        .map(|(name, users)| format!("{place}: only {users:?} may use the crate '{name}'"));
    own.chain(external).collect()
}

/// Imports within a module of [`LAYOUTS`] that point upwards or sideways.
fn wrong_inner_imports(source: &Source) -> Vec<String> {
    let Some((module, layout)) = LAYOUTS.iter().find(|(name, _)| *name == source.module) else {
        return Vec::new();
    };
    // The module's own file stands above all its parts.
    let Ok(inside) = source.path.strip_prefix(Path::new("src").join(module)) else { return Vec::new() };
    let parts: Vec<_> = inside.iter().map(|part| part.to_string_lossy().replace(".rs", "")).collect();
    let depth = parts.len() - usize::from(parts.last().is_some_and(|last| last == "mod"));
    let Some(own) = parts.first().filter(|_| depth > 0) else { return Vec::new() };
    let Some((_, allowed)) = layout.iter().find(|(name, _)| name == own) else {
        return vec![format!("{}: '{own}' is not in the layout of {module}", source.path.display())];
    };
    let prefixes = [format!("crate::{module}::"), "super::".repeat(depth)];
    let imports = prefixes.map(|prefix| imports_after(&source.code, &prefix));
    imports
        .into_iter()
        .flatten()
        .filter(|name| {
            // A type that the module exports again would hide where it comes from.
            let is_part = layout.iter().any(|(known, _)| known == name)
                || (*module == "node" && name.starts_with(char::is_uppercase));
            is_part && name != own && !allowed.contains(name)
        })
        .map(|name| format!("{}: '{own}' must not import '{name}'", source.path.display()))
        .collect()
}

/// Imports in the server that point upwards, from one command to another, or into the library past `admin`.
fn wrong_server_imports(source: &Source) -> Vec<String> {
    let (root, layers) = SERVER.iter().find(|(root, _)| source.path.starts_with(root)).unwrap();
    let place = source.path.display();
    let inside = source.path.strip_prefix(root).unwrap();
    let parts: Vec<_> = inside.iter().map(|part| part.to_string_lossy().replace(".rs", "")).collect();
    let Some(layer) = layers.iter().position(|name| *name == parts[0]) else {
        return vec![format!("{place}: module '{}' is not in the layout", parts[0])];
    };
    let imports = |absolute: &str, levels: usize| {
        [absolute, &"super::".repeat(levels)].map(|prefix| imports_after(&source.code, prefix)).concat()
    };
    let mut wrong = imports("crate::", parts.len());
    wrong.retain(|name| !layers[..=layer].contains(name));
    wrong.extend(imports_after(&source.code, "dqlite::").into_iter().filter(|name| *name != "admin"));
    if let [module, own, ..] = &parts[..]
        && module == "commands"
    {
        wrong.extend(imports("crate::commands::", parts.len() - 1).into_iter().filter(|name| name != own));
        wrong.extend(imports_after(&source.code, "commands::"));
    }
    wrong.iter().map(|name| format!("{place}: must not import '{name}'")).collect()
}

/// The entries of a layout that may import one that does not stand before them. Without any there is no circle.
fn forward_imports(layout: Layout) -> Vec<String> {
    let mut found = Vec::new();
    for (at, (name, allowed)) in layout.iter().enumerate() {
        let later =
            allowed.iter().filter(|import| !layout[..at].iter().any(|(earlier, _)| earlier == *import));
        found.extend(
            later.map(|import| format!("'{name}' may import '{import}', which does not stand before it")),
        );
    }
    found
}

fn misplaced_unsafe(source: &Source) -> Option<String> {
    let may = UNSAFE_MODULES.contains(&source.module.as_str());
    (!may && has_word(&source.code, "unsafe"))
        .then(|| format!("{}: `unsafe` outside {UNSAFE_MODULES:?}", source.path.display()))
}

fn misplaced_platform_calls(source: &Source) -> Vec<String> {
    if source.module == "platform" {
        return Vec::new();
    }
    let words = PLATFORM_WORDS.split_whitespace().filter(|word| has_word(&source.code, word));
    let found = words.chain(PLATFORM_TEXTS.iter().copied().filter(|text| source.text.contains(text)));
    found.map(|call| format!("{}: `{call}` outside the platform layer", source.path.display())).collect()
}

fn too_long(source: &Source) -> Option<String> {
    let lines = source.text.lines().count();
    (lines > FILE_LINES_MAX).then(|| {
        format!("{}: at most {FILE_LINES_MAX} lines without tests, found {lines}", source.path.display())
    })
}

/// Counts the types `Result<_, String>`.
fn string_errors(code: &str) -> usize {
    let code = code.split_whitespace().collect::<String>().replace("->", "");
    let has_string_error = |rest: &str| {
        let mut depth = 1;
        let end = rest.find(|character| {
            depth += i32::from(character == '<') - i32::from(character == '>');
            depth == 0
        });
        end.is_some_and(|end| rest[..end].trim_end_matches(',').ends_with(",String"))
    };
    code.match_indices("Result<").filter(|(at, found)| has_string_error(&code[at + found.len()..])).count()
}

fn leftovers(path: &Path, text: &str) -> Vec<String> {
    let library =
        if path.starts_with("src") || path.starts_with(OS_SOURCES) { LEFTOVERS_OF_THE_LIBRARY } else { &[] };
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for marker in LEFTOVERS.iter().chain(library).filter(|marker| line.contains(*marker)) {
            found.push(format!("{}:{}: left behind: {marker}", path.display(), number + 1));
        }
    }
    found
}

fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) {
    let mut entries: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

const ARCHITECTURE: &str = "docs/internals/architecture.md";

/// What stands in backquotes.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The functions that the section "Find your way" names, each with the file before it.
fn signposts(page: &str) -> Vec<(&str, &str)> {
    let section = page.split("\n## Find your way\n").nth(1).unwrap_or_default();
    let section = section.split("\n## ").next().unwrap_or_default();
    let mut file = "";
    let mut found = Vec::new();
    for code in quoted(section) {
        // Names of threads stand there, too.
        if code.contains('/') {
            file = code;
        } else if !code.contains('-') {
            found.push((file, code));
        }
    }
    found
}

fn has_function(file: &str, function: &str) -> bool {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.contains(&format!("fn {function}(")) || text.contains(&format!("fn {function}<"))
}

/// Files and functions that the page names and that do not exist.
fn wrong_signposts(page: &str) -> Vec<String> {
    let files =
        quoted(page).filter(|code| ["src/", "tests/", "crates/"].iter().any(|top| code.starts_with(top)));
    let missing = files
        .filter(|file| !Path::new(file).exists())
        .map(|file| format!("{ARCHITECTURE}: there is no '{file}'"));
    let unknown = signposts(page)
        .into_iter()
        .filter(|(file, function)| !has_function(file, function))
        .map(|(file, function)| format!("{ARCHITECTURE}: '{file}' has no function '{function}'"));
    missing.chain(unknown).collect()
}

/// The library's source files.
fn sources() -> Vec<Source> {
    let sources = sources_in(Path::new("src"));
    assert!(sources.len() > 10, "the tests run in the folder of the package");
    sources
}

/// The source files of all crates.
fn workspace_sources() -> Vec<Source> {
    let crates = fs::read_dir("crates").unwrap().map(|entry| entry.unwrap().path().join("src"));
    let others = crates.filter(|folder| folder.is_dir()).flat_map(|folder| sources_in(&folder));
    sources().into_iter().chain(others).collect()
}

/// Every source file but the ones that hold unit tests only.
fn sources_in(folder: &Path) -> Vec<Source> {
    let mut paths = Vec::new();
    rust_files(folder, &mut paths);
    paths
        .iter()
        .filter(|path| {
            !path.ends_with("tests.rs") && !path.components().any(|part| part.as_os_str() == "tests")
        })
        .map(|path| Source::new(path, &fs::read_to_string(path).unwrap()))
        .collect()
}

fn assert_none(found: &[String]) {
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

#[test]
fn modules_import_only_what_the_layout_allows() {
    let sample = |path: &str, text: &str| wrong_imports(&Source::new(Path::new(path), text));
    assert_eq!(sample("src/pages/store.rs", "use crate::base::Index;\nuse crate::pages::Page;"), [""; 0]);
    assert_eq!(sample("src/pages/store.rs", "// crate::vfs\nlet a = \"crate::vfs\";"), [""; 0]);
    assert_eq!(sample("src/pages/store.rs", "use crate::{base::Index, vfs::{a, b}};").len(), 1);
    assert_eq!(sample("src/vfs/mod.rs", "use crate::sqlite::Conn;").len(), 1);
    assert_eq!(sample("src/vfs/mod.rs", "fn f() { mio::net::f(); }").len(), 1);
    assert_eq!(sample("src/vfs/mod.rs", "use crate::base::raft::f;"), [""; 0]);
    assert_eq!(sample("src/elsewhere/mod.rs", "").len(), 1);
    assert_eq!(sample("src/pages/store.rs", "use dqlite_formats::{btree, protocol::Reader};").len(), 1);

    assert_none(&sources().iter().flat_map(wrong_imports).collect::<Vec<_>>());
}

#[test]
fn runtime_and_node_import_downwards() {
    let sample = |path: &str, text: &str| wrong_inner_imports(&Source::new(Path::new(path), text)).len();
    assert_eq!(sample("src/runtime/sql/pool.rs", "use super::cost::A;\nuse crate::runtime::os::clock;"), 0);
    assert_eq!(sample("src/runtime/sql/pool.rs", "use crate::runtime::event_loop::Message;"), 1);
    assert_eq!(sample("src/runtime/sql/pool.rs", "use crate::runtime::{event_loop::Message, os};"), 1);
    assert_eq!(sample("src/runtime/sql/mod.rs", "use super::event_loop::Message;"), 1);
    assert_eq!(sample("src/runtime/sql/pool.rs", "use super::super::event_loop::Message;"), 1);
    assert_eq!(sample("src/runtime/elsewhere.rs", ""), 1);
    assert_eq!(sample("src/node/clients/dump.rs", "use crate::node::effect::Effect;"), 0);
    assert_eq!(sample("src/node/clients/dump.rs", "use crate::node::core::Core;"), 1);
    assert_eq!(sample("src/node/clients/dump.rs", "use crate::node::Core;"), 1);
    assert_eq!(sample("src/node/clients/dump.rs", "use crate::node::cluster::peers::Peers;"), 1);
    assert_eq!(forward_imports(&[("a", &["b"]), ("b", &["a"])]).len(), 1);

    assert_none(&forward_imports(NODE));
    assert_none(&sources().iter().flat_map(wrong_inner_imports).collect::<Vec<_>>());
}

#[test]
fn the_server_imports_downwards_and_no_command_imports_another() {
    let sample = |path: &str, text: &str| {
        wrong_server_imports(&Source::new(&Path::new(SERVER_SOURCES).join(path), text)).len()
    };
    assert_eq!(sample("commands/sql/dump.rs", "use super::literal;\nuse crate::{connect, files};"), 0);
    assert_eq!(sample("commands/sql/dump.rs", "use crate::commands::sql::literal;"), 0);
    assert_eq!(sample("commands/export.rs", "use crate::commands::backup::damage;"), 1);
    assert_eq!(sample("commands/export.rs", "use crate::{commands::backup, files};"), 1);
    assert_eq!(sample("commands/export.rs", "use super::backup;"), 1);
    assert_eq!(sample("directory.rs", "use crate::server::Plan;"), 1);
    assert_eq!(sample("directory/journal.rs", "use super::super::server::Plan;"), 1);
    assert_eq!(sample("server.rs", "use dqlite::{admin::Node, runtime::RunningNode};"), 1);
    assert_eq!(sample("elsewhere.rs", ""), 1);

    let sources: Vec<_> = SERVER.iter().flat_map(|(root, _)| sources_in(Path::new(root))).collect();
    assert_none(&sources.iter().flat_map(wrong_server_imports).collect::<Vec<_>>());
}

#[test]
fn an_embedded_node_leaves_the_process_to_the_program() {
    let found = |source: &Source| -> Vec<String> {
        let words = PROCESS_WORDS.split_whitespace().filter(|word| has_word(&source.code, word));
        words.map(|word| format!("{}: '{word}' belongs in dqlite-node", source.path.display())).collect()
    };
    assert_eq!(found(&Source::new(Path::new("src/a.rs"), "use tokio::signal::unix; // exit")).len(), 1);

    for root in [SHARED_SOURCES, EMBED_SOURCES] {
        assert_none(&sources_in(Path::new(root)).iter().flat_map(found).collect::<Vec<_>>());
    }
}

#[test]
fn unsafe_code_stays_in_the_modules_that_may_hold_it() {
    let sample = |path: &str, text: &str| misplaced_unsafe(&Source::new(Path::new(path), text));
    assert_eq!(sample("src/ffi/node.rs", "unsafe { f() }"), None);
    assert_eq!(sample("src/disk/real.rs", "// unsafe\nfn unsafely() {}"), None);
    assert!(sample("src/disk/real.rs", "let x = 'a'; unsafe { f() }").is_some());

    assert_none(&sources().iter().filter_map(misplaced_unsafe).collect::<Vec<_>>());
}

#[test]
fn what_differs_between_systems_stays_in_the_platform_layer() {
    let sample = |path: &str, text: &str| misplaced_platform_calls(&Source::new(Path::new(path), text)).len();
    for text in [
        "use std::os::linux::net::SocketAddrExt;",
        "rustix::process::nice(1)",
        "file.sync_data()",
        "read(format!(\"/proc/{pid}\"))",
        "#[cfg(target_os = \"macos\")]",
        "cfg!(feature = \"portable\")",
    ] {
        assert_eq!((sample("src/disk/real.rs", text), sample("src/platform/a.rs", text)), (1, 0), "{text}");
    }
    assert_eq!(sample("src/disk/real.rs", "// nice\nplatform::sync_data(file)"), 0);

    assert_none(&sources().iter().flat_map(misplaced_platform_calls).collect::<Vec<_>>());
}

#[test]
fn a_file_is_one_concept() {
    let long = "line\n".repeat(FILE_LINES_MAX + 1);
    assert!(too_long(&Source::new(Path::new("src/base/a.rs"), &long)).is_some());
    let tested = format!("fn a() {{}}\n#[cfg(test)]\nmod tests {{\n{long}}}\n");
    assert_eq!(too_long(&Source::new(Path::new("src/base/a.rs"), &tested)), None);

    assert_none(&workspace_sources().iter().filter_map(too_long).collect::<Vec<_>>());
}

#[test]
fn the_number_of_string_errors_does_not_grow() {
    assert_eq!(string_errors("fn a() -> Result<Vec<(u8, fn() -> u8)>,\n String> {}"), 1);
    assert_eq!(string_errors("Result<Result<(), String>, String>"), 2);
    assert_eq!(string_errors("io::Result<Map<u8, String>>; Result<String, Error>"), 0);

    let found: usize = workspace_sources().iter().map(|source| string_errors(&source.code)).sum();
    assert!(
        found <= STRING_ERRORS_MAX,
        "at most {STRING_ERRORS_MAX} string errors, found {found}: use an error type"
    );
}

#[test]
fn nothing_is_left_behind() {
    let sample =
        |path: &str, marker: &str| leftovers(Path::new(path), &format!("fn a() {{ {marker}) }}")).len();
    assert_eq!(sample("src/base/a.rs", LEFTOVERS[0]), 1);
    assert_eq!(sample("tests/a.rs", LEFTOVERS[0]), 1);
    assert_eq!(sample("src/base/a.rs", LEFTOVERS_OF_THE_LIBRARY[0]), 1);
    assert_eq!(sample("tests/a.rs", LEFTOVERS_OF_THE_LIBRARY[0]), 0);

    let mut paths = Vec::new();
    for folder in ["src", OS_SOURCES, "tests"] {
        rust_files(Path::new(folder), &mut paths);
    }
    let found: Vec<_> = paths
        .iter()
        .filter(|path| !path.ends_with("architecture.rs"))
        .flat_map(|path| leftovers(path, &fs::read_to_string(path).unwrap()))
        .collect();
    assert_none(&found);
}

#[test]
fn the_architecture_page_names_files_and_functions_that_exist() {
    let sample = |text: &str| wrong_signposts(&format!("# A\n\n## Find your way\n\n{text}\n")).len();
    assert_eq!(sample("`src/lib.rs`, `src/base`, and the thread `dqlite-disk`"), 0);
    assert_eq!(sample("`src/base/ids.rs` and `src/no_such_file.rs`"), 1);
    assert_eq!(sample("`src/base/crc.rs` `no_such_function`"), 1);

    let page = fs::read_to_string(ARCHITECTURE).unwrap();
    assert!(signposts(&page).len() >= 10, "ten questions with an answer each");
    assert_none(&wrong_signposts(&page));
}

#[test]
fn the_examples_of_the_manual_are_those_that_are_tried() {
    let page = fs::read_to_string("docs/coding/go-and-c.md").unwrap();
    for (language, path) in [("go", "examples/go/main.go"), ("c", "examples/node.c")] {
        let (_, block) = page.split_once(&format!("```{language}\n")).expect("a block in this language");
        let (shown, _) = block.split_once("```").expect("its end");
        assert!(
            fs::read_to_string(path).unwrap().contains(shown.trim_end()),
            "{path} differs from docs/coding/go-and-c.md"
        );
    }
}
