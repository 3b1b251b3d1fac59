//! Why a start is refused or waits, and what to do about it. The manual's page of refusals is generated from this file.

use std::fmt::{self, Display, Formatter};

use dqlite_archive::ownership::shell_word;

use crate::settings::NamedOptions;

mod catalogue;

pub use catalogue::{Entry, catalogue};

/// Why a node does not start. Each field is shown as it is: a path, an address, or a node with its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    NoDirectory,
    NoDirectoryInConfig {
        config: String,
    },
    ConfigIsStoredOptions {
        config: String,
    },
    OtherFiles {
        directory: String,
    },
    UnfinishedRestore {
        directory: String,
    },
    UnfinishedRenumbering {
        directory: String,
        changes: String,
    },
    /// `inherited` has the options that the copy would take from its original, with their values.
    Copy {
        directory: String,
        inherited: Vec<(&'static str, String)>,
        is_member: bool,
        /// The original, if it is still there and has the same archive.
        archive_owner: Option<String>,
    },
    NoNode {
        directory: String,
    },
    RestoreWithoutPeers {
        directory: String,
        option: &'static str,
    },
    HasNode {
        directory: String,
    },
    ExpectsData {
        directory: String,
        marker: String,
    },
    NodeAbove {
        directory: String,
        above: String,
        known: String,
    },
    StrayLog {
        directory: String,
        file: String,
    },
    LostIdentity {
        directory: String,
    },
    NoAddress,
    /// The message of the check that has failed.
    InvalidAddress(String),
    MemberNeedsAddress {
        directory: String,
        known: String,
    },
    OtherAddress {
        directory: String,
        known: String,
        given: String,
    },
    Unprotected {
        place: String,
    },
    NewClusterWithPeers,
    NotAmongPeers {
        own: String,
        found: String,
    },
    PeersNeedAddress,
    JoinsItself {
        own: String,
    },
    /// `option` is `join` or `peers`.
    OriginalRuns {
        directory: String,
        original: String,
        option: &'static str,
    },
    CannotMerge {
        directory: String,
        peer: String,
    },
    JoinsSeveralClusters {
        first: String,
        other: String,
    },
    JoinsOtherCluster {
        own: String,
        other: String,
    },
    AddressTaken {
        own: String,
    },
    NoLeader,
    OnlyItselfAnswers {
        servers: String,
    },
    NobodyAnswers {
        reasons: String,
    },
}

/// Why a start waits. It continues by itself once the cause has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not all peers are known to be empty, for these reasons.
    MissingPeers(String),
    Founder(String),
    PeerIsBehind(String),
    AddressInUse(String),
    SeveralLeaders(String),
    /// The search for the leader has failed with this error.
    NoLeader(String),
    /// The member of this ID has the node's address.
    PredecessorAnswers(u64),
    PredecessorWithoutMajority(u64),
    PredecessorIsSilent(u64),
    RunsWithoutPeers,
}

/// The names of options as the caller writes them: as flags, or as the keywords of a program.
struct Spelling<'a>(Option<&'a NamedOptions>);

impl Spelling<'_> {
    fn option(&self, key: &str) -> String {
        match self.0 {
            Some(named) => named.spelling(key).to_owned(),
            None => format!("--{key}"),
        }
    }

    fn assignment(&self, key: &str, value: &str) -> String {
        match self.0 {
            Some(named) => format!("{}={value:?}", named.spelling(key)),
            None => format!("--{key} {}", shell_word(value)),
        }
    }
}

impl Refusal {
    /// The message for a program that has given these options.
    pub fn for_program(&self, options: &NamedOptions) -> String {
        self.message(&Spelling(Some(options)))
    }

