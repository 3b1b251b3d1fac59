//! The members of a cluster.

use std::fmt;

/// The id of a node in the cluster; 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The two ids whose node bootstraps a cluster of its own when its directory is new.
pub const BOOTSTRAP_IDS: [NodeId; 2] = [NodeId(1), NodeId(0x2dc1_7185_8c31_55be)];

/// The role of a node in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Stores the log and votes.
    Voter,
    /// Stores the log and does not vote.
    StandBy,
    /// Neither stores the log nor votes.
    Spare,
}

impl Role {
    /// Its name for people, and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::StandBy => "stand-by",
            Self::Spare => "spare",
        }
    }
}

/// A server of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub address: Vec<u8>,
    pub role: Role,
}

impl Member {
    /// The text of the member in the findings of `dqlite_directory_inspect`.
    #[must_use]
    pub fn encode_finding(&self) -> String {
        format!("{}, {}{BEFORE_ID}{}", String::from_utf8_lossy(&self.address), self.role.name(), self.id)
    }

    /// The reverse of [`Self::encode_finding`].
    #[must_use]
    pub fn decode_finding(text: &str) -> Option<Self> {
        let (rest, id) = text.rsplit_once(BEFORE_ID)?;
        let (address, role) = rest.rsplit_once(", ")?;
        let role = [Role::Voter, Role::StandBy, Role::Spare].into_iter().find(|it| it.name() == role)?;
        Some(Self { id: NodeId(id.parse().ok()?), address: address.into(), role })
    }
}

const BEFORE_ID: &str = ", with the id ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_is_decoded_whatever_the_address_has() {
        let member = Member { id: NodeId(7), address: b"a, with the id 1, b".to_vec(), role: Role::StandBy };
        assert_eq!(member.encode_finding(), "a, with the id 1, b, stand-by, with the id 7");
        assert_eq!(Member::decode_finding(&member.encode_finding()), Some(member));
        assert_eq!(Member::decode_finding("a, with the id 1"), None);
    }
}
