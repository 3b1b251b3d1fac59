//! Texts with a NUL in requests.
//!
//! A text ends at its first NUL, but clients send all its bytes. The rest would be dropped, or read as the next field:
//! `("mallory\0admin", "guest")` as `("mallory", "admin")`. It shows as bytes in a text's padding, or after the last field.
//!
//! No other padding is checked. go-dqlite leaves old bytes after the types of parameters, and that of a blob is unspecified.

use crate::protocol::{Failure, Reader, RequestError};

/// The bytes of a word, to which texts are padded.
pub(crate) const WORD_BYTES: usize = 8;

/// The failure for a request in which `place` has `found` instead of `expected`.
pub(crate) fn refusal(place: &str, expected: &str, found: &str) -> Failure {
    let advice =
        "a text probably contains a NUL, which this protocol cannot send; bind such a value as a blob";
    Failure::new(1, format!("{place}: expected {expected}, found {found}: {advice}"))
}

pub(crate) fn are_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Whether only zeros follow the text of `len` bytes in its last word. `field` begins with that text.
pub(crate) fn is_padded_with_zeros(field: &[u8], len: usize) -> bool {
    field.iter().skip(len).take(WORD_BYTES - len % WORD_BYTES).all(|byte| *byte == 0)
}

/// Reads a text, unless its padding shows that it has a NUL.
pub(crate) fn whole_text<'a>(reader: &mut Reader<'a>, field: &'static str) -> Result<&'a [u8], RequestError> {
    let bytes = reader.rest();
    let text = reader.text(field)?;
    if !is_padded_with_zeros(bytes, text.len()) {
        return Err(RequestError::Answer(refusal(field, "zeros after the text", "other bytes")));
    }
    Ok(text)
}

/// Like [`whole_text`], for the last field of a request.
pub(crate) fn last_text<'a>(reader: &mut Reader<'a>, field: &'static str) -> Result<&'a [u8], RequestError> {
    let text = whole_text(reader, field)?;
    if !are_zeros(reader.rest()) {
        return Err(RequestError::Answer(refusal(field, "the end of the request", "more bytes")));
    }
    Ok(text)
}
