//! Tracks the state that statements leave on a connection, and that a reconnect would lose.
//!
//! The protocol does not report this state, so it is inferred from the first words of the statements that succeeded.

use dqlite::admin::sql_tokens::{Lexeme, Token, Tokens};

use super::reason::Reason;

/// PRAGMAs that change the database if they have an argument.
const STORED_PRAGMAS: [&str; 3] = ["APPLICATION_ID", "SCHEMA_VERSION", "USER_VERSION"];

/// PRAGMAs with an argument that set nothing on the connection.
const STATELESS_PRAGMAS: [&str; 15] = [
    "APPLICATION_ID",
    "FOREIGN_KEY_CHECK",
    "FOREIGN_KEY_LIST",
    "INCREMENTAL_VACUUM",
    "INDEX_INFO",
    "INDEX_LIST",
    "INDEX_XINFO",
    "INTEGRITY_CHECK",
    "OPTIMIZE",
    "QUICK_CHECK",
    "TABLE_INFO",
    "TABLE_LIST",
    "TABLE_XINFO",
    "USER_VERSION",
    "WAL_CHECKPOINT",
];

/// Enough for `CREATE VIRTUAL TABLE IF NOT EXISTS temp.`
const TOKENS_MAX: usize = 8;

/// Longer tokens are cut: they are values, which may be as long as the statement.
const TOKEN_CHARS_MAX: usize = 1000;

/// SQL functions whose result depends on the connection's earlier statements, each with the statements that update it.
const COUNTERS: [(&str, &[&str]); 2] =
    [("LAST_INSERT_ROWID", &["INSERT", "REPLACE"]), ("CHANGES", &["INSERT", "REPLACE", "UPDATE", "DELETE"])];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Counter {
    #[default]
    Unused,
    Set,
    /// It was set on an earlier connection.
    Lost,
}

/// A write that returns no rows, reads no counter of the connection, and has no ROLLBACK clause. It needs no
/// preparation, and has the same effect when it is rolled back to a savepoint and run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainWrite {
    Insert,
    /// An UPDATE or a DELETE, which leaves `last_insert_rowid()` as it is.
    Other,
}

impl PlainWrite {
    /// A verb that changes the state of the connection as this write does.
    pub fn verb(self) -> &'static str {
        match self {
            Self::Insert => "INSERT",
            Self::Other => "UPDATE",
        }
    }
}

#[derive(Debug, Default)]
pub struct ConnectionState {
    transaction: Transaction,
    has_settings: bool,
    /// `PRAGMA count_changes` was used, with which an INSERT returns a row.
    counts_changes: bool,
    defines_rollback: bool,
    counters: [Counter; COUNTERS.len()],
}

impl ConnectionState {
    /// The connection has ended, and this becomes the state of the next one. Returns the old state.
    pub fn handle_end(&mut self) -> Self {
        let counters = self.counters.map(|it| if it == Counter::Unused { it } else { Counter::Lost });
        std::mem::replace(self, Self { counters, ..Self::default() })
    }

