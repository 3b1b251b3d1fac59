//! Cluster identity, which distinguishes the nodes of one cluster from those of another, and its encoding as a line
//! of text.
//!
//! The line is the same in the data directory, in a report, and in a CONNECT request. It is never stored in the
//! log, since a C leader would drop it from the next configuration.

use std::fmt;

use crate::cluster::NodeId;

/// Limit for the members of a recovery that an identity names. Further ones need a whole copy of the directory.
pub const SURVIVORS_MAX: usize = 256;

/// The name of the report item that contains the encoded identity.
pub const REPORT_ITEM: &str = "cluster_record";

/// How a cluster got its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A leader chose it for a running cluster, or it is [provisional](ClusterIdentity::provisional). An absent member
    /// may have another one, so it proves nothing.
    Assigned,
    /// The only member chose it, with its first write or change of members.
    Bootstrapped,
    /// The only member chose it at its start, and has never been part of another cluster.
    Founded,
    Restored,
    Recovered,
}

impl Origin {
    const NAMES: [(Self, &str); 5] = [
        (Self::Assigned, "assigned"),
        (Self::Bootstrapped, "bootstrapped"),
        (Self::Founded, "founded"),
        (Self::Restored, "restored"),
        (Self::Recovered, "recovered"),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(origin, _)| *origin == self).map_or("", |(_, name)| name)
    }
}

/// The number of a cluster, shown as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The identity of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    pub id: ClusterId,
    pub origin: Origin,
    /// The id before all recoveries, if it is known.
    root: Option<ClusterId>,
    /// The number of known recoveries.
    generation: u64,
    /// The members of the last recovery, if there were several, and those added since. Each may still have an earlier
    /// identity: MicroK8s copies only segments and snapshots, the C library recovers without changing it, and LXD adds
    /// nodes again with their old directories.
    survivors: Vec<NodeId>,
}

/// What two identities say about their nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    /// The other node knows of a recovery that includes this one.
    Successor,
    /// This node knows of a recovery that includes the other one.
    Predecessor,
    Foreign,
    /// One of the nodes has no identity, or only an assigned one.
    Unknown,
}

impl ClusterIdentity {
    /// The identity of a cluster without a known past.
    pub fn new(id: ClusterId, origin: Origin) -> Self {
        Self {
            id,
            origin,
            root: (origin != Origin::Assigned).then_some(id),
            generation: 0,
            survivors: Vec::new(),
        }
    }

    /// The identity after a recovery to these members. `id` is called with the new generation.
    pub fn recovered(before: Option<&Self>, members: &[NodeId], id: impl FnOnce(u64) -> ClusterId) -> Self {
        let generation = before.map_or(0, |before| before.generation).saturating_add(1);
        let id = id(generation);
        let root = before.and_then(|before| before.root);
        if members.len() == 1 {
            return Self { root: root.or(Some(id)), generation, ..Self::new(id, Origin::Recovered) };
        }
        Self { id, origin: Origin::Recovered, root, generation, survivors: survivors(members) }
    }

    /// The identity of a node that has the log of a recovery to these members, until it learns the identity which
    /// that recovery created. It is not binding, but keeps out non-members. So `id` must differ from that of the
    /// previous cluster.
    pub fn provisional(before: Option<&Self>, members: &[NodeId], id: ClusterId) -> Self {
        let (root, generation) = before.map_or((None, 0), |before| (before.root, before.generation));
        Self { id, origin: Origin::Assigned, root, generation, survivors: survivors(members) }
    }

    /// The same number, for a node that is free to join any cluster.
    pub fn unbound(&self) -> Self {
        Self { origin: Origin::Assigned, survivors: Vec::new(), ..*self }
    }

    /// The same recovered identity, but including these members too. `None` if that changes nothing.
    pub fn including(&self, members: impl Iterator<Item = NodeId>) -> Option<Self> {
        let free = SURVIVORS_MAX.saturating_sub(self.survivors.len());
        let is_new = |id: &NodeId| self.origin == Origin::Recovered && !self.survivors.contains(id);
        let added: Vec<NodeId> = members.filter(is_new).take(free).collect();
        (!added.is_empty())
            .then(|| Self { survivors: [&self.survivors[..], &added].concat(), ..self.clone() })
    }

    /// Whether the identity was created when no member could have another one, so that a mismatch is meaningful.
    pub fn is_binding(&self) -> bool {
        self.origin != Origin::Assigned
    }

