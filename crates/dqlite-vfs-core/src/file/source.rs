//! Where a main file reads its version: on the local node or at the leader. A transaction can move from the
//! local node to the leader.

use super::schema_continuity::{Origin, SchemaContinuity};
use crate::base::error::{VfsError, code};
use crate::base::program::Intent;
use crate::local::node::Positions;
use crate::local::reads::{Floor, LocalReads};
use crate::pages::version::Version;
use crate::session::{Counts, LeaderSession};
use crate::stubs::target::Target;
use crate::turns::Writer;

pub struct Source {
    leader: Writer,
    local: LocalReads,
    continuity: SchemaContinuity,
    /// The last transaction that began as a read was upgraded to a write.
    has_upgraded: bool,
    /// The current version may belong to another history than the last one.
    is_doubted: bool,
}

impl Source {
    /// Needs no leader if the local node has the database.
    pub fn open(target: &Target) -> Result<Self, VfsError> {
        let local = LocalReads::open(target);
        let open =
            if local.version().is_some() { LeaderSession::open_unconnected } else { LeaderSession::open };
        let leader = Writer::new(open(target)?);
        Ok(Self {
            leader,
            local,
            continuity: SchemaContinuity::default(),
            has_upgraded: false,
            is_doubted: false,
        })
    }

    pub fn close(self) {
        self.leader.close();
    }

    pub fn target(&self) -> &Target {
        self.leader.session().target()
    }

    pub fn leader(&mut self) -> &mut Writer {
        &mut self.leader
    }

    pub fn session(&mut self) -> Result<&mut LeaderSession, VfsError> {
        self.leader.session_mut()
    }

    pub fn version(&self) -> Option<Version> {
        self.local.version().map(Version::from).or_else(|| self.leader.version())
    }

    /// Returns whether the transaction has begun on the local node. Otherwise the leader has to begin it.
    pub fn begin_locally(&mut self, intent: Intent) -> Result<bool, VfsError> {
        let session = self.leader.session_mut()?;
        let is_suitable = match intent {
            Intent::Read => true,
            // Avoid the local node if a write is likely, since moving to the leader costs a round trip.
            Intent::Deferred => {
                let may_write = std::mem::take(&mut self.has_upgraded) || session.expects_write();
                !may_write || session.target().allows_any_age
            }
            Intent::MayWrite(_) | Intent::Write { .. } => false,
        };
        let has_begun = is_suitable && self.local.begin(session);
        if has_begun {
            session.expire();
            return Ok(true);
        }
        if !session.is_connected() {
            // A writer should have its own connection. It borrows a claimed one only if there is no local
            // node through which to open a new one.
            session.borrow_connection(intent == Intent::Read || !self.local.has_node(session.target()));
        }
        self.leave_local_node();
        Ok(false)
    }

    /// The leader's version is the current one from now on.
    pub fn leave_local_node(&mut self) {
        self.local.leave();
    }

    /// A transaction that has read is about to write.
    pub fn prepare_upgrade(&mut self) -> Result<(), VfsError> {
        self.has_upgraded = true;
        self.move_to_leader()
    }

    /// Moves a local transaction to the leader. On failure, it stays on the local node.
    fn move_to_leader(&mut self) -> Result<(), VfsError> {
        let Some(version) = self.local.version() else { return Ok(()) };
        let session = self.leader.session_mut()?;
        session.borrow_connection(true);
        session.continue_read(&version.into()).inspect_err(|_| self.local.note_seen(session.version()))?;
        self.local.leave();
        self.check_continuity();
        Ok(())
    }

    /// Continues at the leader when the local node cannot supply a page. If the leader has kept our version,
    /// this works even after later commits.
    fn fall_back_to_leader(&mut self) -> Result<(), VfsError> {
        if !self.leader.session_mut()?.continue_at_position() {
            return self.move_to_leader();
        }
        self.local.leave();
        self.check_continuity();
        Ok(())
    }

    /// A page of the current version.
    pub fn page(&mut self, page: u32) -> Result<&[u8], VfsError> {
        if self.local.version().is_some() {
            match self.local.load(page) {
                Ok(()) => return Ok(self.local.loaded(page)),
                Err(reason) => self
                    .fall_back_to_leader()
                    .map_err(|it| VfsError::new(code::IOERR, format!("{reason}; {}", it.text)))?,
            }
        }
        self.leader.page(page)
    }

    /// Called once the version of a new transaction is known.
    pub fn note_begin(&mut self, intent: Intent) {
        let is_provisional = self.target().is_provisional && matches!(intent, Intent::Write { .. });
        let known = self.version().filter(|version| version.is_committed() || !is_provisional);
        self.local.set_floor(known.map_or(Floor::Unknown, Floor::Version));
        self.check_continuity();
    }

    pub fn note_commit(&mut self) {
        self.local.set_floor(self.version().map_or(Floor::OwnCommits, Floor::Version));
        if let Some((origin, version)) = self.origin() {
            self.continuity.note_commit(origin, version);
        }
    }

    /// No transaction is open any more.
    pub fn release(&mut self) {
        if self.local.version().is_some() {
            self.local.release();
        } else {
            self.local.note_seen(self.leader.last_version());
            self.leader.release();
        }
        if let Ok(session) = self.leader.session_mut() {
            session.release_position();
        }
    }

    fn origin(&self) -> Option<(Origin, Version)> {
        let origin =
            self.local.version().map_or_else(|| Origin::Session(self.leader.counts().connects), Origin::from);
        Some((origin, self.version()?))
    }

    /// Checks whether a new transaction's schema cookie can be trusted. If it cannot at the leader, SQLite
    /// rereads the schema and repeats its statement. That read must prove that the local node shares the
    /// leader's history. Otherwise the read and the statement would alternate for as long as others write.
    fn check_continuity(&mut self) {
        let Some((origin, version)) = self.origin() else { return };
        let is_at_leader = matches!(origin, Origin::Session(_));
        if let Some(theirs) = self.local.take_matched() {
            self.continuity.note_proof(origin, theirs);
        } else if is_at_leader
            && !self.continuity.knows(origin)
            && let Some(own) = self.local.peek().filter(|own| own.id.instance == version.id.instance)
        {
            self.continuity.note_proof(own.into(), version);
        }
        if !self.continuity.continues(origin, version) {
            self.is_doubted = true;
            if is_at_leader {
                self.local.request_proof();
            }
        }
    }

    /// Returns whether the schema may have changed since the last call without a change of its cookie.
    pub fn take_schema_doubt(&mut self) -> bool {
        std::mem::take(&mut self.is_doubted)
    }

    /// The result of `PRAGMA dqlite_status`. `failure` is the file's last error message, or empty.
    pub fn status(&mut self, failure: &str) -> String {
        let session = self.leader.session();
        let Counts { connects, begins, reads, commits } = self.leader.counts();
        let (leader, local) = self.local.status(session.target()).unwrap_or_default();
        let reason = if failure.is_empty() { session.last_error() } else { failure };
        let turns = match self.leader.turns() {
            0 => String::new(),
            turns => format!(", {turns} turns"),
        };
        format!(
            "leader {}, cache {} KiB, {connects} connects, {begins} begins, {reads} reads, {commits} commits{local}{turns}{}{reason}",
            leader.as_deref().unwrap_or(session.leader()),
            session.cached_bytes() >> 10,
            if reason.is_empty() { "" } else { "; last error: " },
        )
    }
}
