//! Records and their values, and the text encodings of a database.

use dqlite_formats::btree::{Checked, next_varint, value_bytes};

/// SQLite's limit for the header of a record.
const HEADER_BYTES_MAX: usize = 98_307;

/// A value of a column. Two values are equal if they have the same type and the same bits.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Integer(i64),
    /// Never NaN, which SQLite reads as NULL.
    Real(f64),
    /// UTF-8, except that SQLite stores any bytes. An unpaired surrogate of UTF-16 has its three-byte form.
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::Real(a), Self::Real(b)) => a.to_bits() == b.to_bits(),
            (Self::Text(a), Self::Text(b)) | (Self::Blob(a), Self::Blob(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for Value {}

/// The first `count` fields of a record, or all if it has fewer. Text stays in the database's encoding.
pub fn fields(record: &[u8], count: usize) -> Checked<Vec<Value>> {
    let mut kinds = record.iter().copied();
    let mut read = 0;
    let header = usize::try_from(next_varint(&mut kinds, &mut read)?).unwrap_or(usize::MAX);
    let wrong = || format!("expected a record of {} bytes, found a header for another length", record.len());
    if header > HEADER_BYTES_MAX {
        return Err(wrong());
    }
    let mut body = record.get(header..).ok_or_else(wrong)?;
    let mut fields = Vec::with_capacity(count.min(header));
    while read < header {
        let kind = next_varint(&mut kinds, &mut read)?;
        let bytes = body.split_off(..value_bytes(kind)).ok_or_else(wrong)?;
        if fields.len() < count {
            fields.push(value(kind, bytes));
        }
    }
    if read == header && body.is_empty() { Ok(fields) } else { Err(wrong()) }
}

fn value(kind: u64, bytes: &[u8]) -> Value {
    let integer = || {
        let sign = bytes.first().map_or(0, |first| i64::from(first.cast_signed()) >> 7);
        bytes.iter().fold(sign, |value, byte| value << 8 | i64::from(*byte))
    };
    match kind {
        0 | 10 | 11 => Value::Null,
        1..=6 => Value::Integer(integer()),
        7 => match f64::from_bits(integer().cast_unsigned()) {
            real if real.is_nan() => Value::Null,
            real => Value::Real(real),
        },
        8 => Value::Integer(0),
        9 => Value::Integer(1),
        _ if kind.is_multiple_of(2) => Value::Blob(bytes.to_vec()),
        _ => Value::Text(bytes.to_vec()),
    }
}

/// How a database stores text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// The encoding in the header on page 1.
    pub fn of(first: &[u8]) -> Self {
        let name = dqlite_formats::btree::header::encoding(first);
        [Self::Utf16Le, Self::Utf16Be].into_iter().find(|known| known.name() == name).unwrap_or_default()
    }

    /// As `PRAGMA encoding` names it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Utf8 => "UTF-8",
            Self::Utf16Le => "UTF-16le",
            Self::Utf16Be => "UTF-16be",
        }
    }

    /// Converts stored text to the form of [`Value::Text`].
    pub fn decode(self, stored: Vec<u8>) -> Vec<u8> {
        let unit = match self {
            Self::Utf8 => return stored,
            Self::Utf16Le => u16::from_le_bytes,
            Self::Utf16Be => u16::from_be_bytes,
        };
        let mut text = Vec::with_capacity(stored.len());
        for found in char::decode_utf16(stored.as_chunks().0.iter().copied().map(unit)) {
            match found {
                Ok(character) => text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(error) => {
                    let [high, low] = error.unpaired_surrogate().to_be_bytes();
                    text.extend([0xe0 | high >> 4, 0x80 | (high & 0xf) << 2 | low >> 6, 0x80 | low & 0x3f]);
                }
            }
        }
        text
    }
}

/// Converts schema text that may not be UTF-8. Each invalid byte becomes U+FFFD and two hexadecimal digits, so
/// different names stay different.
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\u{fffd}{byte:02x}")));
    }
    text
}

/// Reverses [`escape`], so that a literal gets its bytes back after SQLite has evaluated it.
pub fn unescape(value: Value) -> Value {
    let Value::Text(text) = &value else { return value };
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_slice();
    while let Some((byte, after)) =
        stray_byte(rest).or(rest.split_first().map(|(byte, after)| (*byte, after)))
    {
        bytes.push(byte);
        rest = after;
    }
    Value::Text(bytes)
}

/// The escaped byte that a text begins with, and the rest.
fn stray_byte(text: &[u8]) -> Option<(u8, &[u8])> {
    let (digits, rest) = text.strip_prefix("\u{fffd}".as_bytes())?.split_at_checked(2)?;
    let byte = u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    (!byte.is_ascii()).then_some((byte, rest))
}
