//! Values: parameters of statements, and cells of rows.
//!
//! [`Params`] stay encoded, and are decoded one value at a time when they are bound.

use crate::protocol::nuls::{WORD_BYTES, are_zeros, is_padded_with_zeros, refusal};
use crate::protocol::{DecodeError, Failure, Part, Reader, Writer, memory};

use crate::protocol::Schema;

// Types of parameters and of the values in rows.
pub const INTEGER: u8 = 1;
pub const FLOAT: u8 = 2;
pub const TEXT: u8 = 3;
pub const BLOB: u8 = 4;
pub const NULL: u8 = 5;
pub const UNIXTIME: u8 = 9;
pub const ISO8601: u8 = 10;
pub const BOOLEAN: u8 = 11;
/// The part of a text before its first NUL, for clients that have set [`CUTS`](crate::protocol::open::CUTS).
pub const CUT_TEXT: u8 = 12;

/// A parameter of a statement.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Param<'a> {
    Integer(i64),
    Float(f64),
    /// A text, up to its first NUL.
    Text(&'a [u8]),
    Blob(&'a [u8]),
    Null,
    /// A time as a text; binds as text.
    Iso8601(&'a [u8]),
    /// Binds 0, or 1 for any other number.
    Boolean(u64),
}

/// A parameter that cannot be bound: its type is not accepted, or its value is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadValue;

/// The parameters of a statement, in encoded form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Params<'a> {
    types: &'a [u8],
    /// The values and the bytes after them.
    bodies: &'a [u8],
}

impl<'a> Params<'a> {
    /// Decodes the tuple at the end of a request; an empty one means no parameters.
    ///
    /// # Errors
    /// [`DecodeError`] when the header does not fit into the body.
    pub fn decode(reader: &mut Reader<'a>, schema: Schema) -> Result<Self, DecodeError> {
        if reader.is_empty() {
            return Ok(Self::default());
        }
        let whole = reader.rest();
        let count = match schema {
            Schema::V0 => u32::from(reader.u8("parameter count")?),
            Schema::V1 => reader.u32("parameter count")?,
        };
        let found = u64::from(count);
        let count = usize::try_from(count).map_err(|_| DecodeError::Range {
            field: "parameter count",
            max: usize::MAX as u64,
            found,
        })?;
        let types = reader.take("parameter types", count)?;
        let used = whole.len().saturating_sub(reader.rest().len());
        reader.take("parameter header padding", used.wrapping_neg() % 8)?;
        let bodies = reader.take("parameter values", reader.rest().len())?;
        Ok(Self { types, bodies })
    }

    /// The parameters, unless a text with a NUL may have changed them. `bad_value` is the failure for a value that
    /// cannot be bound; `None` leaves that to a statement that binds all values.
    pub(crate) fn checked(self, bad_value: Option<Failure>) -> Result<Self, Failure> {
        let mut reader = Reader::new(self.bodies);
        // The bytes after the first text, and after the last one whose NUL is the last byte of a word.
        let mut after_text = None;
        let mut after_unpadded = None;
        for (number, &code) in (1_u64..).zip(self.types) {
            let field = reader.rest();
            let Ok(value) = decode_param(&mut reader, code) else { return bad_value.map_or(Ok(self), Err) };
            let (Param::Text(text) | Param::Iso8601(text)) = value else { continue };
            if !is_padded_with_zeros(field, text.len()) {
                return Err(refusal(&format!("parameter {number}"), "zeros after the text", "other bytes"));
            }
            after_text.get_or_insert(reader.rest());
            if text.len() % WORD_BYTES == WORD_BYTES - 1 {
                after_unpadded = Some(reader.rest());
            }
        }

        // Zeros at the end may be a real last value, such as NULL, whose place the rest of a text has taken. They are
        // harmless if no value after a text could be such a rest, or if one final NUL of a text explains them.
        let left = reader.rest();
        let is_final_nul = || left.len() == WORD_BYTES && after_unpadded.is_some_and(are_zeros);
        if left.is_empty() || are_zeros(after_text.unwrap_or(left)) || is_final_nul() {
            return Ok(if self.types.is_empty() { Self::default() } else { self });
        }
        Err(refusal("parameters", "the end of the request", &format!("{} more bytes", left.len())))
    }

    /// The number of parameters in the header.
    pub fn len(&self) -> usize {
        self.types.len()
    }

    /// Whether there are no parameters.
    pub fn is_empty(&self) -> bool {
        self.types.is_empty()
    }

    /// The parameters in order. The first bad one ends the iteration.
    pub fn iter(&self) -> impl Iterator<Item = Result<Param<'a>, BadValue>> + use<'a> {
        let types = self.types;
        let mut reader = Reader::new(self.bodies);
        let mut bad = false;
        types.iter().map_while(move |&code| {
            if bad {
                return None;
            }
            let value = decode_param(&mut reader, code);
            bad = value.is_err();
            Some(value)
        })
    }

    /// A copy that does not borrow the message: one allocation, whatever the number of parameters. `None`
    /// when there is no memory for it.
    pub fn to_owned(&self) -> Option<OwnedParams> {
        let bytes = memory::concat(&[self.types, self.bodies])?;
        Some(OwnedParams { count: self.types.len(), bytes, passed: (0, 0) })
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.types.len() + self.bodies.len()
    }

    /// Appends the tuple; nothing when it is empty. `schema` is wide enough for the number of parameters.
    pub(crate) fn encode(&self, out: &mut Writer, schema: Schema) {
        if self.is_empty() {
            return;
        }
        match schema {
            Schema::V0 => out.u8(u8::try_from(self.types.len()).unwrap_or(u8::MAX)),
            Schema::V1 => out.u32(u32::try_from(self.types.len()).unwrap_or(u32::MAX)),
        };
        out.bytes(self.types).pad().bytes(self.bodies);
    }
}

fn decode_param<'a>(reader: &mut Reader<'a>, code: u8) -> Result<Param<'a>, BadValue> {
    match decode_cell(reader, code) {
        Ok(Cell::Integer(value)) => Ok(Param::Integer(value)),
        Ok(Cell::Float(value)) => Ok(Param::Float(value)),
        Ok(Cell::Text(value)) => Ok(Param::Text(value)),
        Ok(Cell::Blob(value)) => Ok(Param::Blob(value)),
        Ok(Cell::Null) => Ok(Param::Null),
        Ok(Cell::Iso8601(value)) => Ok(Param::Iso8601(value)),
        Ok(Cell::Boolean(value)) => Ok(Param::Boolean(value.cast_unsigned())),
        // C refuses a time in seconds like an unknown code.
        Ok(Cell::Unixtime(_)) | Err(_) => Err(BadValue),
    }
}

