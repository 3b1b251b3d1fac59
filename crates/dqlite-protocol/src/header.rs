//! The header that each request and each response begins with.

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
    /// The header in these bytes; every value is a header.
    #[must_use]
    pub fn decode(bytes: [u8; HEADER_BYTES]) -> Self {
        let [a, b, c, d, kind, schema, e, f] = bytes;
        let (words, extra) = (u32::from_le_bytes([a, b, c, d]), u16::from_le_bytes([e, f]));
        Self { words, kind, schema, extra }
    }

    /// The bytes of this header.
    #[must_use]
    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let ([a, b, c, d], [e, f]) = (self.words.to_le_bytes(), self.extra.to_le_bytes());
        [a, b, c, d, self.kind, self.schema, e, f]
    }

    /// Length of the body in bytes.
    #[must_use]
    pub fn body_bytes(self) -> u64 {
        u64::from(self.words) * 8
    }
}
