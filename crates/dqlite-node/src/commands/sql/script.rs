//! Runs statements and dot commands as they are read, so that a script may be longer than the memory. The first failure
//! ends it.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};

use super::command::{self, Command};
use super::literal::{self, sql};
use super::output::{self, Format};
use super::reason::Reason;
use super::session::{Session, refusal};
use super::source::Source;
use super::split::{Piece, Splitter};
use super::{dump, foreign_keys, import, integrity};
use crate::terminal::warn;

/// The maximum nesting depth of `.read`, as in SQLite's shell.
const DEPTH_MAX: usize = 25;

/// Whether more input is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    Continue,
    Quit,
}

pub struct Interpreter {
    session: Session,
    format: Format,
    out: Box<dyn Write>,
    depth: usize,
    /// The open transaction is that of a dump.
    loads_dump: bool,
}

impl Interpreter {
    pub fn new(session: Session, format: Format, out: Box<dyn Write>) -> Self {
        Self { session, format, out, depth: 0, loads_dump: false }
    }

    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Runs what was typed, or given as an argument.
    pub fn run_text(&mut self, text: &str) -> anyhow::Result<Flow> {
        let mut splitter = Splitter::verbatim();
        let mut rest = text.as_bytes();
        let mut pieces = Vec::new();
        while let Some(piece) = splitter.feed(&mut rest)? {
            pieces.push(piece);
        }
        pieces.extend(last_piece(&mut splitter)?);
        for piece in pieces {
            if self.run_piece(&piece)? == Flow::Quit {
                return Ok(Flow::Quit);
            }
        }
        Ok(Flow::Continue)
    }

    /// Whether it is an error for the input to end here, because writes are uncommitted or a dump is incomplete.
    pub fn is_unfinished(&self) -> bool {
        self.session.state().has_uncommitted_writes() || self.loads_dump
    }

    /// Runs a script. Without a path it is the standard input.
    pub fn run_file(&mut self, source: Source, path: Option<&Path>) -> anyhow::Result<Flow> {
        let name = path.map(|path| path.display().to_string());
        let mut inserts = Inserts::default();
        let read = self.run_pieces(source, name.as_deref(), &mut inserts);
        // The batched INSERTs come before whatever ended the script, so their error takes precedence.
        let ran = self.flush(&mut inserts).and(read);
        match name {
            Some(name) => ran.context(name),
            None => ran,
        }
    }

    fn run_pieces(
        &mut self,
        mut source: Source,
        name: Option<&str>,
        inserts: &mut Inserts,
    ) -> anyhow::Result<Flow> {
        let mut splitter = Splitter::for_file();
        let mut kind = Kind::Unknown;
        loop {
            // Flush before a read that may block, so that slow input does not delay statements.
            if source.is_drained() || inserts.is_full() {
                self.flush(inserts)?;
            }
            let piece =
                match next_piece(&mut source, &mut splitter).with_context(|| place(splitter.line()))? {
                    Next::Piece(piece) => piece,
                    Next::Incomplete => continue,
                    Next::End => return Ok(Flow::Continue),
                };
            let before = kind;
            kind = kind.after(&piece.text).check_encoding(&source, &piece, name)?;
            // The last piece of a file may lack its semicolon, or end with a line comment.
            if kind.is_dump() && !source.is_drained() && self.is_plain_insert(&piece.text) {
                inserts.push(piece);
                continue;
            }
            self.flush(inserts)?;
            let ran = self.run_piece(&piece).map_err(|error| {
                if piece.is_command() {
                    error
                } else {
                    foreign_keys::explain(&mut self.session, &piece.text, error)
                }
            });
            if ran.with_context(|| place(piece.line))? == Flow::Quit {
                return Ok(Flow::Quit);
            }
            self.loads_dump |= before == Kind::MaybeDump && kind.is_dump();
        }
    }

    fn flush(&mut self, inserts: &mut Inserts) -> anyhow::Result<()> {
        for piece in inserts.send(&mut self.session)? {
            self.run_piece(&piece).with_context(|| place(piece.line))?;
        }
        Ok(())
    }

    fn is_plain_insert(&self, sql: &[u8]) -> bool {
        self.session.state().is_plain_insert(&String::from_utf8_lossy(sql))
    }

    fn run_piece(&mut self, piece: &Piece) -> anyhow::Result<Flow> {
        if piece.is_command() {
            return self.run_command(command::parse(str::from_utf8(&piece.text)?)?);
        }
        let ran = self.print(&piece.text);
        self.loads_dump &= self.session.in_transaction();
        let Err(error) = ran else { return Ok(Flow::Continue) };
        // A dump may come from another build of SQLite than the leader's.
        match refusal(&error).map(|(_, reason)| reason) {
            Some(Reason::NoUnistr) => self.print(&literal::without_unistr(&piece.text).ok_or(error)?)?,
            // These rows are samples for the query planner, which the leader's SQLite would not use.
            Some(Reason::NoStat4) if piece.text.starts_with(b"INSERT INTO sqlite_stat4 VALUES(") => {}
            _ => return Err(error),
        }
        Ok(Flow::Continue)
    }

