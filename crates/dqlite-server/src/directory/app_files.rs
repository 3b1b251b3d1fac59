//! Parser of `info.yaml` and `cluster.yaml`, the files of go-dqlite's `app` package, which people also edit by hand.

use std::path::Path;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Member;
use crate::files::text_file::{self, excerpt};

/// The node of `info.yaml`, and the members of `cluster.yaml` with that node among them.
pub fn read(info: &Path, cluster: &Path) -> anyhow::Result<(Member, Vec<Member>)> {
    let text = text_file::read(info).with_context(|| format!("cannot read {}", info.display()))?;
    let own = parse_info(&text).with_context(|| info.display().to_string())?;
    let mut members = read_members(cluster)?;
    // go-dqlite gives the id 0 to the addresses that it was told to join.
    let to_join: Vec<_> = members.iter().filter(|it| it.id == 0).map(|it| it.address.as_str()).collect();
    ensure!(
        to_join.is_empty(),
        "{} has ID 0, so its node of go-dqlite has not joined its cluster yet: let its program join first, or use an \
         empty directory with --join {}",
        cluster.display(),
        to_join.join(",")
    );
    // A node that was stopped while it joined may be missing in its own list.
    if !members.iter().any(|member| member.id == own.id) {
        members.push(own.clone());
    }
    Ok((own, members))
}

/// The members in a file that has the format of `cluster.yaml`.
pub fn read_members(path: &Path) -> anyhow::Result<Vec<Member>> {
    let text = text_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    parse_cluster(&text).with_context(|| path.display().to_string())
}

fn parse_info(text: &str) -> anyhow::Result<Member> {
    let Checked(own) = document(text)?.context("expected ID, Address and Role, found an empty file")?;
    ensure!(own.id != 0, "expected an ID from 1 on, found 0");
    Ok(own)
}

fn parse_cluster(text: &str) -> anyhow::Result<Vec<Member>> {
    let members: Vec<Checked> = document(text)?.unwrap_or_default();
    Ok(members.into_iter().map(|Checked(member)| member).collect())
}

/// The file's only document that is not empty.
fn document<T: DeserializeOwned>(text: &str) -> anyhow::Result<Option<T>> {
    let options = serde_saphyr::options! {
        // Nesting takes stack, and aliases take memory.
        budget: serde_saphyr::budget! { max_depth: 16, max_aliases: 0 },
        // As Go reads them.
        legacy_octal_numbers: true,
        coerce_quoted_scalars: true,
        with_snippet: false,
    };
    let mut documents = serde_saphyr::from_multiple_with_options(text, options)
        .context("expected ID, Address and Role in YAML, without aliases or deep nesting")?;
    ensure!(documents.len() <= 1, "expected one document, found {}", documents.len());
    Ok(documents.pop())
}

/// A member as it is written. Other keys are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(rename = "ID", alias = "Id", alias = "id")]
    id: u64,
    #[serde(alias = "address", alias = "ADDRESS")]
    address: String,
    /// As in go-dqlite, the default is a voter.
    #[serde(default, alias = "role", alias = "ROLE")]
    role: u64,
}

#[derive(Deserialize)]
#[serde(try_from = "Entry")]
struct Checked(Member);

impl TryFrom<Entry> for Checked {
    type Error = anyhow::Error;

