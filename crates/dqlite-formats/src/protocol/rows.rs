//! Rows messages: column names, rows, and a marker which shows whether more messages follow.

use std::ops::ControlFlow;

use crate::protocol::{DecodeError, Part, Reader, Writer};

use crate::protocol::frame::finish;
use crate::protocol::response::{ROWS, too_big};
use crate::protocol::value::{CUT_TEXT, Cell, TEXT, append_text, decode_cell};

/// The marker after the last row of a result.
pub const DONE: u64 = u64::MAX;

/// The marker after the last row of a message if more messages follow.
const PART: u64 = 0xeeee_eeee_eeee_eeee;

/// The size at which a rows message ends with the part marker. The C library uses the machine's page size.
pub const ROWS_MESSAGE_BYTES: usize = 4096;

/// The number of cells whose type codes share one word of a row's header.
const CELLS_PER_WORD: usize = 16;

/// The marker at the end of a rows message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowsEnd {
    /// Another message with more rows follows.
    Part,
    /// These were the last rows.
    Done,
}

impl RowsEnd {
    fn mark(self) -> u64 {
        match self {
            Self::Part => PART,
            Self::Done => DONE,
        }
    }
}

/// An upper bound for what is written in addition to a cell's bytes: a length, padding, and the end of the message.
const CELL_OVERHEAD_BYTES: usize = 64;

/// Builds the rows messages of one result, cell by cell.
///
/// Before each step of the statement, ask [`RowsWriter::is_full`]; when it is, take the message with
/// [`RowsWriter::take_part`] and continue with the same writer.
#[derive(Debug)]
pub struct RowsWriter {
    out: Writer,
    /// Column count and names, which every message repeats.
    columns: Vec<u8>,
    column_count: usize,
    /// Rows begun in this message.
    row_count: u64,
    /// The position of the current row's header, and the number of the next cell.
    row_at: usize,
    cell: usize,
}

impl RowsWriter {
    /// A writer for rows of these columns. A name ends at its first NUL.
    pub fn new<N: AsRef<[u8]>>(names: impl IntoIterator<Item = N>) -> Self {
        let mut columns = Writer::with_capacity(128);
        let mut column_count = 0;
        columns.u64(0);
        for name in names {
            append_text(&mut columns, name.as_ref());
            column_count += 1;
        }
        columns.set_u64(0, column_count as u64);
        let columns = columns.into_bytes();
        let out = begin_message(&columns, 256);
        Self { out, columns, column_count, row_count: 0, row_at: 0, cell: 0 }
    }

    /// How many columns there are.
    pub fn column_count(&self) -> usize {
        self.column_count
    }

    /// Bytes of the column names, which every message repeats.
    pub fn names_bytes(&self) -> usize {
        self.columns.len()
    }

    /// Bytes of the current message so far, header included.
    pub fn message_bytes(&self) -> usize {
        self.out.len()
    }

    /// Whether the message must end before the statement is stepped again. A message without a row is never full:
    /// if the column names alone fill one, the C library sends empty messages forever.
    pub fn is_full(&self) -> bool {
        self.row_count > 0 && self.out.len() >= ROWS_MESSAGE_BYTES
    }

    /// Begins a row; its cells follow, one [`RowsWriter::push`] per column.
    pub fn begin_row(&mut self) {
        self.row_at = self.out.len();
        for _ in 0..self.column_count.div_ceil(CELLS_PER_WORD) {
            self.out.u64(0);
        }
        self.row_count += 1;
        self.cell = 0;
    }

    /// Reserves memory for the next cell, and returns whether that succeeded.
    #[must_use]
    pub fn has_room(&mut self, cell: &Cell<'_>) -> bool {
        let bytes = match cell {
            Cell::Text(bytes) | Cell::Blob(bytes) | Cell::Iso8601(bytes) => bytes.len(),
            Cell::Integer(_) | Cell::Float(_) | Cell::Null | Cell::Unixtime(_) | Cell::Boolean(_) => 0,
        };
        self.out.reserve(bytes.saturating_add(CELL_OVERHEAD_BYTES))
    }