/// Parameters that own their bytes, to go to another thread or to be sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnedParams {
    count: usize,
    /// `count` type codes, then the values.
    bytes: Vec<u8>,
    /// How many type codes, and how many bytes of values, [`Self::pass`] has skipped.
    passed: (usize, usize),
}

impl OwnedParams {
    /// Parameters made of these values.
    pub fn new(values: &[Param<'_>]) -> Self {
        let mut out = Writer::new();
        values.iter().for_each(|value| {
            out.u8(param_code(value));
        });
        for value in values {
            match *value {
                Param::Integer(value) => out.u64(value.cast_unsigned()),
                Param::Float(value) => out.u64(value.to_bits()),
                Param::Text(text) | Param::Iso8601(text) => append_text(&mut out, text),
                Param::Blob(blob) => append_blob(&mut out, blob),
                Param::Null => out.u64(0),
                Param::Boolean(value) => out.u64(value),
            };
        }
        Self { count: values.len(), bytes: out.into_bytes(), passed: (0, 0) }
    }

    /// The parameters that were not skipped yet.
    pub fn view(&self) -> Params<'_> {
        let (types, bodies) = self.bytes.split_at(self.count);
        let (types_passed, bytes_passed) = self.passed;
        Params { types: types.part(types_passed..), bodies: bodies.part(bytes_passed..) }
    }