    #[expect(clippy::too_many_lines, reason = "a table with one row for each refusal")]
    fn message(&self, spelling: &Spelling<'_>) -> String {
        let [address, bind, cert, data, insecure, join, key, peers] =
            ["address", "bind", "cert", "data", "insecure", "join", "key", "peers"]
                .map(|it| spelling.option(it));
        match self {
            Self::NoDirectory => {
                format!("expected a directory for the node's data ({data} DIR), or a subcommand: see --help")
            }
            Self::NoDirectoryInConfig { config } => {
                format!("{config}: expected data = \"DIR\", or {data} DIR")
            }
            Self::ConfigIsStoredOptions { config } => {
                format!("{config}: the node keeps its options in this file: put yours elsewhere")
            }
            Self::OtherFiles { directory } => {
                format!("{directory} has other files, and no node: use an empty directory")
            }
            Self::UnfinishedRestore { directory } => {
                format!("{directory}: a restore has not finished: run it again")
            }
            Self::UnfinishedRenumbering { directory, changes } => {
                format!(
                    "a change of addresses has not finished: run dqlite-node renumber {directory} {changes}"
                )
            }
            Self::Copy { directory, inherited, is_member, archive_owner } => {
                let list = |other: Option<&str>| {
                    let assign =
                        |(key, value): &(&str, String)| spelling.assignment(key, other.unwrap_or(value));
                    inherited.iter().map(assign).collect::<Vec<_>>().join(" and ")
                };
                let first = if *is_member {
                    format!("run `dqlite-node recover --archive off {directory}`, then ")
                } else {
                    String::new()
                };
                let retire = archive_owner.as_ref().map(|it| format!("rename or delete {it}, then "));
                format!(
                    "{directory} is a copy, and would act for its original. For an independent copy, {first}start it \
                     with {}. If it replaces the original, {}start it with {}",
                    list(Some("off")),
                    retire.unwrap_or_default(),
                    list(None)
                )
            }
            Self::NoNode { directory } => format!(
                "{directory} has no node: give {join} HOST:PORT to join a cluster, or --new-cluster to create one"
            ),
            Self::RestoreWithoutPeers { directory, option } => format!(
                "{directory} has no node, and its cluster may still run: give {} with {peers} (all nodes, or only this \
                 one), or with --new-cluster",
                spelling.option(option)
            ),
            Self::HasNode { directory } => {
                format!("{directory} has a node already: start it without --new-cluster")
            }
            Self::ExpectsData { directory, marker } => format!(
                "an earlier start was to fill {directory} from peers or an archive: give the same options, or delete \
                 {marker} to create an empty cluster"
            ),
            Self::NodeAbove { directory, above, known } => format!(
                "{directory} is empty, but {above} has the node {known}: move its files into {directory}, or start with \
                 {data} {above}"
            ),
            Self::StrayLog { directory, file } => {
                format!(
                    "{directory} has a log ({file}) but no node: keep a copy, and empty it to join the cluster"
                )
            }
            Self::LostIdentity { directory } => format!(
                "{directory} has a node whose file server-info is empty or missing: write three lines into it: v1, the \
                 node's address, and the ID that follows this address in the file node-store"
            ),
            Self::NoAddress => {
                format!("expected the address by which other nodes reach this one ({address} HOST:PORT)")
            }
            Self::InvalidAddress(text) => {
                spelling.0.map_or_else(|| text.clone(), |named| named.respell(text))
            }
            Self::MemberNeedsAddress { directory, known } => format!(
                "{directory} has a member of a cluster, which needs its address {known}. If it is a copy, make it \
                 independent first: dqlite-node recover --archive off {directory}"
            ),
            Self::OtherAddress { directory, known, given } => format!(
                "{directory} has the node {known}, not {given}: to move it, remove it from the cluster (dqlite-node \
                 remove {known}) and join again with an empty directory and {address} {given}; to move a stopped \
                 cluster, use dqlite-node renumber. If the directory is a copy, as on a cloned machine, remove no \
                 member: move it away and join"
            ),
            Self::Unprotected { place } => format!(
                "{place} can be reached from other machines: give {cert} and {key} (dqlite-node certificate makes \
                 them), or {insecure}"
            ),
            Self::NewClusterWithPeers => {
                format!(
                    "expected --new-cluster or {peers}, found both: the peers found the cluster themselves"
                )
            }
            Self::NotAmongPeers { own, found } => {
                format!("{peers}: expected the addresses of all nodes, with this one's, {own}; found {found}")
            }
            Self::PeersNeedAddress => format!(
                "{peers}, {join} and {bind} need the address by which other nodes reach this one ({address} HOST:PORT)"
            ),
            Self::JoinsItself { own } => {
                format!("{join}: expected the address of another node, found {own}, this one's own")
            }
            Self::OriginalRuns { directory, original, option } => format!(
                "{0}: {directory} is a copy of the node that runs at {original}, and would lead a second cluster: to \
                 join, move the directory away and start again; to run a separate cluster, use dqlite-node recover \
                 --archive off and leave out {0}",
                spelling.option(option)
            ),
            Self::CannotMerge { directory, peer } => format!(
                "{directory} has data of its own, and the peer {peer} has another cluster: the two cannot be merged. \
                 Keep the one with the right data. On the other machine stop the program, move its directory away and \
                 start it again; dqlite-node export reads the moved data"
            ),
            Self::JoinsSeveralClusters { first, other } => format!(
                "{join}: {other} belongs to another cluster than {first}: name the servers of one cluster only"
            ),
            Self::JoinsOtherCluster { own, other } => format!(
                "{join}: {other} belongs to another cluster than the node in {own}: to keep this node's data, leave out \
                 {join}; to join, move the directory away"
            ),
            Self::AddressTaken { own } => format!(
                "the cluster has a node at {own} already: if that one is lost, remove it first (dqlite-node remove \
                 --servers ... {own}); otherwise use another {address}"
            ),
            Self::NoLeader => format!(
                "{join}: the nodes answer, but none knows a leader: start more nodes of the cluster, or name another one"
            ),
            Self::OnlyItselfAnswers { servers } => {
                format!("{join}: expected the address of another node, but {servers} leads only to this one")
            }
            Self::NobodyAnswers { reasons } => {
                format!("{join}: no node of the cluster can be used: {reasons}")
            }
        }
    }
}

