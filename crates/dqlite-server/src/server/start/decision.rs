//! Decides whether a start founds a cluster, joins one, restarts, moves, attaches or is refused. No I/O: all inputs are
//! in [`Facts`].
//!
//! The caller performs the [`Step`], records its result in the facts, and asks again. Facts that cost time, such as the
//! answers of other nodes, are asked for only where they matter. So a usual restart waits for no peer.
//!
//! Invariants:
//! - A node is deleted only if it is proven to be alone and without tables, and no peer can have begun to join it.
//! - A copy does not write to the archive of an original that is still there, or on another machine. Naming that archive
//!   in the options does not override this, since options get copied too.
//! - Only an empty directory founds or joins. How empty peers agree on one founder is in `peers::decision`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dqlite_formats::cluster::{ClusterIdentity, Origin};
use dqlite_formats::settings::ARCHIVE;
use dqlite_wire::NodeView;

use super::facts::{Caller, FIRST_SEGMENT, Facts, Stage};
use super::original::FoundOriginal;
use crate::directory::{Content, renumbering};
use crate::refusal::{Refusal, Wait};
use crate::server::{Start, embedded, identity, restore_source};
use crate::settings::Settings;
use crate::settings::addresses::{self, NO_ADDRESS, canonical};

/// The value that clears a stored option.
const OFF: &str = "off";

/// The options with which the node is to run, and the kind of start.
pub struct Choice {
    /// `join` has the other nodes, even if they were given as `peers`.
    pub settings: Settings,
    pub address: String,
    pub start: Start,
    /// The original of a copied directory, if the archive still belongs to that original.
    pub archive_owner: Option<PathBuf>,
}

/// What a start does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Learn(Question),
    /// Write the marker that says that the directory's data comes from its peers or its archive.
    ExpectData,
    /// Write the marker with the peers that may now begin to join this node.
    ExpectPeers,
    /// Delete the unused node, and begin again.
    GiveWay,
    Listen {
        warnings: Vec<String>,
    },
    Enter {
        way: Way,
        warnings: Vec<String>,
    },
    Wait(Wait),
    /// The node runs, here or in another process, and may be used.
    Serve,
}

/// The preparation that is needed before the library starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// Nothing: the directory has the node.
    Restart,
    /// Restore the archive, if the options ask for that.
    Found,
    /// Nothing: an interrupted founding continues.
    FinishFounding,
    /// Check that the cluster can take the node.
    Join,
    /// Wait until the peers have a cluster, or this node is to found it.
    AwaitPeers,
}

/// A fact that is slow to obtain. Each has a field in `Answers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    IsUnused,
    HasDatabases,
    /// The clusters of the other peers.
    Peers,
    /// The nodes at these addresses, where the original of a copy may run.
    Originals(Vec<String>),
    /// The clusters of the servers of `--join`. A list that `is_known` from the last start gets less time.
    Servers {
        is_known: bool,
    },
}

pub fn decide(facts: &Facts) -> Result<Step, Refusal> {
    let choice = choose(facts)?;
    let rules: &[Rule] = match facts.stage {
        Stage::Begun if facts.caller == Caller::Attaching => &[await_empty_node, check_peer_clusters],
        Stage::Begun => &[guard_empty_directory, give_way, check_peer_clusters, find_original, listen],
        Stage::Listening => &[expect_peers, enter],
        // Of two nodes that start together, at least one finds the other now.
        Stage::Running => &[check_peer_clusters],
    };
    for rule in rules {
        if let Some(step) = rule(facts, &choice)? {
            return Ok(step);
        }
    }
    Ok(Step::Serve)
}

/// Returns `None` if the next rule is to decide.
type Rule = fn(&Facts, &Choice) -> Result<Option<Step>, Refusal>;