    /// Whether this cluster began empty, and `other` is neither the same nor a recovery of it.
    pub fn was_founded_apart_from(&self, other: &Self) -> bool {
        matches!(self.origin, Origin::Founded | Origin::Bootstrapped)
            && other.id != self.id
            && other.root != Some(self.id)
    }

    /// Whether nodes of the cluster that this one replaces may come back.
    pub fn replaces_another(&self) -> bool {
        matches!(self.origin, Origin::Restored | Origin::Recovered) || self.is_provisional()
    }

    fn is_provisional(&self) -> bool {
        !self.is_binding() && !self.survivors.is_empty()
    }

    /// Whether this identity is provisional, and the other node is neither a member of its recovery nor knows of it.
    pub(crate) fn has_left_out(&self, (theirs, them): (&Self, NodeId)) -> bool {
        self.is_provisional() && !self.survivors.contains(&them) && theirs.generation <= self.generation
    }

    /// Compares the identities of this node and of another, each with its id. Both sides come to the same result.
    pub fn relation(own: (Option<&Self>, NodeId), other: (Option<&Self>, NodeId)) -> Relation {
        let ((Some(ours), me), (Some(theirs), them)) = (own, other) else { return Relation::Unknown };
        let rank = |it: &Self| (it.generation, it.survivors.len(), it.id);
        if ours.id == theirs.id {
            Relation::Same
        } else if !ours.is_binding() || !theirs.is_binding() {
            Relation::Unknown
        } else if ours.root.zip(theirs.root).is_some_and(|(ours, theirs)| ours != theirs) {
            Relation::Foreign
        } else if rank(theirs) > rank(ours) && theirs.survivors.contains(&me) {
            Relation::Successor
        } else if rank(ours) > rank(theirs) && ours.survivors.contains(&them) {
            Relation::Predecessor
        } else {
            Relation::Foreign
        }
    }

    /// The line: `ID ORIGIN ROOT GENERATION SURVIVORS CHECKSUM`, with `-` for what is missing.
    pub fn encode(&self) -> String {
        let root = self.root.map_or_else(|| "-".to_owned(), |root| root.to_string());
        let survivors: Vec<String> = self.survivors.iter().map(NodeId::to_string).collect();
        let survivors = if survivors.is_empty() { "-".to_owned() } else { survivors.join(",") };
        let fields = format!("{} {} {root} {} {survivors}", self.id, self.origin.name(), self.generation);
        format!("{fields} {:08x}", checksum(&fields))
    }

    /// Decodes a line. Fields of later releases before the checksum are ignored. `None` if it is damaged: no
    /// identity is better than a wrong one.
    pub fn decode(line: &[u8]) -> Option<Self> {
        let (fields, stated) = std::str::from_utf8(line).ok()?.rsplit_once(' ')?;
        if u32::from_str_radix(stated, 16).ok()? != checksum(fields) {
            return None;
        }
        let mut fields = fields.split(' ');
        let hex = |text| u64::from_str_radix(text, 16).ok().map(ClusterId);
        let id = hex(fields.next()?)?;
        let origin = fields.next()?;
        let (origin, _) = Origin::NAMES.into_iter().find(|(_, name)| *name == origin)?;
        let root = hex(fields.next()?);
        let generation = fields.next()?.parse().ok()?;
        let survivors = fields.next()?.split(',').filter_map(|id| id.parse().ok().map(NodeId));
        Some(Self { id, origin, root, generation, survivors: survivors.take(SURVIVORS_MAX).collect() })
    }

    /// Decodes the content of `cluster-id` or `cluster-id-after-recover`, whose first line is the identity.
    pub fn of_file(text: &str) -> Option<Self> {
        Self::decode(text.lines().next()?.as_bytes())
    }
}

fn survivors(members: &[NodeId]) -> Vec<NodeId> {
    let mut survivors = members.to_vec();
    survivors.sort_unstable();
    survivors.truncate(SURVIVORS_MAX);
    survivors
}

/// The checksum of the data directory: CRC-32 with the polynomial `04C11DB7`, not reflected, starting from 0.
fn checksum(fields: &str) -> u32 {
    let shift = |state: u32, _| (state << 1) ^ if state >> 31 == 1 { 0x04c1_1db7 } else { 0 };
    fields.bytes().fold(0, |state, byte| (0..8).fold(state ^ (u32::from(byte) << 24), shift))
}

#[cfg(test)]
mod tests;