    /// Finds a function in this statement that would wrongly return 0, because its value was set on an earlier
    /// connection.
    pub fn lost_function(&self, sql: &str) -> Option<&'static str> {
        // CREATE TRIGGER and CREATE VIEW store the call without evaluating it.
        let is_stored = || {
            let mut words = tokens(sql).filter(|word| !word.starts_with("TEMP"));
            words.next().as_deref() == Some("CREATE")
                && matches!(words.next().as_deref(), Some("TRIGGER" | "VIEW"))
        };
        let calls =
            |name: &str| tokens(sql).collect::<Vec<_>>().windows(3).any(|call| call == [name, "(", ")"]);
        let mut counters = COUNTERS.iter().zip(self.counters);
        counters
            .find(|((name, _), counter)| *counter == Counter::Lost && calls(name) && !is_stored())
            .map(|((name, _), _)| *name)
    }

    pub fn in_transaction(&self) -> bool {
        self.transaction.is_open()
    }

    /// Whether the open transaction may have changed the database.
    pub fn has_uncommitted_writes(&self) -> bool {
        self.transaction.has_writes()
    }

    /// The kind of the statement, if it is a plain write in a transaction.
    pub fn plain_write(&self, sql: &[u8]) -> Option<PlainWrite> {
        if !self.in_transaction() || self.counts_changes {
            return None;
        }
        let mut tokens = Tokens::new(sql);
        let write = match tokens.next()? {
            verb if verb.is(&["INSERT", "REPLACE"]) => PlainWrite::Insert,
            verb if verb.is(&["UPDATE", "DELETE"]) => PlainWrite::Other,
            _ => return None,
        };
        let mut previous = Token::Symbol(b' ');
        let is_special = tokens.any(|token| {
            let name = std::mem::replace(&mut previous, token).unquoted();
            let reads_counter =
                || name.is(&["TOTAL_CHANGES"]) || COUNTERS.iter().any(|(it, _)| name.is(&[it]));
            token.is(&["RETURNING", "ROLLBACK"]) || token == Token::Symbol(b'(') && reads_counter()
        });
        (!is_special).then_some(write)
    }

    /// Whether this connection has created a table, column or trigger with a ROLLBACK clause.
    pub fn defines_rollback(&self) -> bool {
        self.defines_rollback
    }

    /// Whether writes may return a row with their count.
    pub fn counts_changes(&self) -> bool {
        self.counts_changes
    }

    /// Whether a PRAGMA was set, or something temporary created.
    pub fn has_settings(&self) -> bool {
        self.has_settings
    }

    /// Records a refused statement. Its transaction may have ended earlier, through `OR ROLLBACK` or an idle timeout.
    pub fn handle_refusal(&mut self, sql: &str, reason: Reason) {
        let is_end = may_commit(sql) || tokens(sql).next().as_deref() == Some("ROLLBACK");
        if is_end && reason == Reason::TransactionEnded {
            self.handle_success(sql);
        }
    }

    /// This statement has succeeded.
    pub fn handle_success(&mut self, sql: &str) {
        if Tokens::new(sql.as_bytes()).accept(&["SELECT"]) {
            return;
        }
        let has_prefix = tokens(sql).next().as_deref() == Some("WITH");
        for ((_, verbs), counter) in COUNTERS.iter().zip(&mut self.counters) {
            if tokens(sql)
                .take(if has_prefix { usize::MAX } else { 1 })
                .any(|word| verbs.contains(&word.as_str()))
            {
                *counter = Counter::Set;
            }
        }
        let tokens: Vec<String> = tokens(sql).take(TOKENS_MAX).collect();
        let tokens: Vec<&str> = tokens.iter().map(String::as_str).collect();
        self.transaction.handle_control(&tokens);
        if may_write(sql, &tokens) {
            self.transaction.handle_write();
        }
        self.defines_rollback |=
            matches!(*tokens, ["CREATE" | "ALTER", ..]) && has_rollback_clause(sql.as_bytes());
        match *tokens {
            ["PRAGMA", name, "=" | "(", ..] | ["PRAGMA", _, ".", name, "=" | "(", ..] => {
                self.has_settings |= !STATELESS_PRAGMAS.contains(&name);
                self.counts_changes |= name == "COUNT_CHANGES";
            }
            ["CREATE", "TEMP" | "TEMPORARY", ..] | ["ATTACH", ..] => self.has_settings = true,
            ["CREATE", ..] => self.has_settings |= tokens.windows(2).any(|pair| pair == ["TEMP", "."]),
            _ => {}
        }
    }
}

