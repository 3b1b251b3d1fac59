//! Reads the rows of a CSV file (RFC 4180), with any line ends and the separator that its first row has.
//!
//! The `csv` crate accepts every input: it takes the rest of a file for one field if a quote is missing, has no limit
//! for a row, and does not tell `""` from an empty field.

use std::ops::Range;

use anyhow::{Context, bail, ensure};
use dqlite_formats::protocol::Part;
use dqlite_formats::scan;

use crate::commands::sql::source::{HAS_NUL, Source, append};

/// The size limit for a row, far above any realistic one. Converting a row to SQL takes several times its size in
/// memory.
const ROW_BYTES_MAX: usize = 16 << 20;

/// The highest column limit with which SQLite can be built.
const FIELDS_MAX: usize = 32_767;

/// Most rows fit into these sizes, so their buffers never have to grow.
const USUAL_BYTES: usize = 1024;
const USUAL_FIELDS: usize = 32;

/// The candidates for the separator, until one has been detected.
const SEPARATORS: &[u8] = b",;\t|";

/// Ctrl-Z, with which DOS programs end a file.
const END_OF_FILE: &[u8] = b"\x1a";

#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub text: &'a [u8],
    pub is_quoted: bool,
}

#[derive(Debug)]
pub struct Row {
    /// The line on which the row begins.
    pub line: u64,
    /// The texts of all fields. A separator stays between them, so that the bytes of two fields never form one character.
    text: Vec<u8>,
    /// Where each field is in `text`, and whether it was quoted.
    fields: Vec<(Range<usize>, bool)>,
}

impl Row {
    /// There is always at least one.
    pub fn fields(&self) -> impl ExactSizeIterator<Item = Field<'_>> {
        self.fields
            .iter()
            .map(|(place, is_quoted)| Field { text: self.text.part(place.clone()), is_quoted: *is_quoted })
    }

    /// Whether it is an empty line, or an empty row of a spreadsheet.
    pub fn is_empty(&self) -> bool {
        match self.fields.as_slice() {
            [(_, is_quoted)] => !is_quoted && matches!(self.text.trim_ascii(), b"" | END_OF_FILE),
            // If only some fields are quoted, those are deliberate empty strings, so the row is not empty.
            [(_, is_quoted), ..] => {
                self.fields().all(|it| it.text.trim_ascii().is_empty() && it.is_quoted == *is_quoted)
            }
            [] => true,
        }
    }
}

pub struct Reader {
    source: Source,
    separator: Option<u8>,
    line: u64,
    /// The number of bytes read for the current row.
    row_bytes: usize,
}

impl Reader {
    pub fn new(source: Source, separator: Option<u8>) -> Self {
        Self { source, separator, line: 1, row_bytes: 0 }
    }

    /// `None` as long as no row has had two fields.
    pub fn separator(&self) -> Option<u8> {
        self.separator
    }

    pub fn skip_lines(&mut self, count: u64) -> anyhow::Result<()> {
        while self.line <= count {
            let line = self.line;
            if self.next_byte().with_context(|| format!("line {line}"))?.is_none() {
                break;
            }
            if self.line > line {
                self.row_bytes = 0;
            }
        }
        Ok(())
    }

    pub fn next_row(&mut self) -> anyhow::Result<Option<Row>> {
        let line = self.line;
        self.row().with_context(|| format!("line {line}"))
    }

    fn row(&mut self) -> anyhow::Result<Option<Row>> {
        self.row_bytes = 0;
        if self.source.peek()?.is_empty() {
            return Ok(None);
        }
        let line = self.line;
        let mut text = Vec::with_capacity(USUAL_BYTES);
        let mut fields = Vec::with_capacity(USUAL_FIELDS);
        let mut start = 0;
        let mut is_quoted = false;
        let mut separator = self.separator;
        let mut is_blank = true;
        loop {
            let may_open_quote = is_blank && matches!(self.source.peek()?, [b' ' | b'"', ..]);
            if let Some(separator) = self.separator.filter(|_| !may_open_quote && !is_quoted) {
                self.copy_until(separator, &mut text)?;
                is_blank = false;
            }
            match self.next_byte()? {
                // The line feed follows.
                Some(b'\r') if self.source.peek()?.starts_with(b"\n") => {}
                None | Some(b'\r' | b'\n') => break,
                Some(byte) if self.separator.map_or(SEPARATORS.contains(&byte), |known| known == byte) => {
                    let first = *separator.get_or_insert(byte);
                    ensure!(
                        first == byte,
                        "both {:?} and {:?} may separate the fields: choose with --separator",
                        char::from(first),
                        char::from(byte)
                    );
                    ensure!(fields.len() + 1 < FIELDS_MAX, "expected at most {FIELDS_MAX} fields");
                    fields.push((start..text.len(), is_quoted));
                    push(&mut text, byte)?;
                    (start, is_quoted, is_blank) = (text.len(), false, true);
                }
                Some(b' ' | b'\t') if is_quoted => {}
                Some(_) if is_quoted => bail!(
                    "expected a separator after the closing quote in line {}: a quote within a field is written twice",
                    self.line
                ),
                Some(b'"') if is_blank => {
                    text.truncate(start);
                    self.copy_quoted(&mut text)?;
                    is_quoted = true;
                }
                Some(byte) => {
                    is_blank &= byte == b' ';
                    push(&mut text, byte)?;
                }
            }
        }
        fields.push((start..text.len(), is_quoted));
        self.separator = separator;
        self.source.check(&text).map_err(|(_, error)| error)?;
        Ok(Some(Row { line, text, fields }))
    }

    /// Copies the text up to the closing quote.
    fn copy_quoted(&mut self, text: &mut Vec<u8>) -> anyhow::Result<()> {
        loop {
            self.copy_until(b'"', text)?;
            let byte = self.next_byte()?.context("expected a closing quote before the end of the file")?;
            if byte == b'"' {
                if !self.source.peek()?.starts_with(b"\"") {
                    return Ok(());
                }
                self.next_byte()?;
            }
            push(text, byte)?;
        }
    }

    /// Copies the bytes that have been read, up to `end` or any other that [`Self::next_byte`] must see.
    fn copy_until(&mut self, end: u8, text: &mut Vec<u8>) -> anyhow::Result<()> {
        let bytes = self.source.peek()?;
        let room = ROW_BYTES_MAX.saturating_sub(self.row_bytes);
        let count = scan::until(bytes, [0, b'\r', b'\n', end]).min(room);
        append(text, bytes.split_at(count).0, "a row", ROW_BYTES_MAX)?;
        self.source.consume(count);
        self.row_bytes += count;
        Ok(())
    }

    fn next_byte(&mut self) -> anyhow::Result<Option<u8>> {
        let Some(&byte) = self.source.peek()?.first() else { return Ok(None) };
        self.source.consume(1);
        self.row_bytes += 1;
        ensure!(byte != 0, HAS_NUL);
        ensure!(
            self.row_bytes <= ROW_BYTES_MAX,
            "expected a row of at most {ROW_BYTES_MAX} bytes: is a quote or its end missing?"
        );
        if byte == b'\n' || byte == b'\r' && !self.source.peek()?.starts_with(b"\n") {
            self.line += 1;
        }
        Ok(Some(byte))
    }
}

fn push(text: &mut Vec<u8>, byte: u8) -> anyhow::Result<()> {
    if text.len() == text.capacity() {
        return append(text, &[byte], "a row", ROW_BYTES_MAX);
    }
    text.push(byte);
    Ok(())
}
