//! The INSERTs of a dump, many in one round trip: a dump holds the write lock until it ends.
//!
//! The server does not say which statement of a text has failed. So each batch has a savepoint, and the statements of a
//! failed batch are run again one by one.

use super::literal::{self, sql};
use super::reason::Reason;
use super::session::{Session, refusal};
use super::split::Piece;

/// Bounds the server's work for one request. Servers of the C library may use stack for each statement.
const STATEMENTS_MAX: usize = 200;

/// Statements that wait for their round trip.
#[derive(Default)]
pub struct Inserts(Vec<Piece>);

impl Inserts {
    pub fn push(&mut self, insert: Piece) {
        self.0.push(insert);
    }

    pub fn is_full(&self) -> bool {
        self.0.len() >= STATEMENTS_MAX
    }

    /// Runs the waiting statements together. Returns those that must be run one by one instead.
    pub fn send(&mut self, session: &mut Session) -> anyhow::Result<Vec<Piece>> {
        let pieces = std::mem::take(&mut self.0);
        let [first, .., last] = pieces.as_slice() else { return Ok(pieces) };
        let lines = |error: anyhow::Error| error.context(format!("lines {} to {}", first.line, last.line));
        let mut refused = run_all(session, pieces.iter().map(|piece| piece.text.clone())).map_err(lines)?;
        if refused == Some(Reason::NoUnistr) {
            let plain = |it: &Piece| literal::without_unistr(&it.text).unwrap_or_else(|| it.text.clone());
            refused = run_all(session, pieces.iter().map(plain)).map_err(lines)?;
        }
        Ok(if refused.is_some() { pieces } else { Vec::new() })
    }
}

/// Runs all statements or none. Returns the server's reason for none, and fails if the transaction cannot go on.
fn run_all(session: &mut Session, inserts: impl Iterator<Item = Vec<u8>>) -> anyhow::Result<Option<Reason>> {
    let batch = sql!("SAVEPOINT dqlite_node;", inserts.collect::<Vec<_>>().concat(), "RELEASE dqlite_node");
    let Err(error) = session.execute_all(&batch, "INSERT") else { return Ok(None) };
    match refusal(&error) {
        Some((_, reason))
            if session.execute_all(b"ROLLBACK TO dqlite_node; RELEASE dqlite_node", "").is_ok() =>
        {
            Ok(Some(reason))
        }
        _ => Err(error),
    }
}
