//! The client's transaction: whether one is open, and what follows when it ends without the client.
//!
//! The node rolls back transactions that block others. SQLite does so itself when a statement that writes is
//! interrupted, or runs out of memory or disk space. Statements that the client sends after that were meant
//! for the transaction, and outside it each would be committed separately. So they are refused until the
//! client begins or ends a transaction.
//!
//! If the request that failed had begun the transaction itself, nothing is refused: for its client none has begun,
//! so it sends no ROLLBACK, and a pool may use the connection again. The exception is a script that an administrator
//! cancels, and that was to leave its transaction open: the rest of that transaction comes in later requests.

use super::{Script, SqlConn};
use crate::base::Part;
use crate::base::sql_tokens::{Token, Tokens};
use crate::codec::client::Failure;
use crate::engine::jobs::{LostTransaction, SqlRequest, Stage};
use crate::session::Sql;
use crate::sqlite::{Boundary, Reuse, SqlError, StmtId, codes};

/// Whether a request began the client's transaction.
#[derive(PartialEq, Eq)]
pub(super) enum Began {
    No,
    Yes,
    /// It did, with this statement, in a script that has stopped early and would not have ended the
    /// transaction.
    ToLeaveOpen(Boundary),
}

impl SqlConn {
    /// Called when a request starts. `began` is reset, except for a rollback after a failure, which needs the
    /// value of the failed request.
    pub(super) fn note_request(&mut self, request: &SqlRequest) {
        match (std::mem::replace(&mut self.began, Began::No), request) {
            (Began::ToLeaveOpen(opener), SqlRequest::Rollback { failed: true, cancels: true, .. }) => {
                self.opener = Some(opener);
            }
            (began, SqlRequest::Rollback { failed: true, .. }) => self.began = began,
            _ => {}
        }
    }

    /// The rest of this script will not run.
    pub(super) fn note_stopped(&mut self, script: &Script) {
        if self.began == Began::Yes
            && let Some(opener) = &self.opener
            && leaves_open(script.sql.part(script.at..), opener)
        {
            self.began = Began::ToLeaveOpen(opener.clone());
        }
    }

    /// How far the transaction has come, between two statements.
    pub(super) fn stage(&self) -> Stage {
        if !self.conn.in_transaction() {
            Stage::None
        } else if self.control.holds_lock() {
            Stage::Writing
        } else if self.control.pinned_seq().is_some() {
            Stage::Reading
        } else {
            Stage::Begun
        }
    }

    /// A statement has begun or ended a transaction, or failed and ended it.
    pub(super) fn note_boundary(&mut self, id: StmtId) {
        let boundary = self.conn.boundary(id);
        if self.conn.in_transaction() {
            self.opener = boundary.cloned();
            self.began = Began::Yes;
        } else if self.bounds(boundary) {
            self.opener = None;
        }
    }

    /// Whether the statement begins a transaction, or ends the client's. Savepoints within that do neither.
    fn bounds(&self, found: Option<&Boundary>) -> bool {
        found.is_some_and(|found| found.savepoint.is_none() || self.opener.as_ref() == Some(found))
    }

    /// Whether the first statement of a request begins a transaction, or ends the client's.
    fn bounds_transaction(&mut self, sql: &Sql) -> bool {
        let (id, kept) = match sql {
            Sql::Exec { stmt, .. } | Sql::Query { stmt, .. } => (self.kept.get(stmt).copied(), true),
            Sql::ExecSql { sql, .. } | Sql::QuerySql { sql, .. } => {
                (self.compile(sql, Reuse::Possible).ok().and_then(|prepared| prepared.id), false)
            }
            Sql::Prepare { .. } | Sql::Finalize { .. } => (None, true),
            Sql::Pages(request) => return !request.continues_transaction(),
        };
        let Some(id) = id else { return false };
        let bounds = self.bounds(self.conn.boundary(id));
        if !kept {
            self.conn.finalize(id);
        }
        bounds
    }

    /// The failure for a request that comes after a lost transaction. `None`: it may run.
    pub(super) fn refusal(&mut self, sql: &Sql) -> Option<Failure> {
        if matches!(sql, Sql::Prepare { .. } | Sql::Finalize { .. }) {
            return None;
        }
        let lost = self.lost.take()?;
        if !self.bounds_transaction(sql) {
            let failure = lost.failure.clone();
            self.lost = Some(LostTransaction { reported: true, ..lost });
            return Some(failure);
        }
        self.opener = None;
        let told = lost.reported || matches!(sql, Sql::Pages(_));
        (!told).then_some(lost.failure)
    }