/// The message for the command line.
impl Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message(&Spelling(None)))
    }
}

impl std::error::Error for Refusal {}

impl Display for Wait {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingPeers(reasons) => write!(
                f,
                "no peer has a cluster, and founding one needs all: {reasons}. Start every peer, with the same list"
            ),
            Self::Founder(founder) => {
                write!(f, "{founder} is to found the cluster; if this lasts, see its log")
            }
            Self::PeerIsBehind(peer) => {
                write!(f, "{peer} has not reached all peers yet; if this lasts, see its log")
            }
            Self::AddressInUse(own) => write!(
                f,
                "another process answers at {own}, this node's address: stop it, or give this node its own address"
            ),
            Self::SeveralLeaders(leaders) => write!(
                f,
                "expected one cluster, found the leaders {leaders}. Keep the cluster with the right data; stop the nodes \
                 of the other, move their directories away, and start them again to join"
            ),
            Self::NoLeader(error) => write!(
                f,
                "a peer has a cluster, which needs a majority to let this node in: {error}. Start its other members; if \
                 their data is lost, use dqlite-node recover on that peer"
            ),
            Self::PredecessorAnswers(id) => write!(
                f,
                "node {id} has this address, and is replaced only when it no longer answers the leader: stop it, or \
                 give this node its own address"
            ),
            Self::PredecessorWithoutMajority(id) => write!(
                f,
                "node {id} has this address, and is replaced only when a majority of the voters runs: start them"
            ),
            Self::PredecessorIsSilent(id) => {
                write!(f, "node {id} has this address, and is replaced if it stays silent")
            }
            Self::RunsWithoutPeers => f.write_str(
                "another process runs an empty node without peers there: end it, so that this one can join",
            ),
        }
    }
}