    fn try_from(Entry { id, address, role }: Entry) -> anyhow::Result<Self> {
        let address = address.trim().to_owned();
        let is_plain =
            !address.is_empty() && !address.contains(|c: char| c.is_whitespace() || c.is_control());
        ensure!(is_plain, "node {id}: expected HOST:PORT as its Address, found {}", excerpt(&address));
        ensure!(role <= 2, "node {id}: expected a Role from 0 to 2, found {role}");
        Ok(Self(Member { id, address, role }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_of_go_dqlite_is_understood() {
        let place = tempfile::tempdir().unwrap();
        let info = place.path().join("info.yaml");
        let cluster = place.path().join("cluster.yaml");
        std::fs::write(&info, "\u{feff}ID: 13394524248352739267\nAddress: 127.0.0.1:9002\nRole: 2\n")
            .unwrap();
        std::fs::write(&cluster, "- ID: 3297041220608546238\n  Address: 127.0.0.1:9001\n  Role: 0\n")
            .unwrap();
        let expected = |id, port, role| Member { id, address: format!("127.0.0.1:{port}"), role };
        let second = expected(13_394_524_248_352_739_267, 9002, 2);
        let members = vec![expected(3_297_041_220_608_546_238, 9001, 0), second.clone()];
        assert_eq!(read(&info, &cluster).unwrap(), (second, members));
        std::fs::write(&cluster, "- ID: 1\n  Role: 0\n").unwrap();
        let error = format!("{:#}", read(&info, &cluster).unwrap_err());
        assert!(
            error.contains("cluster.yaml: ") && error.contains("missing field `Address` at line "),
            "{error}"
        );
        assert!(!error.contains("info.yaml"), "{error}");
        std::fs::write(&cluster, "- {ID: 0, Address: a, Role: 0}").unwrap();
        assert!(read(&info, &cluster).unwrap_err().to_string().ends_with("--join a"));
    }

    #[test]
    fn what_people_and_tools_write_gives_the_same_node() {
        for text in [
            "---\r\n# moved\r\nID: 16 \r\nAddress: 'a:1' # new\r\nRole: 1\r\n...\r\n",
            "{\"ID\": \"16\", \"Address\": \" a:1\", \"Role\": 1}",
            "role: 1\nid: 0x10\naddress: a:1\nNote: {by: [me]}\n---\n",
            "ID: 020\nAddress: a:1\nRole: 01",
        ] {
            assert_eq!(parse_info(text).unwrap(), Member { id: 16, address: "a:1".to_owned(), role: 1 });
        }
        assert_eq!(parse_info("ID: 1\nAddress: a:1").unwrap().role, 0);
        for text in ["", "[]", "null", "# none\n"] {
            assert_eq!(parse_cluster(text).unwrap(), []);
        }
    }

    #[test]
    fn anything_else_is_refused_with_the_place_and_the_cause() {
        let nested = "- ".repeat(100_000);
        let deep = format!("a:\n {}x", "- ".repeat(100_000));
        for (text, reasons) in [
            ("", &["expected ID, Address and Role"][..]),
            ("ID: 0\nAddress: a", &["expected an ID from 1"]),
            ("ID: 1.3e19", &["line 1", "u64"]),
            ("ID: 08", &["line 1", "u64"]),
            ("ID: 1\nAddress: a\nRole: 3", &["node 1: expected a Role from 0 to 2"]),
            ("ID: 1\nAddress: a\nRole:", &["line 3", "u64"]),
            ("ID: 1\nID: 2", &["line 2", "duplicate"]),
            ("ID: 1\nid: 2", &["duplicate field `ID`"]),
            ("ID: 1\nAddress:\nRole: 0", &["line 2", "null"]),
            ("ID: 1\nAddress: a:1\n  b:2\n", &["node 1: expected HOST:PORT"]),
            ("a: &a [x]\nb: [*a, *a]", &["line 2", "without aliases"]),
            ("ID: 1\nAddress: a\n---\nID: 2\nAddress: b", &["expected one document"]),
            (&nested, &["line 1"]),
            (&deep, &["line 2", "depth"]),
        ] {
            let error = format!("{:#}", parse_info(text).unwrap_err());
            let is_explained =
                reasons.iter().all(|reason| error.to_lowercase().contains(&reason.to_lowercase()));
            assert!(is_explained && !error.contains('\n'), "{text:.40}: {error}");
        }
        for text in ["a", "- ID: x", "- a", "ID: 1", &nested, &"[".repeat(100_000)] {
            parse_cluster(text).unwrap_err();
        }
    }
}