/// The part of the decision that needs only the options and the directory.
pub fn choose(facts: &Facts) -> Result<Choice, Refusal> {
    let is_empty = facts.directory.content == Content::Nothing;
    // The library refuses such a directory too, but only after a join has removed the member at its address. A process
    // that attaches may see the files of an unused node while another deletes them.
    if is_empty && facts.directory.stored_members > 0 && facts.caller != Caller::Attaching {
        return Err(Refusal::LostIdentity { directory: facts.directory.name() });
    }
    let mut settings = inherit(facts)?;
    if !settings.peers.is_empty() {
        settings.join.clone_from(&settings.peers);
    }
    let founds = match facts.caller {
        Caller::Server { new_cluster } => new_cluster,
        Caller::Embedded | Caller::Attaching => is_empty && settings.join.is_empty(),
    };
    if facts.caller.is_embedded() {
        settings.options = std::mem::take(&mut settings.options).or(embedded::defaults().options);
        if founds {
            settings.address.get_or_insert_with(|| NO_ADDRESS.to_owned());
        }
    }
    let (start, address) = match facts.directory.content.identity() {
        None => choose_for_empty(facts, &settings, founds)?,
        Some(_) if founds => return Err(Refusal::HasNode { directory: facts.directory.name() }),
        Some((id, known)) => choose_for_node(facts, id, known, settings.address.as_deref())?,
    };
    if address == NO_ADDRESS && (!settings.join.is_empty() || settings.bind.is_some()) {
        return Err(Refusal::PeersNeedAddress);
    }
    if is_empty && !settings.peers.is_empty() {
        if founds {
            return Err(Refusal::NewClusterWithPeers);
        }
        check_peers(&settings.peers, &address)?;
        check_node_above(facts, &address)?;
    }
    // Remove this node's own address, since all nodes may be configured with the same list.
    settings.join.retain(|other| canonical(other) != canonical(&address));
    if settings.join.is_empty() && settings.peers.is_empty() && start == Start::Join {
        return Err(Refusal::JoinsItself { own: address });
    }
    settings.address = Some(address.clone());
    // An empty directory is never treated as a copy, whatever options are left in it.
    let original = if is_empty { None } else { facts.directory.original.as_ref() };
    // A copy of a member that keeps the same address can only replace its original in the same cluster, so it may use
    // the archive.
    let is_same_member = |it: &FoundOriginal| {
        facts.directory.stored_members > 1 && it.record.address == settings.address && !it.record.is_declared
    };
    // Nothing would ever show that such a member's original is gone from its machine.
    let remembered =
        original.filter(|it| !(it.is_elsewhere && is_same_member(it))).map(|it| it.record.clone());
    let archive_owner =
        original.filter(|it| it.has_same_archive && !is_same_member(it)).map(|it| it.path.clone());
    settings.original = remembered;
    Ok(Choice { settings, address, start, archive_owner })
}

/// The merged options, without the stored ones that an embedded node does not inherit. A copy of a directory must not act
/// on its original's archive or cluster.
fn inherit(facts: &Facts) -> Result<Settings, Refusal> {
    let Facts { given, kept, directory, .. } = facts;
    let mut settings = facts.merged.clone();
    if !facts.caller.is_embedded() && kept.home.as_ref().is_none_or(|home| home.is_of_server) {
        return Ok(settings);
    }
    settings.home.clone_from(&directory.home);
    let is_copy = matches!((&kept.home, &directory.home), (Some(then), Some(now)) if then.differs_from(now));
    if is_copy {
        let mut inherited = Vec::new();
        if let (None, Some(archive)) = (given.options.text(&ARCHIVE), settings.options.text(&ARCHIVE))
            && archive != OFF
        {
            inherited.push(("archive", archive.to_owned()));
        }
        if let (None, Some(address)) = (&given.address, &settings.address)
            && address != NO_ADDRESS
        {
            inherited.push(("address", address.clone()));
        }
        if !inherited.is_empty() {
            let is_member = directory.stored_members > 1;
            let owner = directory.original.as_ref().filter(|it| it.has_same_archive && !it.is_elsewhere);
            let archive_owner = owner.map(|it| it.path.display().to_string());
            return Err(Refusal::Copy { directory: directory.name(), inherited, is_member, archive_owner });
        }
    }
    let is_off = matches!(given.address.as_deref(), Some(OFF | NO_ADDRESS));
    if is_off {
        settings.address = Some(NO_ADDRESS.to_owned());
        settings.tls = given.tls.clone();
    }
    if is_off || (is_copy && settings.address != kept.address) {
        settings.join.clone_from(&given.join);
        settings.bind.clone_from(&given.bind);
    }
    for list in [&mut settings.peers, &mut settings.join] {
        if *list == [OFF] {
            list.clear();
        }
    }
    Ok(settings)
}

