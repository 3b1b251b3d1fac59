//! The bytes of requests and answers. All numbers are little-endian, all fields whole words but pairs of `u32`.

use dqlite_protocol::{Header, role, value};
pub use dqlite_protocol::{request, response as answer};

/// The bytes of a word, and of a message's header.
pub const WORD: usize = 8;

/// What a member does for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Voter,
    StandBy,
    Spare,
}

impl Role {
    pub(crate) fn from_code(code: u64) -> Option<Self> {
        match code {
            role::VOTER => Some(Self::Voter),
            role::STAND_BY => Some(Self::StandBy),
            role::SPARE => Some(Self::Spare),
            _ => None,
        }
    }

    pub(crate) fn code(self) -> u64 {
        match self {
            Self::Voter => role::VOTER,
            Self::StandBy => role::STAND_BY,
            Self::Spare => role::SPARE,
        }
    }

    /// The name for people.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::StandBy => "stand-by",
            Self::Spare => "spare",
        }
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub id: u64,
    pub address: String,
    pub role: Role,
}

/// A value of SQLite. Dates and booleans are what SQLite stores for them.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    Integer(i64),
    Float(f64),
    /// Usually UTF-8, but SQLite does not enforce it.
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

/// Builds a request.
pub struct Encoder {
    bytes: Vec<u8>,
    kind: u8,
    schema: u8,
    is_out_of_memory: bool,
}

impl Encoder {
    pub fn new(kind: u8) -> Self {
        Self::with_schema(kind, 0)
    }

    pub fn with_schema(kind: u8, schema: u8) -> Self {
        Self { bytes: vec![0; WORD], kind, schema, is_out_of_memory: false }
    }

    pub fn u32(mut self, value: u32) -> Self {
        self.bytes.extend(value.to_le_bytes());
        self
    }

    pub fn u64(mut self, value: u64) -> Self {
        self.bytes.extend(value.to_le_bytes());
        self
    }

    /// Appends a text, which ends at its first NUL for the server.
    pub fn text(mut self, text: impl AsRef<[u8]>) -> Self {
        let text = text.as_ref();
        if self.bytes.try_reserve(text.len() + WORD).is_err() {
            return Self { is_out_of_memory: true, ..self };
        }
        self.bytes.extend_from_slice(text);
        self.bytes.push(0);
        self.bytes.resize(self.bytes.len().next_multiple_of(WORD), 0);
        self
    }

    /// Appends bytes as they are.
    pub fn bytes(mut self, bytes: &[u8]) -> Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    /// Fills the last word with zeros.
    pub fn pad(mut self) -> Self {
        self.bytes.resize(self.bytes.len().next_multiple_of(WORD), 0);
        self
    }

    /// The message; `None` if it is longer than a header can say, or than the memory.
    pub fn finish(mut self) -> Option<Vec<u8>> {
        if self.is_out_of_memory {
            return None;
        }
        let words = u32::try_from(self.bytes.len().saturating_sub(WORD) / WORD).ok()?;
        self.bytes.splice(..WORD, Header { words, kind: self.kind, schema: self.schema, extra: 0 }.encode());
        Some(self.bytes)
    }
}

/// Reads an answer. Each method fails with what was expected where the bytes end too early.
pub struct Decoder<'a> {
    rest: &'a [u8],
}

pub type Decoded<T> = Result<T, String>;

impl<'a> Decoder<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub fn take(&mut self, what: &str, count: usize) -> Decoded<&'a [u8]> {
        let (taken, rest) = self
            .rest
            .split_at_checked(count)
            .ok_or_else(|| format!("{what}: {count} bytes expected, found {}", self.rest.len()))?;
        self.rest = rest;
        Ok(taken)
    }

    pub fn u32(&mut self, what: &str) -> Decoded<u32> {
        let bytes = self.take(what, 4)?;
        Ok(u32::from_le_bytes(bytes.try_into().unwrap_or_default()))
    }

    pub fn u64(&mut self, what: &str) -> Decoded<u64> {
        let bytes = self.take(what, WORD)?;
        Ok(u64::from_le_bytes(bytes.try_into().unwrap_or_default()))
    }

    pub fn text(&mut self, what: &str) -> Decoded<&'a [u8]> {
        let end =
            self.rest.iter().position(|byte| *byte == 0).ok_or_else(|| format!("{what}: a NUL expected"))?;
        let padded = self.take(what, (end + 1).next_multiple_of(WORD))?;
        Ok(padded.get(..end).unwrap_or_default())
    }

    pub fn string(&mut self, what: &str) -> Decoded<String> {
        self.text(what).map(|text| String::from_utf8_lossy(text).into_owned())
    }

    /// A count of things that take at least `item_bytes` each: never more than the bytes left can hold.
    pub fn count(&mut self, what: &str, item_bytes: usize) -> Decoded<usize> {
        let found = self.u64(what)?;
        let max = self.rest.len() / item_bytes.max(1);
        match usize::try_from(found) {
            Ok(count) if count <= max => Ok(count),
            _ => Err(format!("{what}: at most {max} expected, found {found}")),
        }
    }

    /// The value of a row whose type is `kind`.
    pub fn value(&mut self, kind: u8) -> Decoded<Value> {
        const WHAT: &str = "value";
        Ok(match kind {
            value::INTEGER | value::UNIXTIME | value::BOOLEAN => {
                Value::Integer(self.u64(WHAT)?.cast_signed())
            }
            value::FLOAT => Value::Float(f64::from_bits(self.u64(WHAT)?)),
            value::TEXT | value::ISO8601 => Value::Text(self.text(WHAT)?.to_vec()),
            value::BLOB => {
                let length = self.count(WHAT, 1)?;
                let padded = self.take(WHAT, length.next_multiple_of(WORD))?;
                Value::Blob(padded.get(..length).unwrap_or_default().to_vec())
            }
            value::NULL => {
                self.u64(WHAT)?;
                Value::Null
            }
            other => return Err(format!("type of a value: 1 to 5 or 9 to 11 expected, found {other}")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_bytes_of_the_protocols_page() {
        let bytes = Encoder::new(request::OPEN).text("test").u64(0).text("volatile").finish().unwrap();
        let expected = b"\x04\0\0\0\x03\0\0\0test\0\0\0\0\0\0\0\0\0\0\0\0volatile\0\0\0\0\0\0\0\0";
        assert_eq!(bytes, expected);
    }

    #[test]
    fn a_count_never_exceeds_what_the_bytes_can_hold() {
        let mut bytes = u64::MAX.to_le_bytes().to_vec();
        bytes.extend([0; 32]);
        assert!(Decoder::new(&bytes).count("servers", 16).unwrap_err().contains("at most 2 expected"));
        bytes.splice(..8, 2u64.to_le_bytes());
        assert_eq!(Decoder::new(&bytes).count("servers", 16), Ok(2));
    }

    #[test]
    fn cut_values_are_errors() {
        let blob = [&3u64.to_le_bytes()[..], b"abc\0\0\0\0\0"].concat();
        assert_eq!(Decoder::new(&blob).value(4), Ok(Value::Blob(b"abc".to_vec())));
        for length in 0..blob.len() {
            Decoder::new(&blob[..length]).value(4).unwrap_err();
        }
        for kind in 0..=15 {
            Decoder::new(b"abcdefg").value(kind).unwrap_err();
        }
    }
}
