//! Runs statements and dot commands as they are read, so that a script may be longer than the memory. The first failure
//! ends it.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};

use super::batch::Batch;
use super::command::{self, Command};
use super::output::{self, Format};
use super::reason::Reason;
use super::session::{Session, refusal};
use super::source::Source;
use super::split::{Piece, Splitter};
use super::{dump, foreign_keys, import, integrity, literal};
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
        self.session.note_pause();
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
        let mut batch = Batch::default();
        let read = self.run_pieces(source, name.as_deref(), &mut batch);
        // The batched writes come before whatever ended the script, so their error takes precedence.
        let ran = self.flush(&mut batch).and(read);
        match name {
            Some(name) => ran.context(name),
            None => ran,
        }
    }

    fn run_pieces(
        &mut self,
        mut source: Source,
        name: Option<&str>,
        batch: &mut Batch,
    ) -> anyhow::Result<Flow> {
        let mut splitter = Splitter::for_file();
        let mut kind = Kind::Unknown;
        loop {
            // Flush before a read that may block, so that slow input does not delay statements.
            if source.is_drained() || batch.is_full(&mut self.session) {
                self.flush(batch)?;
                self.session.note_pause();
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
            let alone = if source.is_drained() { Some(piece) } else { batch.offer(&self.session, piece) };
            let Some(piece) = alone else { continue };
            self.flush(batch)?;
            if self.run_in_file(&piece)? == Flow::Quit {
                return Ok(Flow::Quit);
            }
            self.loads_dump |= before == Kind::MaybeDump && kind.is_dump();
        }
    }

    fn flush(&mut self, batch: &mut Batch) -> anyhow::Result<()> {
        batch.send(&mut self.session)?.iter().try_for_each(|piece| self.run_in_file(piece).map(drop))
    }

    /// Runs a piece, and adds its line and any remedy to an error.
    fn run_in_file(&mut self, piece: &Piece) -> anyhow::Result<Flow> {
        let ran = self.run_piece(piece).map_err(|error| {
            if piece.is_command() {
                error
            } else {
                foreign_keys::explain(&mut self.session, &piece.text, error)
            }
        });
        ran.with_context(|| place(piece.line))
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
                ensure!(self.depth < DEPTH_MAX, "expected at most {DEPTH_MAX} nested .read commands");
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
        if let Some(write) = self.session.state().plain_write(sql) {
            return self.session.execute_all(sql, write.verb());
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
        let mut names = self
            .session
            .databases()?
            .ok_or_else(|| anyhow!("the leader does not list its databases: it runs the C library"))?;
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
        "expected */, found the end of the input inside a comment: close it"
    );
    Ok(splitter.take())
}
