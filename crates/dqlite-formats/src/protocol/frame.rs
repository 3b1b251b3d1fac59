//! Message frames: an 8-byte header, then whole words.

use crate::protocol::Writer;

/// Bytes of a message header.
pub const HEADER_BYTES: usize = 8;

/// The header of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Length of the body in 8-byte words.
    pub words: u32,
    /// The type of the message: a request or a response code.
    pub kind: u8,
    /// Revision of the body's layout.
    pub schema: u8,
    /// Sent as 0, ignored on receipt.
    pub extra: u16,
}

impl Header {
    /// Decodes a header. Any bytes are valid.
    pub fn decode(bytes: [u8; HEADER_BYTES]) -> Self {
        let [a, b, c, d, kind, schema, e, f] = bytes;
        let words = u32::from_le_bytes([a, b, c, d]);
        let extra = u16::from_le_bytes([e, f]);
        Self { words, kind, schema, extra }
    }

    /// The bytes of this header.
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let [a, b, c, d] = self.words.to_le_bytes();
        let [e, f] = self.extra.to_le_bytes();
        [a, b, c, d, self.kind, self.schema, e, f]
    }

    /// Length of the body in bytes.
    pub fn body_bytes(self) -> u64 {
        u64::from(self.words) * 8
    }
}

/// The two layouts of parameter tuples and of the prepare request and its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schema {
    /// The parameter count has 8 bits, and prepare accepts only one statement.
    V0,
    /// The parameter count has 32 bits, and prepare returns the offset of the next statement.
    V1,
}

impl Schema {
    /// The schema with this number, if there is one.
    pub fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::V0),
            1 => Some(Self::V1),
            _ => None,
        }
    }

    /// The number of this schema in a header.
    pub fn code(self) -> u8 {
        match self {
            Self::V0 => 0,
            Self::V1 => 1,
        }
    }

    /// This schema, or the wide one if this one cannot count this many parameters.
    pub(crate) fn wide_enough(self, param_count: usize) -> Self {
        if param_count > usize::from(u8::MAX) { Self::V1 } else { self }
    }
}

/// A writer that has left space for the header which [`finish`] fills in.
pub fn begin() -> Writer {
    let mut out = Writer::with_capacity(64);
    out.u64(0);
    out
}

/// Completes a message begun with [`begin`]: pads the body to whole words and writes the header.
/// `None` when the body is longer than a header can say (32 GiB).
pub fn finish(out: Writer, kind: u8, schema: u8) -> Option<Vec<u8>> {
    finish_head(out, kind, schema, 0)
}

/// Like [`finish`], for a message whose last `rest` bytes the caller sends separately. They must be whole words.
pub fn finish_head(mut out: Writer, kind: u8, schema: u8, rest: u64) -> Option<Vec<u8>> {
    out.pad();
    let bytes = (out.len().saturating_sub(HEADER_BYTES) as u64).saturating_add(rest);
    let words = u32::try_from(bytes / 8).ok()?;
    out.set_u64(0, u64::from_le_bytes(Header { words, kind, schema, extra: 0 }.encode()));
    Some(out.into_bytes())
}

/// One complete message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub header: Header,
    /// Exactly the bytes that the header announces; empty if there was no memory for them.
    pub body: &'a [u8],
}
