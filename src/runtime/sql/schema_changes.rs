//! A transaction's schema changes, which SQLite may keep in memory although they were undone.
//!
//! That happens after a statement that fails late, and after any rollback once SQLite has reloaded its schemas within the
//! transaction. Comparing the schema cookies finds it, but only until another connection commits a change: that one gets the
//! same cookie. So the replicated schema is read again after such a transaction.

/// What has become of changes that were made with the write lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Replicated {
    #[default]
    Committed,
    Uncommitted,
    PartlyUndone,
}

/// Tracks a connection's schema changes, to decide when SQLite must check or reload its schema.
#[derive(Debug, Default)]
pub(super) struct SchemaChanges {
    replicated: Replicated,
    /// The transaction may have changed a schema, including the temporary one.
    has_any: bool,
    is_check_due: bool,
}

impl SchemaChanges {
    /// A statement within a transaction may have changed a schema.
    pub fn handle_change(&mut self, holds_lock: bool) {
        self.has_any = true;
        if holds_lock && self.replicated == Replicated::Committed {
            self.replicated = Replicated::Uncommitted;
        }
    }

    /// Such a statement has failed, or the transaction was rolled back, perhaps only to a savepoint.
    pub fn handle_undo(&mut self) {
        self.is_check_due |= self.has_any;
        if self.replicated == Replicated::Uncommitted {
            self.replicated = Replicated::PartlyUndone;
        }
    }

    /// A statement has ended the transaction, and committed whatever was not undone.
    pub fn handle_end(&mut self) {
        self.has_any = false;
        if self.replicated == Replicated::Uncommitted {
            self.replicated = Replicated::Committed;
        }
    }

    /// Whether the cookies must be compared before the next use of a schema. Call it before each statement, so that it
    /// notices a transaction that SQLite or the node has rolled back.
    pub fn take_check(&mut self, in_transaction: impl FnOnce() -> bool) -> bool {
        if self.has_any && !in_transaction() {
            self.handle_undo();
            self.handle_end();
        }
        std::mem::take(&mut self.is_check_due)
    }

    /// Whether the replicated schema must be read again once the transaction is over.
    pub fn needs_reload(&self) -> bool {
        self.replicated != Replicated::Committed
    }

    pub fn handle_reloaded(&mut self) {
        self.replicated = Replicated::Committed;
    }
}
