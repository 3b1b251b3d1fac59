//! Addresses as people type them: with spaces after commas, a trailing comma, or one list in one string.

use std::fmt::{self, Formatter};

use anyhow::{bail, ensure};
use dqlite_wire::with_port;
use serde::Deserializer;
use serde::de::{SeqAccess, Visitor};

use crate::files::text_file::excerpt;

/// Stands for the address of a node that listens on no port. It is stored in logs, so it never changes.
pub const NO_ADDRESS: &str = "@embedded";

/// The maximum length of a list, which is as many servers as a search for the leader asks.
const ADDRESSES_MAX: usize = 64;

/// Limit for an address: the longest host name, and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The addresses in these items, each of which may have several.
pub fn split(items: &[String]) -> Vec<String> {
    let parts = items.iter().flat_map(|item| item.split(|c: char| c == ',' || c.is_whitespace()));
    parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Refuses addresses that can never be connected to, so that no node waits for it.
pub fn check(option: &str, addresses: &[String]) -> anyhow::Result<()> {
    let count = addresses.len();
    ensure!(count <= ADDRESSES_MAX, "{option}: expected at most {ADDRESSES_MAX} addresses, found {count}");
    for address in addresses {
        ensure!(is_address(address), "{option}: expected HOST:PORT, found {}", excerpt(address));
    }
    Ok(())
}

fn is_address(address: &str) -> bool {
    let whole = with_port(address);
    let is_name = |host: &str| {
        !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    let is_ipv6 = |host: &str| {
        host.starts_with('[') && host.ends_with(']') && host.bytes().all(|it| it.is_ascii_graphic())
    };
    whole.len() <= ADDRESS_BYTES_MAX
        && whole
            .rsplit_once(':')
            .is_some_and(|(host, port)| (is_name(host) || is_ipv6(host)) && port.parse::<u16>().is_ok())
}

/// The form in which two spellings of an address are equal.
pub fn canonical(address: &str) -> String {
    with_port(address).to_ascii_lowercase()
}

/// Reads a list of a configuration file: an array, or a string as on the command line.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    deserializer.deserialize_any(List)
}

struct List;

impl<'de> Visitor<'de> for List {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("a list of addresses")
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(split(&[text.to_owned()]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        Ok(split(&items.collect::<Result<Vec<String>, _>>()?))
    }
}

/// Refuses an address by which no other machine can reach the node.
pub fn check_address(given: &str) -> anyhow::Result<()> {
    let host = with_port(given);
    let host = host.rsplit_once(':').map_or("", |(host, _)| host);
    if matches!(host, "" | "0.0.0.0" | "[::]") {
        bail!("--address: expected one that other machines reach, found {given}: give that to --bind");
    }
    if given.contains(|c: char| c.is_whitespace() || c.is_control()) {
        bail!("--address: expected HOST:PORT, found {given:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_and_empty_items_are_dropped() {
        assert_eq!(
            split(&["a:1", " b:1", "", "c:1,\n d:1 e,"].map(String::from)),
            ["a:1", "b:1", "c:1", "d:1", "e"]
        );
    }

    #[test]
    fn what_is_no_address_is_refused() {
        for address in ["a", "db-0.db_x.:9001", "10.0.0.1:1", "::1", "[fe80::1%2]:1"] {
            assert!(is_address(address), "{address}");
        }
        for address in
            ["", ":1", "a:", "a:65536", "a:1;b:1", "http://a:1", "$(POD).db:1", "a b:1", &"a".repeat(300)]
        {
            assert!(!is_address(address), "{address}");
        }
        check("--peers", &vec!["a".to_owned(); 65]).unwrap_err();
    }
}
