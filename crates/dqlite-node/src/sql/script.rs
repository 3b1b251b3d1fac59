//! Runs statements and dot commands as they are read, so that a script may be longer than the memory. The first failure
//! ends it.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};

use super::command::{self, Command};
use super::output::{self, Format};
use super::session::{Session, refusal};
use super::source::Source;
use super::split::{Piece, Splitter};
use super::{dump, import, literal};
use crate::stdio::warn;

/// Files that may read each other with `.read`, as in SQLite's shell.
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
}

impl Interpreter {
    pub fn new(session: Session, format: Format, out: Box<dyn Write>) -> Self {
        Self { session, format, out, depth: 0 }
    }

    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Runs what was typed, or given as an argument.
    pub fn run_text(&mut self, text: &str) -> anyhow::Result<Flow> {
        let (mut splitter, mut rest) = (Splitter::verbatim(), text.as_bytes());
        while let Some(piece) = splitter.feed(&mut rest)?.or_else(|| splitter.take()) {
            if self.run_piece(&piece)? == Flow::Quit {
                return Ok(Flow::Quit);
            }
        }
        Ok(Flow::Continue)
    }

    /// Runs a script. Without a path it is the standard input.
    pub fn run_file(&mut self, mut source: Source, path: Option<&Path>) -> anyhow::Result<Flow> {
        let name = path.map(|path| format!("{}: ", path.display())).unwrap_or_default();
        let place = |line: u64| format!("{name}line {line}");
        let (mut splitter, mut kind) = (Splitter::for_file(), Kind::Unknown);
        while let Some(piece) =
            next_piece(&mut source, &mut splitter).with_context(|| place(splitter.line()))?
        {
            kind = kind.after(&piece.text);
            if let Err((lines, error)) = source.check(&piece.text) {
                let place = place(piece.line + lines);
                match kind {
                    Kind::Dump => warn(format_args!(
                        "{place}: the dump has text that is not UTF-8; it is loaded as it is"
                    )),
                    Kind::DumpWithBytes => {}
                    Kind::Unknown | Kind::MaybeDump | Kind::Script => return Err(error.context(place)),
                }
                kind = Kind::DumpWithBytes;
            }
            if self.run_piece(&piece).with_context(|| place(piece.line))? == Flow::Quit {
                return Ok(Flow::Quit);
            }
        }
        Ok(Flow::Continue)
    }

    fn run_piece(&mut self, piece: &Piece) -> anyhow::Result<Flow> {
        if piece.is_command() {
            return self.run_command(command::parse(str::from_utf8(&piece.text)?)?);
        }
        let Err(error) = self.print(&piece.text) else { return Ok(Flow::Continue) };
        // A dump may come from another build of SQLite than the leader's.
        match refusal(&error).map(|(_, text)| text) {
            Some("no such function: unistr") => {
                self.print(&literal::without_unistr(&piece.text).ok_or(error)?)?
            }
            // Samples for the query planner, which the leader's would not use.
            Some("no such table: sqlite_stat4")
                if piece.text.starts_with(b"INSERT INTO sqlite_stat4 VALUES(") => {}
            _ => return Err(error),
        }
        Ok(Flow::Continue)
    }

    fn run_command(&mut self, command: Command) -> anyhow::Result<Flow> {
        match command {
            Command::Databases => self.print_databases()?,
            Command::Dump { patterns } => dump::write_dump(&mut self.session, &patterns, &mut self.out)?,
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
        self.session.run(sql, &mut |rows| output::print(rows, self.format, &mut self.out))
    }

    fn print_databases(&mut self) -> anyhow::Result<()> {
        let report = self.session.report()?;
        let (_, names) = report.iter().find(|(name, _)| name == "databases").ok_or_else(|| {
            anyhow!("the leader does not list its databases: it runs the C library or an earlier release")
        })?;
        let names = names.split_terminator(',').map(|name| name.replace("%2C", ",").replace("%25", "%"));
        let mut names: Vec<String> = names.collect();
        names.sort();
        output::print_names(&names, self.format, &mut self.out)
    }
}

/// What a script is, by its first statements. Bytes that are not UTF-8 are a mistake in a script that somebody has
/// saved, but in a dump they are what the database had.
#[derive(Clone, Copy)]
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
}

fn next_piece(source: &mut Source, splitter: &mut Splitter) -> anyhow::Result<Option<Piece>> {
    loop {
        let mut bytes = source.peek()?;
        let length = bytes.len();
        if length == 0 {
            if splitter.in_block_comment() {
                warn("the script ends inside a comment: is */ missing?");
            }
            return Ok(splitter.take());
        }
        let piece = splitter.feed(&mut bytes)?;
        let consumed = length - bytes.len();
        source.consume(consumed);
        if piece.is_some() {
            return Ok(piece);
        }
    }
}
