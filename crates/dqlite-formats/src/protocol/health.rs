//! Health: the problems that a node finds in itself and, as the leader, in its members.
//!
//! `dqlite-node status`, `/readyz` and the metrics all read one [`Health`].

use std::fmt;

/// A longer detail is truncated.
const DETAIL_CHARS_MAX: usize = 1024;

/// Disk space that a node needs in addition to that for its next snapshot.
const SPARE_BYTES: u64 = 64 << 20;

/// Declares each kind with its name in reports and metrics, and with the words that follow "the node".
macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal, $text:literal;)*) => {
        /// What is wrong with a node. Causes come before their symptoms.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemKind {
            $($(#[$doc])* $kind,)*
        }

        impl ProblemKind {
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in reports and metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            fn text(self) -> &'static str {
                match self { $(Self::$kind => $text,)* }
            }
        }
    };
}

kinds! {
    /// The detail is the program's reason.
    Held = "held", "is not ready";
    /// The detail is the evidence.
    Diverged = "diverged", "has diverged from the cluster's history, and neither serves nor votes";
    /// The detail is the error.
    Failed = "failed", "has given up after an error: see its log, and start it again";
    /// The detail names the database and the evidence.
    Damaged = "damaged", "has a damaged database";
    /// The detail is the evidence. It does not show which side has diverged.
    OtherLeader = "other_leader", "ignores a leader with another history";
    /// The detail names the copy and the command that exports it, or says why there is no copy yet.
    DroppedWrites = "dropped_writes", "has writes that a recovery may have dropped from the cluster";
    DiskFails = "disk_fails", "cannot write to its disk";
    DiskStalled = "disk_stalled", "has a disk that hangs";
    DiskFull = "disk_full", "cannot store entries for lack of disk space or file descriptors";
    /// The detail is the free space.
    LowDiskSpace = "low_disk_space", "has too little disk space for the next snapshot";
    SqlBlocked = "sql_blocked", "cannot lead, since one statement blocks all others";
    /// The detail is the index of the last lost entry.
    LostEntries = "lost_entries", "has lost log entries";
    /// The detail is the address of the unreachable voter.
    CutOff = "cut_off", "cannot reach another voter, which it needs if the leader fails";
    NoCluster = "no_cluster", "has not heard from a cluster";
    NotMember = "not_member", "is not a member of a cluster";
    NoLeader = "no_leader", "knows no leader";
    Behind = "behind", "has not caught up with a leader";
    /// The detail is the role.
    AwaitsRole = "awaits_role", "waits for a promotion";
    CatchingUp = "catching_up", "is getting the databases";
    Silent = "silent", "does not answer the leader";
    Lags = "lags", "has not stored the leader's entries in time";
    /// An outage of the whole cluster, although it has a leader.
    NoCommits = "no_commits", "finds that the cluster commits none of its waiting writes";
    /// A kind of a later release. The detail begins with its name.
    Other = "other", "has a problem";
}

impl ProblemKind {
    /// Whether a node is not ready with this problem. A leader that still serves some requests stays ready, because it
    /// would have handed over if another node could do better.
    pub fn fails_readiness(self, leads: bool) -> bool {
        use ProblemKind::*;
        match self {
            Held | Diverged | Failed | DiskFails | DiskStalled | LostEntries | NoCluster | NotMember
            | NoLeader | Behind | AwaitsRole => true,
            Damaged | DiskFull | SqlBlocked => !leads,
            OtherLeader | DroppedWrites | LowDiskSpace | CutOff | CatchingUp | Silent | Lags | NoCommits
            | Other => false,
        }
    }

    /// Whether it says only that replication does not reach the node. That is normal for a spare, and for a moment
    /// after a start or an election.
    pub fn concerns_replication(self) -> bool {
        use ProblemKind::*;
        matches!(self, NoCluster | NotMember | NoLeader | Behind | Silent | Lags)
    }

    /// A problem of this kind. The detail is reduced to one line of limited length.
    pub fn with(self, detail: impl fmt::Display) -> Problem {
        let detail = detail.to_string().replace(['\0', '\n', '\r'], " ");
        Problem { kind: self, detail: detail.chars().take(DETAIL_CHARS_MAX).collect() }
    }
}

/// One problem of one node. It is displayed as a sentence without its subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    kind: ProblemKind,
    detail: String,
}

impl From<ProblemKind> for Problem {
    fn from(kind: ProblemKind) -> Self {
        kind.with("")
    }
}