fn choose_for_empty(facts: &Facts, settings: &Settings, founds: bool) -> Result<(Start, String), Refusal> {
    if !founds && settings.join.is_empty() {
        let directory = facts.directory.name();
        return Err(match restore_source::option(&settings.options) {
            Some(option) => Refusal::RestoreWithoutPeers { directory, option },
            None => Refusal::NoNode { directory },
        });
    }
    let address = settings.address.clone().ok_or(Refusal::NoAddress)?;
    addresses::check_address(&address).map_err(invalid_address)?;
    Ok((if founds { Start::NewCluster } else { Start::Join }, address))
}

/// `known` is the address in the directory. Only the sole member of a cluster can change it.
fn choose_for_node(
    facts: &Facts,
    id: u64,
    known: &str,
    given: Option<&str>,
) -> Result<(Start, String), Refusal> {
    let directory = facts.directory.name();
    let known = known.to_owned();
    let Some(given) = given.filter(|given| *given != known).map(str::to_owned) else {
        let start = match &facts.directory.content {
            Content::App { own, members } => Start::Adopt { id: own.id, members: members.clone() },
            Content::Node { .. } | Content::Nothing => Start::Restart,
        };
        return Ok((start, known));
    };
    if facts.directory.may_move {
        renumbering::check_new(&given).map_err(invalid_address)?;
        Ok((Start::Move { id, from: known }, given))
    } else if given == NO_ADDRESS {
        Err(Refusal::MemberNeedsAddress { directory, known })
    } else {
        Err(Refusal::OtherAddress { directory, known, given })
    }
}

fn invalid_address(error: anyhow::Error) -> Refusal {
    Refusal::InvalidAddress(error.to_string())
}

/// Refuses a list with which a second cluster could be founded: only a list of all nodes shows that none has data.
fn check_peers(peers: &[String], address: &str) -> Result<(), Refusal> {
    if peers.iter().all(|peer| canonical(peer) != canonical(address)) {
        return Err(Refusal::NotAmongPeers { own: address.to_owned(), found: peers.join(",") });
    }
    addresses::check("--peers", peers).map_err(invalid_address)
}

/// Refuses an empty directory inside that of a node which was meant to run in its place. The container image keeps its
/// node in a subdirectory of the volume, and a restore into the volume itself must not end in an empty cluster.
fn check_node_above(facts: &Facts, address: &str) -> Result<(), Refusal> {
    let Some(above) = &facts.directory.above else { return Ok(()) };
    let is_unused_restore = !above.has_started && above.origin == Some(Origin::Restored);
    if canonical(&above.address) != canonical(address) && !is_unused_restore {
        return Ok(());
    }
    Err(Refusal::NodeAbove {
        directory: above.child.display().to_string(),
        above: above.path.display().to_string(),
        known: above.address.clone(),
    })
}

/// Keeps a process without options from creating an empty cluster where another has tried to join or to restore. The
/// directory has no options before such a start succeeds.
fn guard_empty_directory(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let directory = &facts.directory;
    if !facts.caller.is_embedded() || directory.content != Content::Nothing {
        return Ok(None);
    }
    let gets_data = choice.start == Start::Join || restore_source::option(&choice.settings.options).is_some();
    match (gets_data, directory.expects_data) {
        (true, false) => Ok(Some(Step::ExpectData)),
        (false, true) => Err(Refusal::ExpectsData {
            directory: directory.name(),
            marker: embedded::marker(&directory.path).display().to_string(),
        }),
        (true, true) | (false, false) => Ok(None),
    }
}