    /// Types and values as they were sent.
    pub fn encoded(&self) -> &[u8] {
        &self.bytes
    }

    /// Skips the first `count` remaining parameters, in a time that does not depend on those before them.
    pub fn pass(&mut self, count: usize) {
        let Params { types, bodies } = self.view();
        let count = count.min(types.len());
        let mut reader = Reader::new(bodies);
        // After a bad value nothing can be read.
        let _bad = types.iter().take(count).try_for_each(|&code| decode_param(&mut reader, code).map(drop));
        let read = bodies.len().saturating_sub(reader.rest().len());
        self.passed = (self.passed.0.saturating_add(count), self.passed.1.saturating_add(read));
    }
}

fn param_code(value: &Param<'_>) -> u8 {
    match value {
        Param::Integer(_) => INTEGER,
        Param::Float(_) => FLOAT,
        Param::Text(_) => TEXT,
        Param::Blob(_) => BLOB,
        Param::Null => NULL,
        Param::Iso8601(_) => ISO8601,
        Param::Boolean(_) => BOOLEAN,
    }
}

/// A value in a row of an answer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cell<'a> {
    Integer(i64),
    Float(f64),
    /// A text. Encoding ends it at its first NUL: see [`Cell::whole`].
    Text(&'a [u8]),
    Blob(&'a [u8]),
    Null,
    /// An integer in a column of dates.
    Unixtime(i64),
    /// A text in a column of dates; empty for NULL.
    Iso8601(&'a [u8]),
    /// An integer in a column of booleans, as it is; 0 for NULL.
    Boolean(i64),
}

impl Cell<'_> {
    /// The cell that keeps all bytes of this value: a text with a NUL becomes a blob.
    #[inline]
    #[must_use]
    pub fn whole(self) -> Self {
        match self {
            Self::Text(text) if crate::scan::until(text, [0]) < text.len() => Self::Blob(text),
            other => other,
        }
    }

    /// The type code, which fits into the 4 bits that a row header has for it.
    pub fn code(&self) -> u8 {
        match self {
            Self::Integer(_) => INTEGER,
            Self::Float(_) => FLOAT,
            Self::Text(_) => TEXT,
            Self::Blob(_) => BLOB,
            Self::Null => NULL,
            Self::Unixtime(_) => UNIXTIME,
            Self::Iso8601(_) => ISO8601,
            Self::Boolean(_) => BOOLEAN,
        }
    }

    /// Appends the value, without its code.
    pub(crate) fn encode(&self, out: &mut Writer) {
        match *self {
            Self::Integer(value) | Self::Unixtime(value) | Self::Boolean(value) => {
                out.u64(value.cast_unsigned())
            }
            Self::Float(value) => out.u64(value.to_bits()),
            Self::Text(text) | Self::Iso8601(text) => append_text(out, text),
            Self::Blob(blob) => append_blob(out, blob),
            Self::Null => out.u64(0),
        };
    }
}

/// The value with this type code.
#[inline]
pub(crate) fn decode_cell<'a>(reader: &mut Reader<'a>, code: u8) -> Result<Cell<'a>, DecodeError> {
    Ok(match code {
        INTEGER => Cell::Integer(reader.u64("value")?.cast_signed()),
        FLOAT => Cell::Float(f64::from_bits(reader.u64("value")?)),
        TEXT => Cell::Text(reader.text("value")?),
        BLOB => Cell::Blob(take_blob(reader)?),
        NULL => {
            reader.u64("value")?;
            Cell::Null
        }
        UNIXTIME => Cell::Unixtime(reader.u64("value")?.cast_signed()),
        ISO8601 => Cell::Iso8601(reader.text("value")?),
        BOOLEAN => Cell::Boolean(reader.u64("value")?.cast_signed()),
        _ => {
            let field = "type of a value";
            let expected = "1 to 5 or 9 to 11";
            return Err(DecodeError::Value { field, expected, found: u64::from(code) });
        }
    })
}

