//! Schema text that is not UTF-8. Each stray byte becomes U+FFFD and two hexadecimal digits, so different names stay
//! different, and a literal gets its bytes back after SQLite has evaluated it.

use crate::record::Value;

pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| format!("\u{fffd}{byte:02x}")));
    }
    text
}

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