    fn run_command(&mut self, command: Command) -> anyhow::Result<Flow> {
        match command {
            Command::Databases => self.print_databases()?,
            Command::Dump { patterns } => {
                integrity::require_database(&self.session).context("nothing was dumped")?;
                dump::write_dump(&mut self.session, &patterns, &mut self.out)?;
            }
            Command::Format { format } => self.format = format,
            Command::Help => writeln!(self.out, "{}", command::HELP)?,
            Command::Import(options) => import::run(&mut self.session, &options)?,
            Command::Quit => return Ok(Flow::Quit),
            Command::Read { encoding, file } => {
                ensure!(self.depth < DEPTH_MAX, "at most {DEPTH_MAX} nested .read commands expected");
                let source = Source::open(&file, encoding)?;
                self.depth += 1;
                let flow = self.run_file(source, Some(&file));
                self.depth -= 1;
                return flow;
            }
            Command::Schema { patterns } => dump::write_schema(&mut self.session, &patterns, &mut self.out)?,
            Command::Tables { patterns } => self.print(&dump::tables_query(&patterns))?,
            Command::Unchanged { .. } => {}
        }
        Ok(Flow::Continue)
    }

    fn print(&mut self, sql: &[u8]) -> anyhow::Result<()> {
        if self.is_plain_insert(sql) {
            return self.session.execute_all(sql, "INSERT");
        }
        if integrity::is_check(&String::from_utf8_lossy(sql)) {
            integrity::require_database(&self.session).context("nothing was checked")?;
        }
        let mut lacking = Vec::new();
        self.session.run(sql, &mut |rows| {
            lacking = output::print(rows, self.format, &mut self.out)?;
            Ok(())
        })?;
        ensure!(
            lacking.is_empty(),
            "the statement has run, but its output is incomplete: {}",
            lacking.join(". ")
        );
        Ok(())
    }

    fn print_databases(&mut self) -> anyhow::Result<()> {
        let mut names = self.session.databases()?.ok_or_else(|| {
            anyhow!("the leader does not list its databases: it runs the C library or an earlier release")
        })?;
        names.sort();
        output::print_names(&names, self.format, &mut self.out)
    }
}

/// Whether a script is a dump, judging by its first statements. Invalid UTF-8 is a mistake in a handwritten script, but
/// in a dump it is the database's actual content.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Unknown,
    MaybeDump,
    Dump,
    DumpWithBytes,
    Script,
}

impl Kind {
    fn after(self, statement: &[u8]) -> Self {
        match self {
            Self::Unknown if statement == dump::FOREIGN_KEYS_OFF.as_bytes() => Self::MaybeDump,
            Self::MaybeDump if statement == dump::BEGIN.as_bytes() => Self::Dump,
            Self::Unknown | Self::MaybeDump => Self::Script,
            Self::Dump | Self::DumpWithBytes | Self::Script => self,
        }
    }

    fn is_dump(self) -> bool {
        matches!(self, Self::Dump | Self::DumpWithBytes)
    }

    /// Refuses a piece of a script that is not UTF-8, and warns of the first in a dump. `name` is that of the file.
    fn check_encoding(self, source: &Source, piece: &Piece, name: Option<&str>) -> anyhow::Result<Self> {
        let Err((lines, error)) = source.check(&piece.text) else { return Ok(self) };
        let name = name.map(|name| format!("{name}: ")).unwrap_or_default();
        let place = place(piece.line + lines);
        match self {
            Self::Dump => {
                warn(format_args!(
                    "{name}{place}: the dump has text that is not UTF-8; it is loaded as it is"
                ));
            }
            Self::DumpWithBytes => {}
            Self::Unknown | Self::MaybeDump | Self::Script => return Err(error.context(place)),
        }
        Ok(Self::DumpWithBytes)
    }
}

fn place(line: u64) -> String {
    format!("line {line}")
}

enum Next {
    Piece(Piece),
    /// The text that was read ends before the next piece does.
    Incomplete,
    End,
}

fn next_piece(source: &mut Source, splitter: &mut Splitter) -> anyhow::Result<Next> {
    let mut bytes = source.peek()?;
    let length = bytes.len();
    if length == 0 {
        return Ok(last_piece(splitter)?.map_or(Next::End, Next::Piece));
    }
    let piece = splitter.feed(&mut bytes)?;
    let consumed = length - bytes.len();
    source.consume(consumed);
    Ok(piece.map_or(Next::Incomplete, Next::Piece))
}

/// The piece with which the input ends. SQLite would accept an open comment, which may hide statements or a WHERE clause.
fn last_piece(splitter: &mut Splitter) -> anyhow::Result<Option<Piece>> {
    ensure!(
        !splitter.in_block_comment(),
        "*/ expected, found the end of the input inside a comment: close it"
    );
    Ok(splitter.take())
}

/// Bounds the server's work for one request. Servers of the C library may use stack for each statement.
const STATEMENTS_MAX: usize = 200;

/// Batches the INSERTs of a dump into few round trips, because loading a dump holds the write lock until it ends.
///
/// The server does not report which statement of a batch failed. So each batch has a savepoint, and the statements of a
/// failed batch are run again one by one.
#[derive(Default)]
struct Inserts(Vec<Piece>);

impl Inserts {
    fn push(&mut self, insert: Piece) {
        self.0.push(insert);
    }

    fn is_full(&self) -> bool {
        self.0.len() >= STATEMENTS_MAX
    }

    /// Runs the waiting statements together. Returns those that must be run one by one instead.
    fn send(&mut self, session: &mut Session) -> anyhow::Result<Vec<Piece>> {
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

/// Runs the statements atomically. If the server refuses one, rolls them back and returns the reason. Fails if the
/// transaction cannot continue.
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