/// The view of an embedded node that has run alone, and now has peers. Any start without peers founds a cluster, so each
/// machine may have such a node.
fn solitary<'a>(facts: &'a Facts, choice: &Choice) -> Option<&'a NodeView> {
    let own = facts.directory.view.as_ref()?;
    let has_peers = !choice.settings.peers.is_empty() && !choice.settings.join.is_empty();
    let is_alone = matches!(&own.view.members[..], [only] if only.id == own.view.id);
    (facts.caller.is_embedded() && has_peers && is_alone).then_some(own)
}

/// Whether the peers may have begun to join this node. They then wait for it, although it lists no other member yet.
///
/// A founder's marker lists nobody, but its stored options do. A start that is refused takes its options back.
fn has_met_peers(facts: &Facts, choice: &Choice) -> bool {
    let nodes = |list: &[String]| BTreeSet::from_iter(list.iter().map(|it| canonical(it)));
    let met = [&facts.directory.expected_peers, &facts.kept.join];
    facts.directory.expects_data && met.iter().any(|list| nodes(list) == nodes(&choice.settings.join))
}

/// A solitary node without tables is deleted, so that its directory joins.
fn give_way(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let can_join =
        facts.directory.has_options && check_peers(&choice.settings.peers, &choice.address).is_ok();
    if solitary(facts, choice).is_none() || !can_join || has_met_peers(facts, choice) {
        return Ok(None);
    }
    Ok(match facts.answers.is_unused {
        None => Some(Step::Learn(Question::IsUnused)),
        Some(true) => Some(Step::GiveWay),
        Some(false) => None,
    })
}

/// A solitary node serves only if no peer has another cluster.
fn check_peer_clusters(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let Some(own) = solitary(facts, choice) else { return Ok(None) };
    let Some(peers) = &facts.answers.peers else { return Ok(Some(Step::Learn(Question::Peers))) };
    // The rest of the cluster from before a recovery or a restore may still run.
    let replaces = own.view.identity.as_ref().is_some_and(ClusterIdentity::replaces_another);
    let competes =
        |other: &&NodeView| own.is_foreign_to(other) && !(replaces && other.view.members.len() != 1);
    match peers.iter().find(competes) {
        Some(other) => Err(Refusal::CannotMerge { directory: own.place.clone(), peer: other.place.clone() }),
        None => Ok(None),
    }
}

/// A process with peers does not attach to an empty node without an address: that node must be deleted first, so that
/// the directory can join.
fn await_empty_node(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let has_no_address = matches!(&choice.start, Start::Move { from, .. } if from == NO_ADDRESS);
    if !has_no_address || solitary(facts, choice).is_none() {
        return Ok(None);
    }
    Ok(match facts.answers.has_databases {
        None => Some(Step::Learn(Question::HasDatabases)),
        Some(false) => Some(Step::Wait(Wait::RunsWithoutPeers)),
        Some(true) => None,
    })
}

/// On a cloned machine, the only member of a cluster would mistake its new address for a move, and lead a second
/// cluster. That is refused if it is told to join, and its original runs. Any other start may be that of the original.
///
/// This comes before the node listens, since its old address may lead to the same socket.
fn find_original(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let (Start::Move { from, .. }, Some(own)) = (&choice.start, &facts.directory.view) else {
        return Ok(None);
    };
    // A list that comes only from the stored options is not a request to join.
    if choice.settings.join.is_empty() || (facts.given.join.is_empty() && facts.given.peers.is_empty()) {
        return Ok(None);
    }
    let Some(found) = &facts.answers.originals else {
        let others = choice.settings.join.iter().filter(|other| *other != from);
        let asked = std::iter::once(from).chain(others).filter(|it| *it != NO_ADDRESS);
        return Ok(Some(Step::Learn(Question::Originals(asked.cloned().collect()))));
    };
    match found.iter().find(|other| identity::is_same_node(own, other)) {
        Some(original) => Err(Refusal::OriginalRuns {
            directory: facts.directory.name(),
            original: original.place.clone(),
            option: list_option(choice),
        }),
        None => Ok(None),
    }
}

