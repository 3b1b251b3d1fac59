//! A message says "expected X, found Y", in that order.

#![allow(clippy::disallowed_methods, reason = "reads the source files of the package")]

use std::fs;
use std::path::{Path, PathBuf};

/// The folders with the product's code.
const FOLDERS: &[&str] = &["src", "crates", "bindings", "examples"];

/// Files and folders in them that are not part of the product.
const SKIPPED: &[&str] = &["tests", "target", "node_modules"];

/// The C library's texts, which stay as they are.
const OF_THE_C_LIBRARY: &[&str] =
    &["rows yielded when none expected for EXEC request", "found {found} entries (expected {promised})"];

/// What may stand before "expected" inside a message.
const CLAUSE_ENDS: &[&str] = &[": ", "; ", ", ", ". ", "\\n"];

fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.file_stem().is_some_and(|stem| SKIPPED.iter().any(|it| stem == *it)) {
            continue;
        }
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The position of the first quote that is not escaped.
fn closing_quote(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut at = 0;
    while bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at
}

/// The string literals before the unit tests at the end of a file, with continued lines joined.
fn literals(text: &str) -> Vec<String> {
    let mut rest = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    let mut found = Vec::new();
    while let Some(at) = rest.find(['"', '\'', '/']) {
        let (before, here) = rest.split_at(at);
        rest = &here[1..];
        if here.starts_with("//") {
            rest = rest.trim_start_matches(|it| it != '\n');
        } else if here.starts_with("/*") {
            rest = rest.split_once("*/").unwrap().1;
        } else if let Some(after) = ["'\"'", "'\\\"'"].iter().find_map(|quote| here.strip_prefix(*quote)) {
            rest = after;
        } else if here.starts_with('"') {
            let prefix = before.trim_end_matches('#');
            let end = format!("\"{}", &before[prefix.len()..]);
            let length = if prefix.ends_with('r') { rest.find(&end).unwrap() } else { closing_quote(rest) };
            found.push(rest[..length].split("\\\n").map(str::trim_start).collect());
            rest = &rest[length + end.len()..];
        }
    }
    found
}

/// Whether the word "expected" stands anywhere but at the start of a clause.
fn is_inverted(literal: &str) -> bool {
    let is_in_name = |it: char| it.is_alphanumeric() || "_-{".contains(it);
    literal.contains(' ')
        && literal.match_indices("expected").any(|(at, word)| {
            let (before, after) = (&literal[..at], &literal[at + word.len()..]);
            let is_word = !before.ends_with(is_in_name) && !after.starts_with(is_in_name);
            let begins_clause = before.is_empty() || CLAUSE_ENDS.iter().any(|end| before.ends_with(end));
            is_word && !(begins_clause && after.starts_with(' '))
        })
}

#[test]
fn literals_are_found_and_comments_are_not() {
    let code = "// \"a\"\nf('\"', \"b \\\n    c\", /* \"d\" */ r#\"e\"\\\"#, \"\\\"//\");";
    assert_eq!(literals(code), ["b c", "e\"\\", "\\\"//"]);
    assert_eq!(literals("\"a\"\n#[cfg(test)]\nmod tests {\n\"b\"\n}"), ["a"]);
}

#[test]
fn the_inverted_forms_are_recognised() {
    for text in ["a page expected", "{what} expected, found {}", "a page, not 1, expected, 2 found"] {
        assert!(is_inverted(text), "{text}");
    }
    for text in ["expected a page", "{path}: expected {expected}, found {found}", "an unexpected end"] {
        assert!(!is_inverted(text), "{text}");
    }
}

#[test]
fn no_message_has_the_inverted_form() {
    let mut files = Vec::new();
    for folder in FOLDERS {
        rust_files(Path::new(folder), &mut files);
    }
    let mut unused = OF_THE_C_LIBRARY.to_vec();
    let mut inverted = Vec::new();
    for path in files {
        for literal in literals(&fs::read_to_string(&path).unwrap()) {
            if OF_THE_C_LIBRARY.contains(&literal.as_str()) {
                unused.retain(|it| *it != literal);
            } else if is_inverted(&literal) {
                inverted.push(format!("{}: {literal}", path.display()));
            }
        }
    }
    assert!(inverted.is_empty(), "write \"expected X, found Y\" in:\n{}", inverted.join("\n"));
    assert!(unused.is_empty(), "expected each exception in the code, found none of {unused:?}");
}
