//! A client that sends one request at a time and relies on the answers.

use std::collections::BTreeSet;

use dqlite::base::Prng;
use dqlite::codec::client::{
    Cell, Context, FrameReader, OwnedParams, Param, Request, Response, RowsEnd, Schema,
};
use dqlite::engine::ConnectionId;

use super::history::History;
use super::node::Node;

/// `SQLITE_CONSTRAINT_PRIMARYKEY`.
const DUPLICATE: u64 = 1555;

/// The request in flight.
#[derive(Debug)]
enum Asked {
    Open,
    /// A statement that writes these rows atomically.
    Write(Vec<i64>),
    /// A COMMIT of these rows.
    Commit(Vec<i64>),
    /// Several statements with a row each.
    Script(Vec<i64>),
    /// Rows of the open transaction.
    Part(Vec<i64>),
    Begin,
    /// A read, and the rows that were known when its version was pinned.
    Read(usize),
    /// A read of a sample of the rows, which few other transactions change.
    Sample,
    /// A write without effect, which fails if this row exists.
    Duplicate(i64),
    /// A write without effect, which counts this row if it exists.
    Touch(i64),
    Rollback,
    Dump,
    /// A request whose success does not matter.
    Other,
}

pub struct Client {
    pub conn: ConnectionId,
    frames: FrameReader,
    asked: Option<Asked>,
    /// Interrupts whose own answers have not arrived.
    interrupts: usize,
    /// The rows of the last read.
    pub found: BTreeSet<i64>,
    /// The content of the last dump.
    pub image: Vec<u8>,
    /// The code of the last failure.
    pub failure: Option<u64>,
    is_open: bool,
    /// The rows of the open transaction.
    transaction: Option<Vec<i64>>,
    /// The rows that were known when the transaction's first read was sent.
    pinned: Option<usize>,
    /// The transaction began with the write lock.
    immediate: bool,
    /// Rows that its writes have counted. Unlike all other answers, these are true only if its end succeeds.
    touched: Vec<i64>,
    /// What the transaction has read.
    snapshot: Option<BTreeSet<i64>>,
    /// The sample that the transaction has read.
    sample: Option<BTreeSet<i64>>,
    /// It never writes, so it is not stuck on a leader without a majority.
    only_reads: bool,
}

impl Client {
    pub fn connect(node: &mut Node, number: u64) -> Self {
        Self {
            conn: node.connect(number),
            frames: FrameReader::new(1 << 30),
            asked: None,
            interrupts: 0,
            found: BTreeSet::new(),
            image: Vec::new(),
            failure: None,
            is_open: false,
            transaction: None,
            pinned: None,
            immediate: false,
            touched: Vec::new(),
            snapshot: None,
            sample: None,
            only_reads: false,
        }
    }

    pub fn only_reading(self, only_reads: bool) -> Self {
        Self { only_reads, ..self }
    }

    pub fn is_waiting(&self) -> bool {
        self.asked.is_some() || self.interrupts > 0
    }

    /// The state of the client, as a text.
    pub fn state(&self) -> String {
        format!("client {} asked {:?} with {} interrupts", self.conn.0, self.asked, self.interrupts)
    }

    fn send(&mut self, node: &mut Node, request: &Request<'_>, asked: Asked) {
        self.asked = Some(asked);
        node.receive(self.conn, &request.encode().unwrap());
    }

    pub fn open(&mut self, node: &mut Node, name: &str) {
        let request = Request::Open { filename: name.as_bytes(), flags: 0, vfs: b"" };
        self.send(node, &request, Asked::Open);
    }

    pub fn create_table(&mut self, node: &mut Node) {
        self.exec(node, "CREATE TABLE IF NOT EXISTS log(id INTEGER PRIMARY KEY, pad)", Asked::Other);
    }

    pub fn dump(&mut self, node: &mut Node) {
        self.send(node, &Request::Dump { filename: b"test" }, Asked::Dump);
    }

