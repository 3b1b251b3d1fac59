//! Voters whose SQLite extensions differ: after a failover the same SQL would fail, or mean something else.

use dqlite_formats::protocol::report::item;
use dqlite_wire::Role;

use super::member::Member;

/// The voters that differ from the leader.
pub fn problems(members: &[Member], leader: Option<&str>) -> Vec<String> {
    let voters = || members.iter().filter(|member| member.server.role == Role::Voter && member.serves());
    let Some(wanted) = voters().find(|it| Some(&*it.server.address) == leader).map(list) else {
        return Vec::new();
    };
    let problem = |member: &Member| {
        format!(
            "{} has other extensions than the leader: {} instead of {wanted}",
            member.server.address,
            list(member)
        )
    };
    voters().filter(|member| !are_equivalent(&list(member), &wanted)).map(problem).collect()
}

fn list(member: &Member) -> String {
    member.get(item::SQLITE_EXTENSIONS).unwrap_or_else(|| "none".to_owned())
}

/// Compares two lists of `NAME/PLATFORM/CHECKSUM`. Between platforms only the names can be compared.
fn are_equivalent(one: &str, other: &str) -> bool {
    let is_same = |a: &str, b: &str| match (a.split_once('/'), b.split_once('/')) {
        (Some((_, a)), Some((_, b))) if a.split('/').next() == b.split('/').next() => a == b,
        (Some((a, _)), Some((b, _))) => a == b,
        _ => a == b,
    };
    let covers = |one: &str, other: &str| one.split(',').all(|a| other.split(',').any(|b| is_same(a, b)));
    covers(one, other) && covers(other, one)
}

#[cfg(test)]
mod tests {
    use super::are_equivalent;

    #[test]
    fn files_are_compared_by_content_and_between_platforms_by_name() {
        for same in ["b/x86/2,a/x86/1", "renamed/x86/1,b/x86/2", "a/arm/3,b/arm/4"] {
            assert!(are_equivalent("a/x86/1,b/x86/2", same), "{same}");
        }
        for other in ["none", "a/x86/1", "a/x86/1,b/x86/3", "a/arm/3,c/arm/4", "a/x86/1,b/x86/2,c/x86/3"] {
            assert!(!are_equivalent("a/x86/1,b/x86/2", other), "{other}");
        }
        assert!(are_equivalent("none", "none"));
    }
}
