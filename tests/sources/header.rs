//! `include/dqlite.h` matches the sources. `DQLITE_TEST_REWRITE=1` writes it anew.

use std::fs;

const HEADER: &str = "include/dqlite.h";

/// The sources in the order in which the header shows them.
const SOURCES: &[&str] =
    &["handle", "version", "node", "config", "recover", "server", "extensions", "offline"];

/// The heading of the functions that the C library does not have, and the first of them.
const EXTENSIONS: &str = "\
/* ---- Extensions ----------------------------------------------------------------------------------------------
 *
 * The functions from here on are those of this library alone: the C library has none of them. A program that must
 * run with either declares them as weak symbols, and checks whether they are present.
 */

";
const FIRST_EXTENSION: &str = "dqlite_node_check";

fn generated() -> String {
    let mut builder =
        cbindgen::Builder::new().with_config(cbindgen::Config::from_file("cbindgen.toml").unwrap());
    for source in SOURCES {
        builder = builder.with_src(format!("src/ffi/{source}.rs"));
    }
    let mut header = Vec::new();
    builder.generate().expect("src/ffi is understood").write(&mut header);
    let header = String::from_utf8(header).unwrap();
    let first = header.find(&format!("int {FIRST_EXTENSION}(")).expect("the first extension is declared");
    let comment = header[..first].rfind("/**").expect("it has a comment");
    format!("{}{EXTENSIONS}{}", &header[..comment], &header[comment..])
}

/// The names of the C API, or of the same under the names of cowsql.
fn symbols(family: &str) -> Vec<String> {
    let path = if family == "cowsql" { "include/cowsql-symbols.txt" } else { "include/symbols.txt" };
    fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
}

/// The header under the names of cowsql, a fork of the C library's release 1.15: without what came later.
fn for_cowsql(header: &str) -> String {
    let kept = symbols("cowsql");
    let mut later = symbols("dqlite");
    later.retain(|name| !kept.contains(&name.replace("dqlite", "cowsql")));
    let mut text = header.replace(EXTENSIONS, "");
    for name in &later {
        text = text.replace(&format!(", see {name}()"), "");
    }
    later.extend(["DQLITE_SNAPSHOT_TRAILING_STATIC", "DQLITE_SERVER_FAILED"].map(str::to_owned));
    // A declaration and its comment stand between empty lines.
    let declares =
        |part: &str, name: &String| part.split_once("*/").is_some_and(|(_, code)| code.contains(name));
    let parts = text.split("\n\n").filter(|part| !later.iter().any(|name| declares(part, name)));
    text = parts.collect::<Vec<_>>().join("\n\n");
    // What release 1.15.9 says of itself.
    for (part, value) in [("MINOR", "15"), ("RELEASE", "6")] {
        let line =
            text.lines().find(|line| line.starts_with(&format!("#define DQLITE_VERSION_{part} "))).unwrap();
        text = text.replace(line, &format!("#define DQLITE_VERSION_{part} {value}"));
    }
    // The environment variables keep their names.
    text.replace("dqlite", "cowsql").replace("DQLITE", "COWSQL").replace("LIBCOWSQL_", "LIBDQLITE_")
}

#[test]
fn the_headers_are_what_the_sources_say() {
    let generated = generated();
    for (path, generated) in [(HEADER, &generated), ("include/cowsql.h", &for_cowsql(&generated))] {
        if std::env::var_os("DQLITE_TEST_REWRITE").is_some() {
            fs::write(path, generated).unwrap();
        }
        let committed = fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed == *generated,
            "{path} differs from the sources: run `make header` and look at the change"
        );
    }
}

#[test]
fn the_version_macros_are_the_version_of_the_c_api() {
    let header = fs::read_to_string(HEADER).unwrap();
    for (part, value) in
        ["MAJOR", "MINOR", "RELEASE"].into_iter().zip(dqlite::codec::C_API_VERSION.split('.'))
    {
        let line = format!("#define DQLITE_VERSION_{part} {value}\n");
        assert!(header.contains(&line), "expected {line}");
    }
}

#[test]
fn every_exported_symbol_is_declared_once_and_nothing_else() {
    for family in ["dqlite", "cowsql"] {
        let header = fs::read_to_string(format!("include/{family}.h")).unwrap();
        let prefix = format!("{family}_");
        let mut declared: Vec<&str> = header
            .split(&format!("{}_API", family.to_uppercase()))
            .skip(1)
            .filter_map(|rest| {
                let end = rest.find(['(', ';'])?;
                let name = rest[..end].rsplit([' ', '*', '\n']).next()?;
                name.starts_with(&prefix).then_some(name)
            })
            .collect();
        declared.sort_unstable();
        // Once for C and once for C++.
        declared.dedup();
        let symbols = symbols(family);
        assert_eq!(declared, symbols);
        for mention in header.split(&prefix).skip(1).filter_map(|rest| rest.split_once("()")) {
            let name = format!("{prefix}{}", mention.0);
            let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            assert!(!is_name || symbols.contains(&name), "{family}.h speaks of {name}(), which it lacks");
        }
    }
}