    fn exec(&mut self, node: &mut Node, sql: &str, asked: Asked) {
        let params = OwnedParams::new(&[] as &[Param<'_>]);
        let sql = sql.as_bytes();
        let params = params.view();
        self.send(node, &Request::ExecSql { schema: Schema::V0, db: 0, sql, params }, asked);
    }

    /// Reads all rows.
    pub fn read(&mut self, node: &mut Node, mark: usize, prng: &mut Prng) {
        let sql: &[u8] = if prng.below(3) == 0 { b"SELECT id, pad FROM log" } else { b"SELECT id FROM log" };
        let params = OwnedParams::new(&[] as &[Param<'_>]);
        let request = Request::QuerySql { schema: Schema::V0, db: 0, sql, params: params.view() };
        self.found.clear();
        self.send(node, &request, Asked::Read(mark));
    }

    /// A sample is read before the first write, which may refresh the transaction, and again after it.
    fn may_read_sample(&self) -> bool {
        if self.only_reads || self.immediate {
            return false;
        }
        let Some(written) = &self.transaction else { return false };
        if self.sample.is_some() { !written.is_empty() } else { self.pinned.is_none() }
    }

    fn read_sample(&mut self, node: &mut Node) {
        let sql = b"SELECT id FROM log WHERE id % 8 = 0";
        let params = OwnedParams::new(&[] as &[Param<'_>]);
        self.found.clear();
        self.send(
            node,
            &Request::QuerySql { schema: Schema::V0, db: 0, sql, params: params.view() },
            Asked::Sample,
        );
    }

    /// Asks with a write whether a row of another transaction exists.
    fn probe(&mut self, node: &mut Node, history: &History, prng: &mut Prng) {
        let Some(id) = history.recent(prng).filter(|id| !self.has_written(*id)) else { return };
        self.pinned.get_or_insert(history.mark());
        if prng.below(2) == 0 {
            self.exec(
                node,
                &format!("INSERT INTO log SELECT * FROM log WHERE id = {id}"),
                Asked::Duplicate(id),
            );
        } else {
            self.exec(node, &format!("UPDATE log SET pad = pad WHERE id = {id}"), Asked::Touch(id));
        }
    }

    fn has_written(&self, id: i64) -> bool {
        self.transaction.as_ref().is_some_and(|own| own.contains(&id))
    }

    /// Sends a random request.
    pub fn act(&mut self, node: &mut Node, history: &mut History, prng: &mut Prng) {
        if self.is_waiting() {
            if prng.below(20) == 0 {
                self.interrupt(node);
            }
            return;
        }
        if !self.is_open {
            return self.open(node, "test");
        }
        if self.may_read_sample() && prng.below(3) > 0 {
            self.pinned.get_or_insert(history.mark());
            return self.read_sample(node);
        }
        let choice = match (self.only_reads, self.transaction.is_some()) {
            (true, false) => [7, 19, 19][usize::try_from(prng.below(3)).unwrap()],
            (true, true) => 8 + prng.below(8),
            (false, true) if !self.touched.is_empty() && prng.below(2) == 0 => 18,
            (false, true) if prng.below(4) == 0 => 19,
            // Most transactions read before they write.
            (false, true) if self.pinned.is_none() && prng.below(2) == 0 => 8,
            (false, true) if self.snapshot.is_some() && prng.below(4) == 0 => 18,
            (false, true) if self.sample.is_some() && prng.below(2) == 0 => 0,
            (false, _) => prng.below(20),
        };
        match (self.transaction.is_some(), choice) {
            (false, 0..6) => {
                let ids = history.issue(1 + usize::try_from(prng.below(3)).unwrap());
                history.bind(&ids);
                self.exec(node, &insert(&ids, prng), Asked::Write(ids.clone()));
            }
            (false, 6) => {
                let ids = history.issue(3);
                let sql: String = ids.iter().map(|id| insert(&[*id], prng)).collect();
                self.exec(node, &sql, Asked::Script(ids));
            }
            (false, 7..11) => {
                self.immediate = !self.only_reads && prng.below(2) == 0;
                self.pinned = None;
                self.snapshot = None;
                self.sample = None;
                self.touched.clear();
                self.exec(node, if self.immediate { "BEGIN IMMEDIATE" } else { "BEGIN" }, Asked::Begin);
            }
            (false, 11) => {
                self.exec(node, "UPDATE log SET pad = randomblob(500) WHERE id % 7 = 1", Asked::Other)
            }
            (false, 12) => self.exec(node, "VACUUM", Asked::Other),
            (false, 13) => self.exec(node, "PRAGMA application_id = 5", Asked::Other),
            (false, 14) => self.exec(node, "INSERT INTO log VALUES(1, 0) RETURNING id", Asked::Other),
            (true, 0..8) => {
                self.pinned.get_or_insert(history.mark());
                let ids = history.issue(1 + usize::try_from(prng.below(2)).unwrap());
                let sql = insert(&ids, prng);
                self.exec(node, &sql, Asked::Part(ids));
            }
            (true, 8..12) => {
                let mark = *self.pinned.get_or_insert(history.mark());
                self.read(node, mark, prng);
            }
            (true, 12..18) => {
                let ids = self.transaction.take().unwrap();
                history.bind(&ids);
                self.exec(node, "COMMIT", Asked::Commit(ids));
            }
            (true, 18) => {
                let ids = self.transaction.take().unwrap();
                history.refuse(&ids).unwrap();
                self.exec(node, "ROLLBACK", Asked::Rollback);
            }
            (true, _) => self.probe(node, history, prng),
            (false, _) => {
                let mark = history.mark();
                self.read(node, mark, prng);
            }
        }
    }

    fn interrupt(&mut self, node: &mut Node) {
        self.interrupts += 1;
        let bytes = Request::Interrupt { db: 0 }.encode().unwrap();
        node.receive(self.conn, &bytes);
    }

    /// Reads at most `count` bytes of the node's answers.
    pub fn take(&mut self, node: &mut Node, history: &mut History, count: usize) -> Result<bool, String> {
        if !node.answer(self.conn, &mut self.frames, count) {
            return Ok(false);
        }
        // The reader cannot be borrowed while its frames are handled.
        let mut frames = std::mem::replace(&mut self.frames, FrameReader::new(0));
        while let Some(frame) = frames.next_frame().unwrap() {
            let response = Response::decode(frame, Context::default()).map_err(|error| error.to_string())?;
            self.hear(&response, history)?;
        }
        self.frames = frames;
        Ok(true)
    }

    fn hear(&mut self, response: &Response<'_>, history: &mut History) -> Result<(), String> {
        if matches!(response, Response::Empty) && self.interrupts > 0 {
            self.interrupts -= 1;
            // The client gives up an answer that has not arrived: rows whose rest is dropped.
            return match self.asked.take() {
                None | Some(Asked::Read(_) | Asked::Sample) => Ok(()),
                Some(asked) => Err(format!("{asked:?} was not answered before its interrupt")),
            };
        }
        if self.asked.is_none() {
            return Err(format!("an answer to nothing: {response:?}"));
        }
        if let Response::Rows(rows) = response {
            for row in &rows.rows {
                if let Some(Cell::Integer(id)) = row.first()
                    && !self.has_written(*id)
                {
                    self.found.insert(*id);
                }
            }
            if rows.end == RowsEnd::Part {
                // These rows count even if the others never come.
                return history.acknowledge(&Vec::from_iter(self.found.iter().copied()));
            }
        }
        if let Response::Files(files) = response {
            self.image = files[0].bytes.to_vec();
        }
        self.failure = match response {
            Response::Failure { code, .. } => Some(*code),
            _ => None,
        };
        let asked = self.asked.take().unwrap();
        match self.failure {
            None => {
                let has_changed = matches!(response, Response::Result { rows_affected: 1.., .. });
                self.hear_success(asked, has_changed, history)
            }
            Some(code) => self.hear_failure(asked, code, history),
        }
    }

    fn hear_success(&mut self, asked: Asked, has_changed: bool, history: &mut History) -> Result<(), String> {
        match asked {
            Asked::Open => self.is_open = true,
            Asked::Write(ids) | Asked::Script(ids) => history.acknowledge(&ids)?,
            Asked::Commit(ids) => self.end_transaction(&ids, history)?,
            Asked::Rollback => self.end_transaction(&[], history)?,
            Asked::Begin => self.transaction = Some(Vec::new()),
            Asked::Part(ids) => self.transaction.as_mut().unwrap().extend(ids),
            Asked::Read(mark) => {
                history.seen(&self.found, mark)?;
                let first = self
                    .transaction
                    .as_ref()
                    .map(|_| self.snapshot.get_or_insert_with(|| self.found.clone()));
                if first.is_some_and(|first| *first != self.found) {
                    return Err("two reads of one transaction differ".to_owned());
                }
            }
            Asked::Sample => {
                history.acknowledge(&Vec::from_iter(self.found.iter().copied()))?;
                if self.sample.get_or_insert_with(|| self.found.clone()) != &self.found {
                    return Err(
                        "not serialisable: a transaction wrote although its sample had changed".to_owned()
                    );
                }
            }
            Asked::Touch(id) if has_changed => self.touched.push(id),
            Asked::Touch(id) | Asked::Duplicate(id) => history.told(id, false, self.pinned.unwrap())?,
            Asked::Dump | Asked::Other => {}
        }
        Ok(())
    }

    /// The transaction has ended without a failure, and has written these rows.
    fn end_transaction(&mut self, ids: &[i64], history: &mut History) -> Result<(), String> {
        if let Some((mut state, mark)) = self.snapshot.take().zip(self.pinned) {
            history.seen(&state, mark)?;
            state.extend(ids);
            history.committed(state)?;
        }
        history.acknowledge(&self.touched)?;
        history.acknowledge(ids)
    }

    fn hear_failure(&mut self, asked: Asked, code: u64, history: &mut History) -> Result<(), String> {
        let unknown = code == 10_506;
        match asked {
            Asked::Duplicate(id) if code == DUPLICATE => return history.told(id, true, self.pinned.unwrap()),
            Asked::Duplicate(_) | Asked::Touch(_) => {}
            Asked::Write(ids) | Asked::Commit(ids) if unknown => drop(ids),
            // Some of its statements may be done.
            Asked::Script(ids) => drop(ids),
            Asked::Write(ids) => history.refuse(&ids)?,
            Asked::Commit(ids) => {
                history.refuse(&ids)?;
                // It does not matter whether the transaction is still open.
                self.is_open = false;
            }
            Asked::Part(ids) => history.refuse(&ids)?,
            // Interrupted: the transaction may be open still.
            Asked::Rollback => self.is_open = false,
            Asked::Open | Asked::Begin | Asked::Read(_) | Asked::Sample | Asked::Dump | Asked::Other => {}
        }
        // A transaction that is stale or busy continues; the state of others is unknown.
        if !matches!(code, 5 | 517)
            && let Some(ids) = self.transaction.take()
        {
            history.refuse(&ids)?;
            self.is_open = false;
        }
        if matches!(code, 12 | 10_250 | 10_506) {
            self.is_open = false;
        }
        Ok(())
    }

    /// The rows of a transaction that will never be committed.
    pub fn leave(self, history: &mut History) -> Result<(), String> {
        history.refuse(&self.transaction.unwrap_or_default())
    }

    /// Whether it tries to open the database again. That fails as long as the connection has it open.
    pub fn is_reopening(&self) -> bool {
        !self.is_open && self.failure.is_some()
    }

    /// Whether the client should start over.
    pub fn is_lost(&self) -> bool {
        !self.is_open && !self.is_waiting()
    }
}

fn insert(ids: &[i64], prng: &mut Prng) -> String {
    let rows: Vec<String> =
        ids.iter().map(|id| format!("({id}, randomblob({}))", prng.below(4) * prng.below(1500))).collect();
    format!("INSERT INTO log VALUES{};", rows.join(","))
}