    /// Appends the next cell of the row. Cells beyond the number of columns are dropped.
    pub fn push(&mut self, cell: Cell<'_>) {
        self.push_as(cell.code(), cell);
    }

    /// Like [`Self::push`], with the type code for a text that was truncated at a NUL.
    pub fn push_cut_text(&mut self, text: &[u8]) {
        self.push_as(CUT_TEXT, Cell::Text(text));
    }

    fn push_as(&mut self, code: u8, cell: Cell<'_>) {
        if self.cell >= self.column_count {
            return;
        }
        let word_at = self.row_at + self.cell / CELLS_PER_WORD * 8;
        let codes = self.out.as_slice().get(word_at..).and_then(<[u8]>::first_chunk).copied();
        let codes = u64::from_le_bytes(codes.unwrap_or_default());
        let shifted = u64::from(code) << (4 * (self.cell % CELLS_PER_WORD));
        self.out.set_u64(word_at, codes | shifted);
        cell.encode(&mut self.out);
        self.cell += 1;
    }

    /// Ends the message with the part marker and begins the next one.
    #[must_use]
    pub fn take_part(&mut self) -> Vec<u8> {
        let next = begin_message(&self.columns, 2 * ROWS_MESSAGE_BYTES);
        self.row_count = 0;
        finish_message(std::mem::replace(&mut self.out, next), RowsEnd::Part)
    }

    /// Ends the last message with the done marker.
    pub fn finish(self) -> Vec<u8> {
        finish_message(self.out, RowsEnd::Done)
    }
}

fn begin_message(columns: &[u8], expected_row_bytes: usize) -> Writer {
    let mut out = Writer::with_capacity(columns.len() + expected_row_bytes);
    out.u64(0).bytes(columns);
    out
}

fn finish_message(mut out: Writer, end: RowsEnd) -> Vec<u8> {
    out.u64(end.mark());
    finish(out, ROWS, 0).unwrap_or_else(too_big)
}

/// A rows message as a client reads it.
#[derive(Clone, Debug, PartialEq)]
pub struct Rows<'a> {
    pub columns: Vec<&'a [u8]>,
    /// The rows, each with one cell per column.
    pub rows: Vec<Vec<Cell<'a>>>,
    pub end: RowsEnd,
}

impl<'a> Rows<'a> {
    pub(crate) fn decode(r: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let columns = decode_columns(r, u64::MAX)?;
        let mut rows = Vec::new();
        loop {
            let mut row = Vec::new();
            match decode_row(r, columns.len(), |_, cell| row.push(cell))? {
                ControlFlow::Continue(()) => rows.push(row),
                ControlFlow::Break(end) => return Ok(Self { columns, rows, end }),
            }
        }
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        let mut writer = RowsWriter::new(&self.columns);
        for row in &self.rows {
            writer.begin_row();
            row.iter().for_each(|cell| writer.push(*cell));
        }
        out.bytes(writer.out.as_slice().part(8..)).u64(self.end.mark());
    }
}

/// Reads the names at the start of a rows message, at most `columns_max`.
pub fn decode_columns<'a>(r: &mut Reader<'a>, columns_max: u64) -> Result<Vec<&'a [u8]>, DecodeError> {
    (0..r.count("columns", columns_max, 8)?).map(|_| r.text("column")).collect()
}