impl Problem {
    /// The problem of a node with `free` bytes, if its next snapshot may not fit.
    pub fn of_disk_space(free: u64, snapshot_bytes: u64) -> Option<Self> {
        (free < snapshot_bytes.saturating_add(SPARE_BYTES))
            .then(|| ProblemKind::LowDiskSpace.with(size(free)))
    }

    pub fn kind(&self) -> ProblemKind {
        self.kind
    }

    /// The problem as `/readyz` words it.
    pub fn reason(&self) -> String {
        match self.kind {
            ProblemKind::Held | ProblemKind::Failed => self.detail.clone(),
            _ => format!("it {self}"),
        }
    }

    pub(crate) fn encode(&self) -> String {
        format!("{} {}", self.kind.name(), self.detail).trim_end().to_owned()
    }

    pub(crate) fn decode(line: &str) -> Self {
        let (name, detail) = line.split_once(' ').unwrap_or((line, ""));
        let kind = ProblemKind::ALL.iter().find(|kind| kind.name() == name);
        kind.map_or_else(|| ProblemKind::Other.with(line), |kind| kind.with(detail))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.kind, self.detail.as_str()) {
            (_, "") => f.write_str(self.kind.text()),
            (ProblemKind::Failed, error) => write!(f, "{}. The error: {error}", self.kind.text()),
            (ProblemKind::LowDiskSpace, free) => {
                write!(f, "has {free} free, too little for the next snapshot")
            }
            (ProblemKind::LostEntries, index) => {
                write!(f, "has lost its log entries up to {index}, and votes only for a node that has them")
            }
            (ProblemKind::AwaitsRole, role) => write!(f, "waits to become a {role}"),
            (kind, detail) => write!(f, "{}: {detail}", kind.text()),
        }
    }
}

/// A node's verdict at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub own: Vec<Problem>,
    /// A leader's findings, each with the member's ID.
    pub members: Vec<(u64, Problem)>,
    /// A [check](crate::protocol::report::check) is running, and may add a problem.
    pub is_checking: bool,
    /// How long the last finished test of the disk took.
    pub disk_test_ms: Option<u64>,
}

impl Health {
    /// Whether the node itself has such a problem.
    pub fn has(&self, kind: ProblemKind) -> bool {
        self.own.iter().any(|problem| problem.kind == kind)
    }

    /// The main reason why the node is not ready. Problems of other members do not count.
    pub fn unready(&self, leads: bool) -> Option<&Problem> {
        self.own.iter().filter(|problem| problem.kind.fails_readiness(leads)).min()
    }

    /// Removes the details for restricted clients, since they may contain sizes and database names.
    pub fn hide_details(&mut self) {
        let all = self.own.iter_mut().chain(self.members.iter_mut().map(|(_, problem)| problem));
        all.for_each(|problem| problem.detail.clear());
    }
}

/// Quotes a text as one argument of a shell command.
pub fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "/:.,_-+@".contains(it));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Formats a size in human-readable units.
pub fn size(bytes: u64) -> String {
    match bytes {
        0..1024 => format!("{bytes} bytes"),
        1024..1_048_576 => format!("{} KiB", bytes >> 10),
        1_048_576..1_073_741_824 => format!("{} MiB", bytes >> 20),
        _ => format!("{:.1} GiB", (bytes >> 20) as f64 / 1024.0),
    }
}

#[cfg(test)]
mod tests {
    use super::ProblemKind::*;
    use super::*;

    #[test]
    fn readiness_fails_for_the_cause_of_a_nodes_own_trouble() {
        for (own, leads, expected) in [
            (&[LowDiskSpace, CutOff][..], false, None),
            (&[Behind, DiskStalled], false, Some(DiskStalled)),
            (&[Failed, Diverged], false, Some(Diverged)),
            (&[Damaged], false, Some(Damaged)),
            (&[Damaged, DiskFull], true, None),
        ] {
            let own = own.iter().map(|kind| Problem::from(*kind)).collect();
            let health = Health { own, members: vec![(2, Diverged.into())], ..Health::default() };
            assert_eq!(health.unready(leads).map(Problem::kind), expected);
        }
    }

    #[test]
    fn the_manual_has_every_kind() {
        let manual = include_str!("../../../../docs/reference/health.md");
        for kind in ProblemKind::ALL.iter().filter(|kind| **kind != Other) {
            assert!(manual.contains(&format!("`{}`", kind.name())), "{kind:?}");
        }
    }
}