/// Whether the statement, which has these first tokens, may change the database.
fn may_write(sql: &str, first: &[&str]) -> bool {
    match *first {
        ["WITH", ..] => !matches!(verb_after_with(sql).as_deref(), Some("SELECT" | "VALUES")),
        ["PRAGMA", _, ".", name, ref argument @ ..] | ["PRAGMA", name, ref argument @ ..] => {
            STORED_PRAGMAS.contains(&name) && !argument.is_empty()
                || ["INCREMENTAL_VACUUM", "OPTIMIZE"].contains(&name)
        }
        ["CREATE", "TEMP" | "TEMPORARY", ..] => false,
        [
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "CREATE" | "DROP" | "ALTER" | "ANALYZE" | "REINDEX",
            ..,
        ] => true,
        _ => false,
    }
}

/// The first word after the common table expressions.
fn verb_after_with(sql: &str) -> Option<String> {
    let mut depth = 0_usize;
    let mut follows_parenthesis = false;
    tokens(sql).find(|token| {
        let is_verb = follows_parenthesis && token != "AS" && token != ",";
        depth = (depth + usize::from(token == "(")).saturating_sub(usize::from(token == ")"));
        follows_parenthesis = depth == 0 && token == ")";
        is_verb
    })
}

/// Whether the first statement of the text may commit a transaction.
pub fn may_commit(sql: &str) -> bool {
    matches!(tokens(sql).next().as_deref(), Some("COMMIT" | "END" | "RELEASE"))
}

/// Whether the definition of a table or trigger lets a failed write end its transaction.
pub fn has_rollback_clause(sql: &[u8]) -> bool {
    let mut previous = Token::Symbol(b' ');
    Tokens::new(sql).any(|token| {
        // ROLLBACK is also allowed as a name.
        let before = std::mem::replace(&mut previous, token);
        token.is(&["ROLLBACK"]) && (before.is(&["CONFLICT", "OR"]) || before == Token::Symbol(b'('))
    })
}

/// Whether the text is a single SELECT.
pub fn is_one_select(sql: &str) -> bool {
    is_one_statement(sql, &["SELECT"])
}

/// Whether the text is a single INSERT, UPDATE or DELETE.
pub fn is_one_row_change(sql: &str) -> bool {
    is_one_statement(sql, &["INSERT", "REPLACE", "UPDATE", "DELETE"])
}

fn is_one_statement(sql: &str, verbs: &[&str]) -> bool {
    let mut all = Tokens::new(sql.as_bytes());
    let has_verb = all.accept(verbs);
    let lexemes = std::iter::from_fn(|| all.next_lexeme()).map(|(lexeme, _)| lexeme);
    let mut rest = lexemes.skip_while(|it| !matches!(it, Lexeme::Symbol(b';')));
    has_verb && rest.all(|it| matches!(it, Lexeme::Blank | Lexeme::Symbol(b';')))
}

/// The name of the PRAGMA that the statement is, in lower case.
pub fn pragma_name(sql: &str) -> Option<String> {
    let tokens: Vec<String> = tokens(sql).take(4).collect();
    match *tokens.iter().map(String::as_str).collect::<Vec<_>>() {
        ["PRAGMA", _, ".", name] | ["PRAGMA", name, ..] => Some(name.to_lowercase()),
        _ => None,
    }
}

/// The statement's tokens in upper case: words, names without their quotes, and single punctuation characters.
pub fn tokens(sql: &str) -> impl Iterator<Item = String> {
    let mut tokens = Tokens::new(sql.as_bytes());
    std::iter::from_fn(move || tokens.next_lexeme())
        .filter(|(lexeme, _)| !matches!(lexeme, Lexeme::Blank | Lexeme::Symbol(b';')))
        .map(|(_, text)| {
            let text = if let Token::Word(inner) = Token::Word(text).unquoted() { inner } else { text };
            String::from_utf8_lossy(text)
                .chars()
                .take(TOKEN_CHARS_MAX)
                .map(|it| it.to_ascii_uppercase())
                .collect()
        })
}

/// The open transaction of a connection: its savepoints, and whether a rollback would lose anything.
#[derive(Debug, Default)]
struct Transaction {
    /// The open savepoints, the outermost first. `None` stands for BEGIN.
    levels: Vec<Option<String>>,
    /// The nesting depth of the oldest write that is neither committed nor rolled back.
    oldest_write: Option<usize>,
}