    /// Rolls back the client's transaction, if there is one: in SQLite, or `in_pages` of a client that runs
    /// SQLite itself.
    pub(super) fn roll_back(&mut self, lost: LostTransaction, in_pages: bool) {
        if self.began != Began::No {
            self.opener = None;
        }
        let opener = self.opener.take();
        self.end_transaction();
        if opener.is_some() || in_pages {
            self.opener = opener;
            self.lose_transaction(lost);
        }
    }

    /// Rolls back a transaction that this error has left in another state than its client expects.
    pub(super) fn abandon(&mut self, error: SqlError) -> SqlError {
        self.end_transaction();
        error
    }

    fn end_transaction(&mut self) {
        self.refresh.forget_reads();
        if self.conn.in_transaction() {
            let _kept_as_failed_rollback = self.conn.run_cached(b"ROLLBACK");
        }
    }

    /// The error of a rollback that has left its transaction open, perhaps with the write lock. The connection must be
    /// closed then.
    pub fn failed_rollback(&self) -> Option<&SqlError> {
        self.conn.failed_rollback()
    }

    /// Called when a request has failed. If that rolled back the client's transaction, adds this fact to the
    /// message.
    pub(super) fn note_lost_transaction(&mut self, failure: &mut Failure) {
        if self.opener.is_none() || self.lost.is_some() || self.conn.in_transaction() {
            return;
        }
        // A constraint error rolls back only with ON CONFLICT ROLLBACK or RAISE(ROLLBACK), so the client
        // asked for it.
        let asked_for = failure.code & 0xff == u64::from(codes::CONSTRAINT.unsigned_abs());
        if self.began != Began::No || asked_for {
            self.opener = None;
            return;
        }
        *failure = self.lose_transaction(LostTransaction { failure: failure.clone(), reported: true });
    }

    fn lose_transaction(&mut self, mut lost: LostTransaction) -> Failure {
        lost.failure.text.to_mut().extend_from_slice(b"; the transaction was rolled back");
        self.lost.insert(lost).failure.clone()
    }
}

/// Whether a transaction would be open after these statements, which follow `opener`. SQLite cannot compile
/// them to find out, since each may need the effects of those before it.
fn leaves_open(sql: &[u8], opener: &Boundary) -> bool {
    let mut tokens = Tokens::new(sql);
    let mut is_open = true;
    let mut in_trigger = false;
    let is_opener = |name: Token<'_>| match (name.unquoted(), &opener.savepoint) {
        (Token::Word(name), Some(savepoint)) => name.eq_ignore_ascii_case(savepoint),
        _ => false,
    };
    while let Some(verb) = tokens.find(|token| *token != Token::Symbol(b';')) {
        let mut rest = tokens.clone().take_while(|token| *token != Token::Symbol(b';'));
        if in_trigger {
            in_trigger = !verb.is(&["END"]);
        } else if verb.is(&["CREATE"]) {
            in_trigger = rest.find(|it| !it.is(&["TEMP", "TEMPORARY"])).is_some_and(|it| it.is(&["TRIGGER"]));
        } else if verb.is(&["BEGIN"]) {
            is_open = true;
        } else if verb.is(&["COMMIT", "END"])
            || (verb.is(&["ROLLBACK"]) && !rest.any(|it| it.is(&["TO"])))
            || (verb.is(&["RELEASE"]) && rest.last().is_some_and(is_opener))
        {
            is_open = false;
        }
        tokens.find(|token| *token == Token::Symbol(b';'));
    }
    is_open
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_whole_transaction_closes_a_script() {
        let opener = Boundary { savepoint: Some(b"s".as_slice().into()) };
        let trigger = "CREATE TEMP TRIGGER g DELETE ON t BEGIN SELECT 1; END";
        for sql in ["", "SELECT '; COMMIT' -- ; END", "ROLLBACK TO s", "RELEASE t", "END; BEGIN", trigger] {
            assert!(leaves_open(sql.as_bytes(), &opener), "{sql}");
            for end in ["commit", "END; SELECT 1", "ROLLBACK", "RELEASE SAVEPOINT [S]"] {
                assert!(!leaves_open(format!("{sql}\n;; {end}").as_bytes(), &opener), "{sql}; {end}");
            }
        }
    }
}
