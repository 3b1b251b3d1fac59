//! Sends consecutive writes of a script's transaction in one request, so that the transaction does not hold the write lock
//! for a round trip each.
//!
//! The server does not report which statement of a request failed. So each batch has a savepoint, and the statements of
//! a failed batch are run again one by one. That needs the transaction to survive the failure: writes that may end it,
//! through `OR ROLLBACK`, `ON CONFLICT ROLLBACK` or `RAISE(ROLLBACK)`, are never sent together.

use dqlite_wire::Value;

use super::literal;
use super::reason::Reason;
use super::session::{Session, refusal};
use super::split::Piece;
use super::state::{PlainWrite, has_rollback_clause};

/// Bounds the server's work for one request.
const STATEMENTS_MAX: usize = 1000;

/// Servers of the C library may use stack for each statement.
const C_STATEMENTS_MAX: usize = 200;

/// Fewer statements run one by one, unless they have [`BYTES_MIN`] together. Those of a migration, which change whole
/// tables, would gain nothing, and the savepoint would keep a copy of each page that they change.
const STATEMENTS_MIN: usize = 8;
const BYTES_MIN: usize = 4096;

/// The writes that wait to be sent.
#[derive(Default)]
pub struct Batch {
    pieces: Vec<Piece>,
    has_insert: bool,
    /// Whether the committed schema has a ROLLBACK clause, once that was looked up.
    schema_rolls_back: Option<bool>,
}

impl Batch {
    /// Adds the statement if it may wait for others, and returns it otherwise.
    pub fn offer(&mut self, session: &Session, piece: Piece) -> Option<Piece> {
        let state = session.state();
        // The first write of a transaction waits for the write lock, and must not wait twice.
        match state.plain_write(&piece.text).filter(|_| state.has_uncommitted_writes()) {
            Some(write) => self.has_insert |= write == PlainWrite::Insert,
            None => return Some(piece),
        }
        self.pieces.push(piece);
        None
    }

    pub fn is_full(&self, session: &mut Session) -> bool {
        self.pieces.len() >= STATEMENTS_MAX
            || self.pieces.len() == C_STATEMENTS_MAX && !session.has_extensions()
    }

    /// Runs the waiting statements together. Returns those that must be run one by one instead.
    pub fn send(&mut self, session: &mut Session) -> anyhow::Result<Vec<Piece>> {
        let pieces = std::mem::take(&mut self.pieces);
        let like = if std::mem::take(&mut self.has_insert) { PlainWrite::Insert } else { PlainWrite::Other };
        let [first, .., last] = pieces.as_slice() else { return Ok(pieces) };
        let texts = || pieces.iter().map(|piece| piece.text.as_slice());
        if pieces.len() < STATEMENTS_MIN && texts().map(<[u8]>::len).sum::<usize>() < BYTES_MIN
            || session.state().defines_rollback()
            || *self.schema_rolls_back.get_or_insert_with(|| schema_rolls_back(session))
        {
            return Ok(pieces);
        }
        let lines = |error: anyhow::Error| error.context(format!("lines {} to {}", first.line, last.line));
        let mut refused = run_all(session, texts(), like).map_err(lines)?;
        if refused == Some(Reason::NoUnistr) {
            let plain = |text: &[u8]| literal::without_unistr(text).unwrap_or_else(|| text.to_vec());
            refused = run_all(session, texts().map(plain), like).map_err(lines)?;
        }
        Ok(if refused.is_some() { pieces } else { Vec::new() })
    }
}

/// Whether a table or trigger of the committed schema has a ROLLBACK clause.
fn schema_rolls_back(session: &Session) -> bool {
    // A transaction that has written only temporary tables would begin to read the database here, and could not write
    // it after the next commit of another client. So a second session asks.
    let found = session.aside().select("SELECT sql FROM sqlite_master WHERE sql LIKE '%rollback%'");
    // Without an answer, the worst outcome is an error that names the lines of a batch.
    let mut texts = found.into_iter().flatten().flatten();
    texts.any(|sql| matches!(sql, Value::Text(sql) if has_rollback_clause(&sql)))
}

/// Runs the statements atomically. If the server refuses one, rolls them back and returns the reason. Fails if the
/// transaction cannot continue.
fn run_all(
    session: &mut Session,
    statements: impl Iterator<Item = impl AsRef<[u8]>>,
    like: PlainWrite,
) -> anyhow::Result<Option<Reason>> {
    let mut batch = b"SAVEPOINT dqlite_node;".to_vec();
    statements.for_each(|statement| batch.extend_from_slice(statement.as_ref()));
    batch.extend_from_slice(b"RELEASE dqlite_node");
    let Err(error) = session.execute_all(&batch, like.verb()) else { return Ok(None) };
    match refusal(&error) {
        Some((_, reason))
            if session.execute_all(b"ROLLBACK TO dqlite_node; RELEASE dqlite_node", "").is_ok() =>
        {
            Ok(Some(reason))
        }
        _ => Err(error),
    }
}