/// Reads the next row, or the marker at the end of the message. `take` gets each cell with its type code.
pub fn decode_row<'a>(
    r: &mut Reader<'a>,
    column_count: usize,
    mut take: impl FnMut(u8, Cell<'a>),
) -> Result<ControlFlow<RowsEnd>, DecodeError> {
    // A row cannot be taken for a marker: no type code is 14 or 15.
    let found = r.clone().u64("types of a row")?;
    if let Some(end) = [RowsEnd::Done, RowsEnd::Part].into_iter().find(|end| end.mark() == found) {
        return r.u64("rows marker").map(|_| ControlFlow::Break(end));
    }
    if column_count == 0 {
        return Err(DecodeError::Value { field: "rows marker", expected: "done or part", found });
    }
    let head = r.take("types of a row", column_count.div_ceil(CELLS_PER_WORD) * 8)?;
    for column in 0..column_count {
        let code = head.get(column / 2).map_or(0, |byte| (byte >> (column % 2 * 4)) & 15);
        take(code, decode_cell(r, if code == CUT_TEXT { TEXT } else { code })?);
    }
    Ok(ControlFlow::Continue(()))
}

#[cfg(test)]
mod tests {
    use super::{Cell, Rows, RowsEnd, RowsWriter};
    use crate::protocol::{Context, Frame, Header, Response};

    /// The messages of a result of `rows` rows, made as the node makes them.
    fn messages(mut writer: RowsWriter, rows: impl IntoIterator<Item = Vec<Cell<'static>>>) -> Vec<Vec<u8>> {
        let mut messages = Vec::new();
        let mut rows = rows.into_iter();
        loop {
            if writer.is_full() {
                messages.push(writer.take_part());
            }
            let Some(row) = rows.next() else { break };
            writer.begin_row();
            row.iter().for_each(|cell| writer.push(*cell));
        }
        messages.push(writer.finish());
        messages
    }

    fn decode(message: &[u8], check: impl FnOnce(Rows<'_>)) {
        let (header, body) = message.split_first_chunk().unwrap();
        match Response::decode(Frame { header: Header::decode(*header), body }, Context::default()).unwrap() {
            Response::Rows(rows) => check(rows),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_message_ends_with_the_row_that_reaches_the_page() {
        let integers = |n| (0..n).map(|i| vec![Cell::Integer(i)]);
        let body_bytes =
            |n| messages(RowsWriter::new(["n"]), integers(n)).iter().map(|m| m.len() - 8).collect::<Vec<_>>();
        assert_eq!(body_bytes(254), [4088]);
        assert_eq!(body_bytes(255), [4104, 24]);
        assert_eq!(body_bytes(0), [24]);
    }

    #[test]
    fn a_header_that_fills_a_message_alone_still_lets_one_row_into_each() {
        let name = "c".repeat(5000);
        let all = messages(RowsWriter::new([&name]), (0..3).map(|i| vec![Cell::Integer(i)]));
        assert_eq!(all.len(), 4);
        for (at, message) in all.iter().enumerate() {
            decode(message, |rows| {
                assert_eq!(rows.rows.len(), usize::from(at < 3));
                assert_eq!(rows.end, if at < 3 { RowsEnd::Part } else { RowsEnd::Done });
            });
        }
    }

    #[test]
    fn seventeen_cells_take_two_header_words_and_come_back_in_order() {
        let kinds = [
            Cell::Integer(-1),
            Cell::Float(0.5),
            Cell::Text(b"1234567\xff"),
            Cell::Blob(b""),
            Cell::Null,
            Cell::Unixtime(7),
            Cell::Iso8601(b""),
            Cell::Boolean(7),
        ];
        let row: Vec<_> = kinds.iter().cycle().take(17).copied().collect();
        let names: Vec<_> = (0..17).map(|i| format!("c{i}")).collect();
        let all = messages(RowsWriter::new(&names), [row.clone(), row.clone()]);
        decode(&all[0], |rows| assert_eq!(rows.rows, [row.clone(), row]));
    }

    #[test]
    fn a_statement_without_columns_gives_no_rows_and_a_surplus_cell_is_dropped() {
        let all = messages(RowsWriter::new::<&str>([]), []);
        assert_eq!(
            all,
            [vec![2, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255, 255, 255, 255, 255, 255, 255]]
        );
        let surplus = messages(RowsWriter::new(["a"]), [vec![Cell::Null, Cell::Integer(1)]]);
        decode(&surplus[0], |rows| assert_eq!(rows.rows, [vec![Cell::Null]]));
    }
}
