//! The frames of local reads and of turns. A frame has a 32-bit word count and a 32-bit byte count, followed by the
//! 64-bit words and then the bytes. All numbers are little-endian.

use std::io::{self, ErrorKind};

pub const HEADER_BYTES: usize = 8;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub words: Vec<u64>,
    pub bytes: Vec<u8>,
}

/// The numbers of words and of bytes in a frame, or their limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    pub words: usize,
    pub bytes: usize,
}

impl Counts {
    /// Reads a frame's header. Fails if a count exceeds its limit.
    pub fn decode(header: [u8; HEADER_BYTES], max: Self) -> io::Result<Self> {
        let [a, b, c, d, bytes @ ..] = header;
        let [words, bytes] = [[a, b, c, d], bytes].map(|count| u32::from_le_bytes(count) as usize);
        if words > max.words || bytes > max.bytes {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(Self { words, bytes })
    }

    /// The length of the frame after its header.
    pub fn body_bytes(self) -> usize {
        8 * self.words + self.bytes
    }
}

impl Frame {
    /// Reads what follows a header with these counts.
    pub fn read_body(counts: Counts, mut source: impl io::Read) -> io::Result<Self> {
        let mut words = vec![[0; 8]; counts.words];
        let mut bytes = vec![0; counts.bytes];
        source.read_exact(words.as_flattened_mut())?;
        source.read_exact(&mut bytes)?;
        Ok(Self { words: words.into_iter().map(u64::from_le_bytes).collect(), bytes })
    }

    pub fn append_to(&self, out: &mut Vec<u8>) {
        append(&self.words, &self.bytes, out);
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes);
        bytes
    }
}

/// Encodes a frame whose parts are borrowed.
pub fn append(words: &[u64], bytes: &[u8], out: &mut Vec<u8>) {
    let counts = (bytes.len() as u64) << 32 | words.len() as u64;
    out.reserve(HEADER_BYTES + 8 * words.len() + bytes.len());
    out.extend([counts].iter().chain(words).flat_map(|word| word.to_le_bytes()));
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::{Counts, Frame};

    #[test]
    fn a_frame_has_fixed_bytes_and_is_read_back_within_its_limits() {
        let frame = Frame { words: vec![0x0102], bytes: vec![7, 8] };
        let bytes = frame.to_bytes();
        assert_eq!(bytes, [1, 0, 0, 0, 2, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 7, 8]);
        let (header, body) = bytes.split_first_chunk().unwrap();
        let counts = Counts::decode(*header, Counts { words: 1, bytes: 2 }).unwrap();
        assert_eq!((counts.body_bytes(), Frame::read_body(counts, body).unwrap()), (body.len(), frame));
        Counts::decode(*header, Counts { words: 0, bytes: 2 }).unwrap_err();
        Counts::decode(*header, Counts { words: 1, bytes: 1 }).unwrap_err();
    }
}