impl Transaction {
    fn is_open(&self) -> bool {
        !self.levels.is_empty()
    }

    fn has_writes(&self) -> bool {
        self.oldest_write.is_some()
    }

    /// A statement that may have changed the database has succeeded.
    fn handle_write(&mut self) {
        if self.is_open() && self.oldest_write.is_none() {
            self.oldest_write = Some(self.levels.len());
        }
    }

    /// A statement with these first tokens has succeeded. Only those that control transactions have an effect.
    fn handle_control(&mut self, tokens: &[&str]) {
        let level = |name| self.levels.iter().rposition(|level| level.as_deref() == Some(name));
        match *tokens {
            ["BEGIN", ..] => *self = Self { levels: vec![None], oldest_write: None },
            ["SAVEPOINT", name] => self.levels.push(Some(name.to_owned())),
            ["RELEASE", .., name] => {
                let Some(kept) = level(name) else { return };
                self.levels.truncate(kept);
                self.oldest_write =
                    if kept == 0 { None } else { self.oldest_write.map(|depth| depth.min(kept)) };
            }
            ["ROLLBACK", .., name] if tokens.contains(&"TO") => {
                let Some(outside) = level(name) else { return };
                self.levels.truncate(outside + 1);
                self.oldest_write = self.oldest_write.filter(|depth| *depth <= outside);
            }
            ["COMMIT" | "END" | "ROLLBACK", ..] => *self = Self::default(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionState, PlainWrite, Reason, is_one_select};

    #[test]
    fn a_write_is_plain_unless_its_result_or_a_repetition_matters() {
        let mut state = ConnectionState::default();
        assert_eq!(state.plain_write(b"DELETE FROM t"), None);
        state.handle_success("BEGIN");
        for (sql, expected) in [
            ("replace into t values('returning', 'changes', 'rollback')", Some(PlainWrite::Insert)),
            ("UPDATE t SET changes = 1", Some(PlainWrite::Other)),
            ("DELETE FROM t returning a", None),
            ("UPDATE OR ROLLBACK t SET a = 1", None),
            ("UPDATE t SET a = \"changes\" /**/ ()", None),
            ("INSERT INTO t VALUES(total_changes())", None),
            ("INSERT INTO t VALUES(last_insert_rowid())", None),
            ("SELECT 1", None),
        ] {
            assert_eq!(state.plain_write(sql.as_bytes()), expected, "{sql}");
        }
    }

    #[test]
    fn a_quoted_semicolon_hides_no_statement() {
        assert!(!is_one_select("SELECT ';--'; INSERT INTO t VALUES(1)"));
        assert!(is_one_select("SELECT ';'; -- a comment"));
    }

    #[test]
    fn a_transaction_is_open_when_sqlite_says_so() {
        let statements = [
            "begin immediate;",
            "END",
            "ROLLBACK TRANSACTION -- to be sure",
            "SAVEPOINT a",
            "SAVEPOINT \"ö\"\";\"",
            "RELEASE SAVEPOINT [A] ;",
            "release\"ö\"\";\"",
            "ROLLBACK\nTO/**/'a'",
        ];
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        for sequence in 0..1 << 15 {
            let mut state = ConnectionState::default();
            for sql in (0..5).map(|step| statements[sequence >> (3 * step) & 7]).chain(["ROLLBACK"]) {
                if sqlite.execute_batch(sql).is_ok() {
                    state.handle_success(sql);
                }
                assert_eq!(state.in_transaction(), !sqlite.is_autocommit(), "{sequence:o}: {sql}");
            }
        }
    }

    #[test]
    fn writes_are_uncommitted_when_a_rollback_would_change_the_database() {
        let statements =
            ["BEGIN", "END", "SAVEPOINT a", "SAVEPOINT b", "RELEASE a", "RELEASE b", "ROLLBACK TO a"];
        let statements = [&statements[..], &["UPDATE t SET a = a + 1"]].concat();
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        sqlite.execute_batch("CREATE TABLE t(a); INSERT INTO t VALUES(0)").unwrap();
        let value = || sqlite.query_row("SELECT a FROM t", [], |row| row.get::<_, i64>(0)).unwrap();
        for sequence in 0..1 << 15 {
            let mut state = ConnectionState::default();
            for sql in (0..5).map(|step| statements[sequence >> (3 * step) & 7]) {
                if sqlite.execute_batch(sql).is_ok() {
                    state.handle_success(sql);
                }
            }
            let before = value();
            let is_lost = sqlite.execute_batch("ROLLBACK").is_ok() && value() != before;
            assert_eq!(state.has_uncommitted_writes(), is_lost, "{sequence:o}");
        }
    }

    #[test]
    fn reads_are_told_from_writes() {
        for (sql, expected) in [
            ("SELECT 'INSERT'", false),
            ("EXPLAIN DELETE FROM t", false),
            ("WITH a(x) AS (SELECT (1)), b AS (SELECT 2) SELECT replace(x, ')', 'DELETE') FROM a", false),
            ("PRAGMA main.user_version;", false),
            ("PRAGMA table_info(t)", false),
            ("CREATE TEMP TABLE r AS SELECT 1", false),
            ("WITH a(x) AS (SELECT 1) INSERT INTO t SELECT x FROM a", true),
            ("PRAGMA main.user_version = 3", true),
            ("PRAGMA incremental_vacuum", true),
            ("/* a */ drop table t", true),
        ] {
            let mut state = ConnectionState::default();
            state.handle_success("BEGIN");
            state.handle_success(sql);
            assert_eq!(state.has_uncommitted_writes(), expected, "{sql}");
        }
    }

    #[test]
    fn only_a_call_needs_what_an_earlier_connection_has_counted() {
        let mut state = ConnectionState::default();
        state.handle_success("DELETE FROM t");
        state.handle_end();
        for (sql, expected) in [
            ("SELECT changes ( )", Some("CHANGES")),
            ("SELECT last_insert_rowid()", None),
            ("INSERT INTO changes(a) VALUES(1)", None),
            ("CREATE TEMP VIEW v AS SELECT changes()", None),
        ] {
            assert_eq!(state.lost_function(sql), expected, "{sql}");
        }
    }

    #[test]
    fn a_transaction_that_was_rolled_back_is_over_though_its_end_is_refused() {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let mut state = ConnectionState::default();
        state.handle_success("BEGIN");
        let refusal = sqlite.execute_batch("ROLLBACK").unwrap_err().to_string();
        state.handle_refusal("ROLLBACK", Reason::classify(&refusal));
        assert!(!state.in_transaction());
        state.handle_success("BEGIN");
        // The node refuses all statements up to its end.
        for (sql, goes_on) in [("DELETE FROM t", true), ("COMMIT", false)] {
            state.handle_refusal(sql, Reason::classify("idle; the transaction was rolled back"));
            assert_eq!(state.in_transaction(), goes_on);
        }
    }

    #[test]
    fn settings_are_told_from_questions_and_from_what_the_database_keeps() {
        for (sql, expected) in [
            ("pragma foreign_keys=OFF", true),
            ("PRAGMA main.secure_delete(1)", true),
            ("CREATE TEMP TABLE t(a)", true),
            ("CREATE VIRTUAL TABLE IF NOT EXISTS \"temp\".t USING fts5(a)", true),
            ("PRAGMA foreign_keys", false),
            ("PRAGMA table_info(t)", false),
            ("PRAGMA user_version = 3", false),
            ("CREATE TABLE temp(a)", false),
        ] {
            let mut state = ConnectionState::default();
            state.handle_success(sql);
            assert_eq!(state.has_settings(), expected, "{sql}");
        }
    }
}
