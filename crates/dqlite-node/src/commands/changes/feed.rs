//! Decodes the differences between a replica's states, and prints them as lines on standard output.

use std::collections::BTreeMap;
use std::io::{self, Stdout, Write};
use std::sync::Arc;

use anyhow::Context;
use dqlite_archive::replica::{Snapshot, Step};
use dqlite_changes::{Change, Decoder, PageSource};
use dqlite_wire::follow::{CommitTime, Position};

use super::json::{self, Counts, Style};
use super::{Consumer, OutputFailed};
use crate::terminal::warn;

/// A feed that has printed its starting position.
pub struct Feed {
    decoder: Decoder,
    printer: Printer,
}

impl Feed {
    /// Reads the state at the starting position, and prints the first commit.
    pub fn start(
        consumer: &Consumer,
        state: Snapshot<'_>,
        position: Position,
        time: CommitTime,
    ) -> anyhow::Result<Self> {
        let out = Lines::new(io::stdout());
        let style = Style { is_start: true, safe_integers: consumer.safe_integers };
        let mut printer = Printer { out, style, summary: consumer.summary.then(BTreeMap::new) };
        let decoder = if consumer.initial {
            Decoder::with_content(&Pages(state), &consumer.tables, &mut |change| printer.change(change))
        } else {
            Decoder::new(&Pages(state), &consumer.tables)
        };
        let decoder = explain(decoder, position)?;
        warn_of_unknown_names(consumer, state, &decoder);
        printer.commit(position, time).map_err(OutputFailed)?;
        Ok(Self { decoder, printer })
    }

    /// Prints one commit. A commit without changes moves the consumer's position too, except in a summary.
    pub fn print(&mut self, step: Step<'_>) -> anyhow::Result<()> {
        let before = Pages(step.before());
        let after = Pages(step.after());
        let decoded =
            self.decoder.decode(&before, &after, step.written(), &mut |change| self.printer.change(change));
        explain(decoded, step.position())?;
        if !self.printer.summary.as_ref().is_some_and(BTreeMap::is_empty) {
            self.printer.commit(step.position(), step.time()).map_err(OutputFailed)?;
        }
        Ok(())
    }
}

fn explain<T>(decoded: Result<T, dqlite_changes::Error>, position: Position) -> anyhow::Result<T> {
    match decoded {
        Err(dqlite_changes::Error::Sink(error)) => Err(OutputFailed(error).into()),
        other => other.with_context(|| format!("at position {position}")),
    }
}

/// Warns if the database or a selected table does not exist. A misspelt name would otherwise look like an idle
/// database.
fn warn_of_unknown_names(consumer: &Consumer, state: Snapshot<'_>, decoder: &Decoder) {
    if state.page_count() == 0 {
        return warn(format_args!("the database '{}' is empty or does not exist yet", consumer.database));
    }
    for name in &consumer.tables {
        let mut tables = decoder.schema().iter().filter_map(|object| object.table());
        if !tables.any(|table| table.name().eq_ignore_ascii_case(name)) {
            warn(format_args!("no table '{name}' stores rows yet; views and virtual tables never do"));
        }
    }
}

struct Printer {
    /// JSON has no control characters, so a terminal needs no protection.
    out: Lines<Stdout>,
    style: Style,
    /// With `--summary`: the changes of the current commit, by table.
    summary: Option<BTreeMap<String, Counts>>,
}

impl Printer {
    fn next_style(&mut self) -> Style {
        Style { is_start: std::mem::take(&mut self.style.is_start), ..self.style }
    }

    fn change(&mut self, change: Change<'_>) -> io::Result<()> {
        let Some(summary) = &mut self.summary else {
            let style = self.next_style();
            return json::change(&mut self.out, change, style);
        };
        summary.entry(json::table_of(change).to_owned()).or_default().add(change);
        Ok(())
    }

    fn commit(&mut self, position: Position, time: CommitTime) -> io::Result<()> {
        let style = self.next_style();
        json::commit(&mut self.out, position, time, self.summary.as_mut().map(std::mem::take), style)?;
        self.out.flush()
    }
}

struct Pages<'a>(Snapshot<'a>);

impl PageSource for Pages<'_> {
    fn page_count(&self) -> u32 {
        self.0.page_count()
    }

    fn read(&self, number: u32) -> io::Result<Arc<[u8]>> {
        self.0.read(number)
    }
}

/// The longest write that a pipe never splits, on Linux.
const ATOMIC_BYTES: usize = 4096;

/// A longer line is passed on in parts.
const BUFFER_BYTES: usize = 64 << 10;

/// A buffered writer that emits whole lines. Short writes to a pipe are atomic, so a feed that is killed leaves no
/// partial line for the next run's first line to be appended to.
///
/// Each line feed must be the last byte of a `write` call.
struct Lines<W> {
    out: W,
    buffer: Vec<u8>,
    /// The length of the buffer's prefix that consists of complete lines.
    whole: usize,
}

impl<W: Write> Lines<W> {
    fn new(out: W) -> Self {
        Self { out, buffer: Vec::new(), whole: 0 }
    }
}

impl<W: Write> Write for Lines<W> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() + bytes.len() > ATOMIC_BYTES && self.whole > 0 {
            self.out.write_all(self.buffer.drain(..std::mem::take(&mut self.whole)).as_slice())?;
        }
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush()?;
            return self.out.write(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        if bytes.last() == Some(&b'\n') {
            self.whole = self.buffer.len();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.whole = 0;
        self.out.write_all(self.buffer.drain(..).as_slice())?;
        self.out.flush()
    }
}
