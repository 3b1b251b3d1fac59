//! The part of the node that clients use. They change databases and request read indexes; all else they only read.

use std::ops::Deref;

use crate::base::{Time, VersionSeq};
use crate::codec::client::{Failure, failure};
use crate::codec::identity::ClusterIdentity;
use crate::consensus::{Consensus, ConsensusError, ReadIndexId};
use crate::engine::{ConnectionId, DatabaseId, Databases};
use crate::node::config::CoreConfig;
use crate::node::effect::Outbox;
use crate::node::replica::DataReplica;
use crate::pages::{CommitDenied, WriterId};

/// The node state that is lent to the clients while they handle an event.
pub(in crate::node) struct Context<'a> {
    pub databases: &'a mut Databases,
    pub outbox: &'a mut Outbox,
    pub consensus: ReadAccess<'a>,
    pub config: &'a CoreConfig,
    pub replica: &'a DataReplica,
    pub identity: Option<&'a ClusterIdentity>,
    /// A leader's snapshot is replacing log and databases.
    pub is_installing: bool,
    pub now: Time,
}

impl Context<'_> {
    pub fn holds_lock(&self, conn: ConnectionId, db: DatabaseId) -> bool {
        self.databases.get(db).and_then(|state| state.database.lock_holder()) == Some(WriterId(conn.0))
    }

    pub fn name_of(&self, db: DatabaseId) -> &[u8] {
        self.databases.get(db).map_or(&[], |state| state.database.name())
    }

    /// Whether this uncommitted version was discarded.
    pub fn was_discarded(&self, db: DatabaseId, seq: VersionSeq) -> bool {
        self.databases.get(db).is_some_and(|state| state.database.was_discarded(seq))
    }

    pub fn was_malformed(&self, db: DatabaseId, seq: VersionSeq) -> bool {
        self.databases.get(db).is_some_and(|state| state.database.was_malformed(seq))
    }

    /// Whether this node leads, and is not handing over.
    pub fn stays_leader(&self) -> bool {
        self.consensus.takes_proposals() || self.consensus.is_only_voter()
    }

    /// Checks that none of the selected databases is quarantined. The failure's code sends the client to
    /// another node, unless this one stays the leader.
    pub fn check_intact(&self, is_selected: impl Fn(&[u8]) -> bool) -> Result<(), Failure> {
        if !self.replica.quarantine().hides(is_selected) {
            return Ok(());
        }
        let code = if self.stays_leader() { failure::UNREADABLE.code } else { failure::NOT_LEADER.code };
        Err(Failure::new(code, CommitDenied::Damaged.to_string()))
    }

    /// The failure for a request that the log has no space for. It may succeed later.
    pub fn full(&self) -> Failure {
        Failure::new(failure::FULL.code, self.replica.shortage().to_string())
    }
}

/// Read-only access to consensus, plus the one mutating method [`Self::request_read`].
pub(in crate::node) struct ReadAccess<'a>(&'a mut Consensus);

impl<'a> ReadAccess<'a> {
    pub fn new(consensus: &'a mut Consensus) -> Self {
        Self(consensus)
    }

    pub fn request_read(&mut self, now: Time) -> Result<Option<ReadIndexId>, ConsensusError> {
        self.0.request_read(now)
    }
}

impl Deref for ReadAccess<'_> {
    type Target = Consensus;

    fn deref(&self) -> &Consensus {
        self.0
    }
}