/// The class of a column's declared type: it decides how values are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnClass {
    /// Values are sent as they are stored.
    Plain,
    /// `DATETIME`, `DATE` or `TIMESTAMP`.
    Time,
    Boolean,
}

impl ColumnClass {
    /// The class of a column with this declared type. The whole type is compared, without case.
    pub fn of(decltype: Option<&[u8]>) -> Self {
        let Some(name) = decltype else { return Self::Plain };
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        if is("DATETIME") || is("DATE") || is("TIMESTAMP") {
            Self::Time
        } else if is("BOOLEAN") {
            Self::Boolean
        } else {
            Self::Plain
        }
    }

    /// Converts a stored value to its cell, with NULL encoded as in the C library. A value that does not fit the
    /// declared type stays as it is, where the C library aborts.
    pub fn cell(self, stored: Cell<'_>) -> Cell<'_> {
        match (self, stored) {
            (Self::Time, Cell::Integer(value)) => Cell::Unixtime(value),
            (Self::Time, Cell::Text(text)) => Cell::Iso8601(text),
            (Self::Time, Cell::Null) => Cell::Iso8601(b""),
            (Self::Boolean, Cell::Integer(value)) => Cell::Boolean(value),
            (Self::Boolean, Cell::Null) => Cell::Boolean(0),
            (Self::Plain | Self::Time | Self::Boolean, value) => value,
        }
    }
}

/// Appends a text up to its first NUL, which would end it for the reader anyway.
pub(crate) fn append_text<'w>(out: &'w mut Writer, text: &[u8]) -> &'w mut Writer {
    out.text(text.part(..crate::scan::until(text, [0])))
}

fn append_blob<'w>(out: &'w mut Writer, blob: &[u8]) -> &'w mut Writer {
    let zeros = [0; 8];
    let padding = zeros.part(..blob.len().wrapping_neg() % 8);
    out.u64(blob.len() as u64).bytes(blob).bytes(padding)
}

fn take_blob<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let blob_len = reader.count("value", u64::MAX, 1)?;
    let blob = reader.take("value", blob_len)?;
    reader.take("value", blob_len.wrapping_neg() % 8)?;
    Ok(blob)
}

#[cfg(test)]
mod tests {
    use super::{BadValue, Cell, ColumnClass, OwnedParams, Param, Params, decode_cell};
    use crate::protocol::Schema;
    use crate::protocol::{DecodeError, Reader, Writer};