/// Peers may begin to join a solitary node once it runs. The marker keeps it from being deleted as unused later.
fn expect_peers(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    Ok((solitary(facts, choice).is_some() && !has_met_peers(facts, choice)).then_some(Step::ExpectPeers))
}

fn list_option(choice: &Choice) -> &'static str {
    if choice.settings.peers.is_empty() { "join" } else { "peers" }
}

fn listen(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let Choice { settings, address, start, .. } = choice;
    let mut warnings = Vec::new();
    // A node without an address becomes a cluster by a move, and its peers join it.
    if let Start::Move { from, .. } = start
        && !settings.join.is_empty()
        && (from != NO_ADDRESS || settings.peers.is_empty())
    {
        let option = format!("--{}", list_option(choice));
        let directory = facts.directory.name();
        warnings.push(format!(
            "{option} is not used: {directory} has the only member of a cluster, which moves from {from} to {address}. \
             If the directory is a copy and this node is to join, stop it, move the directory away and start again"
        ));
    }
    Ok(Some(Step::Listen { warnings }))
}

fn enter(facts: &Facts, choice: &Choice) -> Result<Option<Step>, Refusal> {
    let Choice { settings, address, start, .. } = choice;
    let has_peers = !settings.peers.is_empty();
    let mut warnings = Vec::new();
    if !has_peers {
        let is_known = facts.directory.view.is_some() && facts.kept.join == settings.join;
        let Some(servers) = &facts.answers.servers else {
            return Ok(Some(Step::Learn(Question::Servers { is_known })));
        };
        check_servers(facts, servers, is_known, &mut warnings)?;
    }
    let is_first_peer = settings.peers.iter().all(|peer| canonical(peer) >= canonical(address));
    // A start stores its options before it begins a log. If the stored address is a different one, as after a script's
    // start, no peer can have seen that cluster.
    let was_founding =
        facts.directory.has_log_without_identity && facts.kept.address.as_ref() == Some(address);
    let restores = restore_source::option(&settings.options).is_some();
    let way = match start {
        Start::NewCluster => Way::Found,
        Start::Join if !has_peers => Way::Join,
        // Others may have seen it lead, and wait for it. A node that joins has no log before it has an identity.
        Start::Join if is_first_peer && was_founding => Way::FinishFounding,
        // A restore would wait forever for an empty directory.
        Start::Join if is_first_peer && facts.directory.has_log_without_identity && restores => {
            return Err(Refusal::StrayLog {
                directory: facts.directory.name(),
                file: FIRST_SEGMENT.to_owned(),
            });
        }
        Start::Join => Way::AwaitPeers,
        Start::Restart | Start::Adopt { .. } | Start::Move { .. } => Way::Restart,
    };
    Ok(Some(Step::Enter { way, warnings }))
}

/// Refuses to join nodes of different clusters, or to start a node with the servers of another cluster.
fn check_servers(
    facts: &Facts,
    servers: &[NodeView],
    is_known: bool,
    warnings: &mut Vec<String>,
) -> Result<(), Refusal> {
    let Some(own) = &facts.directory.view else {
        return NodeView::find_strangers(servers).map_or(Ok(()), |(first, other)| {
            Err(Refusal::JoinsSeveralClusters { first: first.to_string(), other: other.to_string() })
        });
    };
    let Some(other) = servers.iter().find(|other| own.is_foreign_to(other)) else { return Ok(()) };
    let refusal = Refusal::JoinsOtherCluster { own: own.to_string(), other: other.to_string() };
    // If the node has joined with this list, another cluster may have taken one of its addresses since.
    if !is_known && servers.iter().all(|other| own.is_foreign_to(other)) {
        return Err(refusal);
    }
    warnings.push(format!("{refusal}; the node stays in its own cluster"));
    Ok(())
}

#[cfg(test)]
mod tests;
