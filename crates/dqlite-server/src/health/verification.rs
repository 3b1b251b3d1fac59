//! The findings of `dqlite-node verify` that the members keep.

use std::collections::BTreeSet;

use dqlite_formats::protocol::report::item;
use dqlite_formats::protocol::verify::Check;

use super::member::Member;

/// Each finding once: all members keep those about the archive.
pub fn problems(members: &[Member]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for member in members.iter().filter(|member| member.foreign.is_none()) {
        for check in Check::ALL {
            let subject = if check == Check::Archive { "the archive" } else { &member.server.address };
            let findings = member.get(item::findings(check)).unwrap_or_default();
            found.extend(findings.lines().map(|it| format!("{subject} failed verification: {it}")));
        }
    }
    found
}
