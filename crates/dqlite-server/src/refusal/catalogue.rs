//! An example of each refusal and wait, with its cause, for the manual.

use super::{Refusal, Wait};

/// One row of the manual's page.
pub struct Entry {
    pub subject: &'static str,
    pub message: String,
    /// `None` for a wait.
    pub refusal: Option<Refusal>,
    pub cause: &'static str,
}

pub fn catalogue() -> Vec<Entry> {
    let mut entries = Vec::new();
    for (subject, refusals) in refusals() {
        for (refusal, cause) in refusals {
            entries.push(Entry { subject, message: refusal.to_string(), refusal: Some(refusal), cause });
        }
    }
    for (wait, cause) in waits() {
        entries.push(Entry { subject: "Waits", message: wait.to_string(), refusal: None, cause });
    }
    entries
}

type Examples = Vec<(Refusal, &'static str)>;

fn refusals() -> [(&'static str, Examples); 3] {
    [("The directory", of_directory()), ("Addresses", of_addresses()), ("Other nodes", of_other_nodes())]
}

fn of_directory() -> Examples {
    let directory = || "DIR".to_owned();
    vec![
        (Refusal::NoDirectory, "The server was started without a data directory."),
        (Refusal::NoDirectoryInConfig { config: "FILE".into() }, "The configuration file names none either."),
        (
            Refusal::ConfigIsStoredOptions { config: "FILE".into() },
            "The configuration file is the one that each start overwrites.",
        ),
        (Refusal::OtherFiles { directory: directory() }, "The path is probably mistyped."),
        (
            Refusal::UnfinishedRestore { directory: directory() },
            "A restore was interrupted while it moved its files.",
        ),
        (
            Refusal::UnfinishedRenumbering { directory: directory(), changes: "OLD=NEW".into() },
            "That command was interrupted.",
        ),
        (
            Refusal::Copy {
                directory: directory(),
                inherited: vec![("archive", "LOCATION".into())],
                is_member: false,
                archive_owner: Some("ORIGINAL".into()),
            },
            "An embedded node's directory was copied, and its archive or address is only among the stored options.",
        ),
        (
            Refusal::NoNode { directory: directory() },
            "A server never creates a cluster unasked, since its disk may have been lost.",
        ),
        (
            Refusal::RestoreWithoutPeers { directory: directory(), option: "restore-if-empty" },
            "Only the list of all nodes can show that none has data.",
        ),
        (Refusal::HasNode { directory: directory() }, "That option is only for the first start."),
        (
            Refusal::ExpectsData { directory: directory(), marker: "DIR/dqlite-embed/expects-data".into() },
            "A process without options, such as a script, would create a second cluster.",
        ),
        (
            Refusal::NodeAbove { directory: "DIR/data".into(), above: directory(), known: "ADDRESS".into() },
            "A backup was restored into a volume, and not into the node's directory there.",
        ),
        (
            Refusal::StrayLog { directory: directory(), file: "SEGMENT".into() },
            "Both `server-info` and `node-store` were lost, and the old entries could pass for the cluster's.",
        ),
        (
            Refusal::LostIdentity { directory: directory() },
            "The node still has its data, and its place in the cluster.",
        ),
    ]
}

fn of_addresses() -> Examples {
    let directory = || "DIR".to_owned();
    let own = || "ADDRESS".to_owned();
    vec![
        (Refusal::NoAddress, "A new server needs an address."),
        (
            Refusal::InvalidAddress("--peers: expected HOST:PORT, found \"TEXT\"".into()),
            "An address is malformed, or is a wildcard such as 0.0.0.0.",
        ),
        (
            Refusal::MemberNeedsAddress { directory: directory(), known: own() },
            "Only the sole member of a cluster can give its address up.",
        ),
        (
            Refusal::OtherAddress { directory: directory(), known: "OLD".into(), given: "NEW".into() },
            "Only the sole member of a cluster can change its address with a start.",
        ),
        (Refusal::Unprotected { place: own() }, "Without TLS, anyone who reaches the port has all data."),
        (
            Refusal::NewClusterWithPeers,
            "The configuration file has peers, and the command line creates a cluster.",
        ),
        (
            Refusal::NotAmongPeers { own: own(), found: "LIST".into() },
            "A partial list could found a second cluster.",
        ),
        (Refusal::PeersNeedAddress, "An embedded node without an address opens no port."),
        (Refusal::JoinsItself { own: own() }, "The list of an empty node has no other node."),
    ]
}

fn of_other_nodes() -> Examples {
    let directory = || "DIR".to_owned();
    vec![
        (
            Refusal::OriginalRuns { directory: directory(), original: "ADDRESS".into(), option: "join" },
            "A machine was cloned with its data directory.",
        ),
        (
            Refusal::CannotMerge { directory: directory(), peer: "ADDRESS".into() },
            "An embedded node has run alone and has tables, and so has a peer.",
        ),
        (
            Refusal::JoinsSeveralClusters { first: "FIRST".into(), other: "SECOND".into() },
            "The node could end up in either cluster.",
        ),
        (
            Refusal::JoinsOtherCluster { own: directory(), other: "ADDRESS".into() },
            "The list is new, and all its nodes that answer are of another cluster.",
        ),
        (Refusal::AddressTaken { own: "ADDRESS".into() }, "The directory of a member was lost or emptied."),
        (Refusal::NoLeader, "The cluster has had no majority for five seconds."),
        (Refusal::OnlyItselfAnswers { servers: "NAME".into() }, "The name has no other machine's address."),
        (
            Refusal::NobodyAnswers { reasons: "REASONS".into() },
            "The nodes are down or have other certificates. Correct what the reasons name.",
        ),
    ]
}

fn waits() -> Vec<(Wait, &'static str)> {
    let address = || "ADDRESS".to_owned();
    vec![
        (Wait::MissingPeers("REASONS".into()), "A peer that does not answer may have the data."),
        (
            Wait::Founder(address()),
            "The first of the sorted peers founds the cluster, and may restore it first.",
        ),
        (Wait::PeerIsBehind(address()), "If this lasts, that peer cannot connect to another."),
        (Wait::AddressInUse(address()), "Two machines have the same address option."),
        (Wait::SeveralLeaders("FIRST and SECOND".into()), "The peers were restored or founded separately."),
        (Wait::NoLeader("ERROR".into()), "Too few members of the cluster run."),
        (Wait::PredecessorAnswers(2), "The member that this node would replace still runs."),
        (Wait::PredecessorWithoutMajority(2), "Without a majority, the leader cannot remove a member."),
        (Wait::PredecessorIsSilent(2), "This node takes the place of a member that has lost its disk."),
        (Wait::RunsWithoutPeers, "A process without options has created a cluster in this directory."),
    ]
}

#[cfg(test)]
mod tests {
    use super::{refusals, waits};

    /// The names of the variants of an enum, by its source.
    fn variants(name: &str) -> Vec<&'static str> {
        let (_, rest) = include_str!("../refusal.rs").split_once(&format!("pub enum {name} {{")).unwrap();
        let lines = rest.lines().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        lines.filter(|line| line.starts_with(char::is_uppercase)).map(first_word).collect()
    }

    fn first_word(text: &str) -> &str {
        text.split(|letter: char| !letter.is_alphabetic()).next().unwrap()
    }

    #[test]
    fn every_refusal_and_wait_has_an_example() {
        let refusals = refusals().into_iter().flat_map(|(_, examples)| examples);
        let refusals: Vec<_> = refusals.map(|(it, _)| format!("{it:?}")).collect();
        assert_eq!(refusals.iter().map(|it| first_word(it)).collect::<Vec<_>>(), variants("Refusal"));
        let waits: Vec<_> = waits().iter().map(|(it, _)| format!("{it:?}")).collect();
        assert_eq!(waits.iter().map(|it| first_word(it)).collect::<Vec<_>>(), variants("Wait"));
    }
}
