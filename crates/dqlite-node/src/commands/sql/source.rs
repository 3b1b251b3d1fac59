//! The text of a script or a CSV file: as UTF-8 and without its byte-order mark, however it was saved.
//!
//! UTF-8 passes unchecked, since only the reader can tell where a bad byte matters. Nothing is ever replaced.

use std::fs::File;
use std::io::{Cursor, ErrorKind, Read};
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, anyhow, bail, ensure};
use dqlite_formats::text::{Unicode, detect};
use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

/// A script's batch ends with each chunk.
const CHUNK_BYTES: usize = 1 << 20;

/// Why a NUL is refused.
pub const HAS_NUL: &str =
    "expected text, found a NUL byte: is this a database, a workbook, a compressed file or UTF-32?";

/// The encoding of a file without a byte-order mark.
#[derive(Clone, Copy, Debug)]
pub enum Encoding {
    /// SQLite stores any bytes as text.
    Bytes,
    Named(&'static encoding_rs::Encoding),
}

impl FromStr for Encoding {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        if name == "bytes" {
            return Ok(Self::Bytes);
        }
        let named = encoding_rs::Encoding::for_label_no_replacement(name.as_bytes());
        named.map(Self::Named).ok_or("expected a name such as windows-1252 or shift_jis, or bytes")
    }
}

pub struct Source {
    input: Box<dyn Read>,
    decoder: Option<Decoder>,
    takes_any_bytes: bool,
    /// A byte-order mark has decided the encoding, whatever the user names.
    has_mark: bool,
    chunk: Vec<u8>,
    text: Vec<u8>,
    /// The number of bytes of `text` that have been consumed.
    at: usize,
    after_text: Rest,
}

#[derive(Clone, Copy)]
enum Rest {
    Unread,
    Nothing,
    Malformed(&'static str),
}

impl Source {
    pub fn open(path: &Path, encoding: Option<Encoding>) -> anyhow::Result<Self> {
        let opened = File::open(path).map_err(anyhow::Error::from);
        opened
            .and_then(|file| Self::new(Box::new(file), encoding))
            .with_context(|| path.display().to_string())
    }

    pub fn new(mut input: Box<dyn Read>, encoding: Option<Encoding>) -> anyhow::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(3).read_to_end(&mut start)?;
        let (detected, mark) = detect(&start);
        let named = match (encoding.filter(|_| mark == 0), detected) {
            (Some(Encoding::Named(named)), _) => named,
            (Some(Encoding::Bytes), _) | (None, Unicode::Utf8) => UTF_8,
            (None, Unicode::Utf16Le) => UTF_16LE,
            (None, Unicode::Utf16Be) => UTF_16BE,
        };
        Ok(Self {
            input: Box::new(Cursor::new(start.split_off(mark)).chain(input)),
            decoder: (named != UTF_8).then(|| named.new_decoder_without_bom_handling()),
            takes_any_bytes: matches!(encoding, Some(Encoding::Bytes)),
            has_mark: mark > 0,
            chunk: vec![0; CHUNK_BYTES],
            text: Vec::new(),
            at: 0,
            after_text: Rest::Unread,
        })
    }

    /// Returns the next bytes without consuming them. The slice is empty at the end of the input.
    #[inline]
    pub fn peek(&mut self) -> anyhow::Result<&[u8]> {
        if self.is_drained() {
            self.refill()?;
        }
        Ok(self.text.get(self.at..).unwrap_or_default())
    }

    #[cold]
    fn refill(&mut self) -> anyhow::Result<()> {
        while self.is_drained() {
            match self.after_text {
                Rest::Unread => self.read()?,
                Rest::Nothing => break,
                Rest::Malformed(name) => {
                    bail!("expected text in {name}: the file is cut off, or has another encoding")
                }
            }
        }
        Ok(())
    }

    /// Whether all text that was read is consumed, so that [`Self::peek`] may wait for more.
    pub fn is_drained(&self) -> bool {
        self.at == self.text.len()
    }

    pub fn consume(&mut self, count: usize) {
        self.at += count;
    }