    fn values<'a>(params: Params<'a>) -> Vec<Result<Param<'a>, BadValue>> {
        params.iter().collect()
    }

    #[test]
    fn parameters_that_were_passed_are_left_out() {
        let all = [Param::Text(b"a text"), Param::Integer(2), Param::Blob(b"three"), Param::Null];
        let mut owned = OwnedParams::new(&all);
        for (count, rest) in [(0, &all[..]), (1, &all[1..]), (2, &all[3..]), (9, &[]), (1, &[])] {
            owned.pass(count);
            assert_eq!(values(owned.view()), rest.iter().copied().map(Ok).collect::<Vec<_>>());
        }
    }

    #[test]
    fn every_kind_of_parameter_comes_back_in_both_schemas() {
        let all = [
            Param::Integer(i64::MIN),
            Param::Float(-0.0),
            Param::Text(b"12345678"),
            Param::Blob(b"\0\x01\x02"),
            Param::Null,
            Param::Iso8601(b"2020-01-02"),
            Param::Boolean(77),
            Param::Text(b""),
        ];
        let owned = OwnedParams::new(&all);
        for (schema, header_bytes) in [(Schema::V0, 16), (Schema::V1, 16)] {
            let mut out = Writer::new();
            owned.view().encode(&mut out, schema);
            assert_eq!(out.len(), header_bytes + 8 + 8 + 16 + 16 + 8 + 16 + 8 + 8);
            let params = Params::decode(&mut Reader::new(out.as_slice()), schema).unwrap();
            assert_eq!(values(params), all.map(Ok));
            assert_eq!(params.to_owned().unwrap(), owned);
        }
    }

    #[test]
    fn a_bad_type_or_a_cut_value_is_found_when_it_is_reached() {
        for (code, body) in [(0, 8), (6, 8), (9, 8), (12, 8), (1, 0), (3, 0)] {
            let mut out = Writer::new();
            out.u8(3).u8(5).u8(code).u8(5).pad().u64(0).bytes(&vec![1; body]);
            let params = Params::decode(&mut Reader::new(out.as_slice()), Schema::V0).unwrap();
            assert_eq!(values(params), [Ok(Param::Null), Err(BadValue)], "type {code}");
        }
        let mut long_blob = Writer::new();
        long_blob.u8(1).u8(4).pad().u64(u64::MAX);
        let params = Params::decode(&mut Reader::new(long_blob.as_slice()), Schema::V0).unwrap();
        assert_eq!(values(params), [Err(BadValue)]);
    }

    #[test]
    fn a_cut_value_is_an_error() {
        let blob = [&3_u64.to_le_bytes()[..], b"abc\0\0\0\0\0"].concat();
        assert_eq!(decode_cell(&mut Reader::new(&blob), 4), Ok(Cell::Blob(b"abc")));
        for length in 0..blob.len() {
            decode_cell(&mut Reader::new(&blob[..length]), 4).unwrap_err();
        }
        for code in 0..=15 {
            decode_cell(&mut Reader::new(b"abcdefg"), code).unwrap_err();
        }
    }

    #[test]
    fn a_header_beyond_the_body_is_refused_and_an_absent_one_means_none() {
        let short = |bytes: &[u8], schema| Params::decode(&mut Reader::new(bytes), schema).map(|it| it.len());
        assert_eq!(short(&[], Schema::V0), Ok(0));
        assert_eq!(short(&[0; 8], Schema::V0), Ok(0));
        assert_eq!(short(&[8, 1, 1, 1, 1, 1, 1, 1], Schema::V0), cut("parameter types", 8, 7));
        assert_eq!(short(&[4, 0, 0, 0, 1, 1, 1, 1], Schema::V1), Ok(4));
        assert_eq!(short(&[255; 8], Schema::V1), cut("parameter types", u64::from(u32::MAX), 4));
    }

    fn cut(field: &'static str, wanted: u64, found: u64) -> Result<usize, DecodeError> {
        Err(DecodeError::Short { field, wanted, found })
    }

    #[test]
    fn a_declared_type_counts_only_whole_and_only_for_values_that_suit_it() {
        let time = ColumnClass::of(Some(b"dateTIME"));
        let boolean = ColumnClass::of(Some(b"Boolean"));
        assert_eq!((time, boolean), (ColumnClass::Time, ColumnClass::Boolean));
        for plain in [None, Some(&b"DATETIME X"[..]), Some(b"BOOL"), Some(b"")] {
            assert_eq!(ColumnClass::of(plain), ColumnClass::Plain);
        }
        assert_eq!(time.cell(Cell::Null), Cell::Iso8601(b""));
        assert_eq!(time.cell(Cell::Float(1.5)), Cell::Float(1.5));
        assert_eq!(boolean.cell(Cell::Null), Cell::Boolean(0));
        assert_eq!(boolean.cell(Cell::Text(b"yes")), Cell::Text(b"yes"));
        assert_eq!(ColumnClass::Plain.cell(Cell::Null), Cell::Null);
    }
}