    /// Checks a part of the text. The error comes with the number of line feeds before the bad byte.
    pub fn check(&self, text: &[u8]) -> Result<(), (u64, anyhow::Error)> {
        match str::from_utf8(text) {
            Err(error) if !self.takes_any_bytes => {
                let (before, rest) = text.split_at(error.valid_up_to());
                let advice = if self.has_mark {
                    "correct it, since the file begins with the byte-order mark of UTF-8"
                } else {
                    "if the whole file has another encoding, name it, as in --encoding windows-1252"
                };
                let error =
                    anyhow!("expected UTF-8, found byte {:02X}: {advice}", rest.first().unwrap_or(&0));
                Err((before.iter().filter(|byte| **byte == b'\n').count() as u64, error))
            }
            _ => Ok(()),
        }
    }

    fn read(&mut self) -> anyhow::Result<()> {
        let count = match self.input.read(&mut self.chunk) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            read => read?,
        };
        let bytes = self.chunk.split_at(count).0;
        self.after_text = if count == 0 { Rest::Nothing } else { Rest::Unread };
        self.text.clear();
        if let Some(decoder) = &mut self.decoder {
            self.text.resize(decoder.max_utf8_buffer_length_without_replacement(count).unwrap_or(0), 0);
            let (result, _, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, count == 0);
            if result != DecoderResult::InputEmpty {
                self.after_text = Rest::Malformed(decoder.encoding().name());
            }
            self.text.truncate(written);
        } else {
            self.text.extend_from_slice(bytes);
        }
        self.at = 0;
        Ok(())
    }
}

/// Appends `bytes` to `text`. Fails if the result would exceed `max` or the available memory. `what` names the text in
/// errors.
#[inline]
pub fn append(text: &mut Vec<u8>, bytes: &[u8], what: &str, max: usize) -> anyhow::Result<()> {
    let length = text.len() + bytes.len();
    if length > text.capacity().min(max) {
        grow(text, length, what, max)?;
    }
    text.extend_from_slice(bytes);
    Ok(())
}

fn grow(text: &mut Vec<u8>, length: usize, what: &str, max: usize) -> anyhow::Result<()> {
    ensure!(length <= max, "expected {what} of at most {max} bytes: is a quote or its end missing?");
    // Grow by 50%, because doubling could fail with half of the memory still unused.
    let reserved = text.try_reserve_exact((length + length / 2).clamp(64, max) - text.len());
    ensure!(reserved.is_ok(), "{what} of more than {length} bytes does not fit into the memory");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::{Source, append};

    fn read(bytes: Vec<u8>, encoding: Option<&str>) -> (String, Option<String>) {
        let encoding = encoding.map(|name| name.parse().unwrap());
        let mut source = Source::new(Box::new(Cursor::new(bytes)), encoding).unwrap();
        let mut text = Vec::new();
        let error = loop {
            match source.peek() {
                Ok([]) => break None,
                Ok(bytes) => text.push(bytes[0]),
                Err(error) => break Some(error.to_string()),
            }
            source.consume(1);
        };
        (String::from_utf8(text).unwrap(), error)
    }

    #[test]
    fn every_form_of_unicode_gives_the_same_text() {
        // Longer than a chunk, so that characters are cut.
        let text = "a é 😀\n".repeat(super::CHUNK_BYTES / 9);
        for marked in [text.clone(), format!("\u{feff}{text}")] {
            let units = || marked.encode_utf16();
            let little = units().flat_map(u16::to_le_bytes);
            let big = units().flat_map(u16::to_be_bytes);
            for bytes in [marked.clone().into_bytes(), little.collect(), big.collect()] {
                assert!(read(bytes, None) == (text.clone(), None));
            }
        }
        assert_eq!(read(b"caf\xe9".to_vec(), Some("latin1")).0, "café");
        assert_eq!(read("\u{feff}é".into(), Some("latin1")).0, "é", "the mark knows better");
    }

    #[test]
    fn malformed_utf16_is_refused_where_it_stands() {
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfea\0\0\xd8b\0"] {
            let (text, error) = read(bytes.to_vec(), None);
            assert!(text == "a" && error.unwrap().contains("UTF-16LE"));
        }
    }

    #[test]
    fn a_text_grows_up_to_its_limit() {
        let mut text = Vec::new();
        append(&mut text, &[0; 100], "a row", 100).unwrap();
        let error = append(&mut text, &[0], "a row", 100).unwrap_err();
        assert!(error.to_string().starts_with("expected a row of at most 100 bytes"));
    }
}
