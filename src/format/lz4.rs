//! One LZ4 frame with the parameters that every reader of the C library accepts: linked blocks of 64 KiB,
//! content size, content checksum (FLG `4C`, BD `40`). Any frame with a content size is read.
//!
//! Both directions are streamed. They need memory for a few blocks, whatever size a header claims.
//!
//! The crate's encoder cannot skip a block. So it makes only the compressed blocks, and the frame is written here.

use std::hash::Hasher;
use std::io::{self, Cursor, Read, Write};

use lz4_flex::frame::{BlockMode, BlockSize, Error as FrameError, FrameDecoder, FrameEncoder, FrameInfo};
use twox_hash::XxHash32;

use crate::base::Part;

/// The first bytes of a frame. A snapshot without them is not compressed.
pub const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// Magic, two bytes of flags, content size.
const HEAD_BYTES: u64 = 14;
const CONTENT_SIZE_FLAG: u8 = 8;
const FLAGS: [u8; 2] = [0x4c, 0x40];
const BLOCK_BYTES: usize = 64 << 10;

/// Marks the length of a block that is not compressed.
const STORED: u32 = 1 << 31;

/// Which blocks of a frame are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// For the smallest frame.
    All,
    /// Only samples of a long run that hardly shrinks. The frame can be a seventh larger.
    Promising,
}

/// Writes the `content_size` bytes of `reader` as one frame.
///
/// # Errors
/// Errors of reader and writer, and when the reader does not give exactly `content_size` bytes.
pub fn compress(
    mut reader: impl Read,
    content_size: u64,
    blocks: Blocks,
    mut writer: impl Write,
) -> io::Result<()> {
    let descriptor = [&FLAGS[..], &content_size.to_le_bytes()].concat();
    let [_, head_checksum, ..] = XxHash32::oneshot(0, &descriptor).to_le_bytes();
    writer.write_all(&[&MAGIC[..], &descriptor, &[head_checksum]].concat())?;

    let mut block = vec![0; BLOCK_BYTES];
    let mut encoder = None;
    let mut sampler = Sampler::default();
    let mut checksum = XxHash32::with_seed(0);
    while let block @ [_, ..] = fill(&mut reader, &mut block)? {
        checksum.write(block);
        if blocks == Blocks::Promising && sampler.skips_next() {
            // Its offsets into earlier blocks would be wrong from here on.
            encoder = None;
            writer
                .write_all(&(u32::try_from(block.len()).map_err(io::Error::other)? | STORED).to_le_bytes())?;
            writer.write_all(block)?;
        } else {
            let has_history = encoder.is_some();
            let written = write_block(&mut encoder, block, &mut writer)?;
            sampler.handle_compressed(block.len(), written, has_history);
        }
    }
    if checksum.total_len() != content_size {
        let text = format!("expected {content_size} bytes to compress, found {}", checksum.total_len());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    writer.write_all([0, checksum.finish_32()].map(u32::to_le_bytes).as_flattened())?;
    writer.flush()
}

/// Writes a compressed block, which may refer to the earlier ones of this encoder. Returns the bytes that it takes.
fn write_block(
    encoder: &mut Option<FrameEncoder<Vec<u8>>>,
    block: &[u8],
    writer: &mut impl Write,
) -> io::Result<usize> {
    /// The header of a frame without a content size.
    const OWN_HEADER_BYTES: usize = 7;
    let start = if encoder.is_none() { OWN_HEADER_BYTES } else { 0 };
    let info = FrameInfo::new().block_mode(BlockMode::Linked).block_size(BlockSize::Max64KB);
    let encoder = encoder.get_or_insert_with(|| FrameEncoder::with_frame_info(info, Vec::new()));
    encoder.get_mut().clear();
    encoder.write_all(block)?;
    encoder.flush()?;
    let bytes = encoder.get_ref().try_part(start..)?;
    writer.write_all(bytes).map(|()| bytes.len())
}

/// Chooses the blocks to compress. Hashes, random IDs and packed files hardly shrink, and LZ4 is slowest on some of
/// them. So in a long run of such blocks, only samples are compressed.
#[derive(Default)]
struct Sampler {
    /// The blocks since the last one that shrank by an eighth.
    poor: usize,
    to_skip: usize,
}

impl Sampler {
    const SKIPPED_MAX: usize = 64;

    fn skips_next(&mut self) -> bool {
        self.poor = self.poor.saturating_add(1);
        let skips = self.to_skip > 0;
        self.to_skip -= usize::from(skips);
        skips
    }

    /// A block of `len` bytes took `written`. Without a history it could not shrink by repeating the one before, so
    /// the next is compressed too.
    fn handle_compressed(&mut self, len: usize, written: usize, has_history: bool) {
        if written <= len - len / 8 {
            self.poor = 0;
        } else if has_history {
            // If the run ends here, the skipped blocks add at most an eighth of its size.
            self.to_skip = (self.poor / 8).min(Self::SKIPPED_MAX);
        }
    }
}

/// Reads until the buffer is full or the reader has ended, and returns those bytes.
fn fill<'a>(reader: &mut impl Read, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let mut len = 0;
    while len < buffer.len()
        && let read @ 1.. = reader.read(buffer.try_part_mut(len..)?)?
    {
        len += read;
    }
    buffer.try_part(..len)
}

/// Decompresses the frame in `reader`; bytes after the frame are not read.
///
/// # Errors
/// Errors of reader and writer, and when the frame is damaged or cut: the C library's message first.
pub fn decompress(reader: impl Read, mut writer: impl Write) -> io::Result<()> {
    io::copy(&mut Lz4Reader::open(reader)?, &mut writer).map(drop)
}

/// Reader of a frame's content. It reports end of file only if the size and the checksum are correct.
pub struct Lz4Reader<R: Read> {
    decoder: FrameDecoder<Tail<io::Chain<Cursor<Vec<u8>>, R>>>,
    content_size: u64,
    given: u64,
    ended: bool,
}

impl<R: Read> Lz4Reader<R> {
    /// Reads the header of the frame.
    ///
    /// # Errors
    /// When this is no frame, or one without content size, which C does not read either.
    pub fn open(mut reader: R) -> io::Result<Self> {
        let mut head = Vec::new();
        reader.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        if !head.starts_with(&MAGIC) {
            let text = "LZ4F_getFrameInfo ERROR_frameType_unknown: expected 04224d18 as first bytes";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let Some((head_size, flags)) = head.get(6..14).zip(head.get(4)) else {
            let text = format!("LZ4F_getFrameInfo ERROR_frameHeader_incomplete: {} bytes found", head.len());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        };
        if flags & CONTENT_SIZE_FLAG == 0 {
            let text = "LZ4 frame: expected a content size, found none";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let mut size = [0; 8];
        size.copy_from_slice(head_size);
        let whole = Cursor::new(head).chain(reader);
        Ok(Self {
            decoder: FrameDecoder::new(Tail { inner: whole, last: [0; 8], at_end: false }),
            content_size: u64::from_le_bytes(size),
            given: 0,
            ended: false,
        })
    }

    /// The content size in the header.
    pub fn content_size(&self) -> u64 {
        self.content_size
    }

    fn cut(&self) -> io::Error {
        let text = format!(
            "short read: 0 bytes instead of {}: the LZ4 frame ends after {} bytes of its content",
            self.content_size, self.given
        );
        io::Error::new(io::ErrorKind::UnexpectedEof, text)
    }

    fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return self.cut();
        }
        let Some(frame) = error.get_ref().and_then(|inner| inner.downcast_ref::<FrameError>()) else {
            return error;
        };
        let name = match frame {
            FrameError::WrongMagicNumber | FrameError::SkippableFrame(_) => {
                "LZ4F_getFrameInfo ERROR_frameType_unknown"
            }
            FrameError::HeaderChecksumError => "LZ4F_getFrameInfo ERROR_headerChecksum_invalid",
            FrameError::UnsupportedBlocksize(_) => "LZ4F_getFrameInfo ERROR_maxBlockSize_invalid",
            FrameError::UnsupportedVersion(_) => "LZ4F_getFrameInfo ERROR_headerVersion_wrong",
            FrameError::ReservedBitsSet => "LZ4F_getFrameInfo ERROR_reservedFlag_set",
            FrameError::BlockTooBig | FrameError::InvalidBlockInfo => {
                "LZ4F_decompress ERROR_maxBlockSize_invalid"
            }
            FrameError::BlockChecksumError => "LZ4F_decompress ERROR_blockChecksum_invalid",
            FrameError::ContentChecksumError => "LZ4F_decompress ERROR_contentChecksum_invalid",
            FrameError::ContentLengthError { .. } => "LZ4F_decompress ERROR_frameSize_wrong",
            _ => "LZ4F_decompress ERROR_decompressionFailed",
        };
        let text = format!("{name}: after {} of {} bytes of content", self.given, self.content_size);
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

impl<R: Read> Read for Lz4Reader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.ended || buf.is_empty() {
            return Ok(0);
        }
        let len = self.decoder.read(buf).map_err(|error| self.explain(error))?;
        self.given = self.given.saturating_add(len as u64);
        if len == 0 {
            // The decoder also stops at an end of file between blocks and at an empty block, so check that the frame is
            // complete.
            let tail = self.decoder.get_ref();
            if tail.at_end || !tail.last.starts_with(&[0; 4]) || self.given != self.content_size {
                return Err(self.cut());
            }
            self.ended = true;
        }
        Ok(len)
    }
}

/// Remembers the last bytes read (end mark and checksum, after a whole frame), and whether the file ended.
struct Tail<R> {
    inner: R,
    last: [u8; 8],
    at_end: bool,
}

impl<R: Read> Read for Tail<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let len = self.inner.read(buf)?;
        self.at_end |= len == 0 && !buf.is_empty();
        for &byte in buf.try_part(len.saturating_sub(8)..len)? {
            self.last.rotate_left(1);
            if let Some(newest) = self.last.last_mut() {
                *newest = byte;
            }
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

    use super::{BLOCK_BYTES, Blocks, MAGIC, Sampler, compress, decompress};
    use crate::base::Prng;

    /// Blocks that compress, blocks that do not, and more than one window of history.
    fn content(len: usize) -> Vec<u8> {
        let mut prng = Prng::for_test(7);
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let word = prng.next_u64();
            let repeat = if word.is_multiple_of(3) { 4000 } else { 3 };
            (0..repeat).for_each(|_| bytes.extend_from_slice(&word.to_le_bytes()));
        }
        bytes.truncate(len);
        bytes
    }

    fn frame(content: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        compress(content, content.len() as u64, Blocks::Promising, &mut out).unwrap();
        out
    }

    fn unframe(frame: &[u8]) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        decompress(frame, &mut out).map_err(|error| error.to_string())?;
        Ok(out)
    }

    #[test]
    fn the_header_is_that_of_c_and_the_content_comes_back() {
        for len in [0, 1, 13, 65_536, 65_537, 500_000] {
            let content = content(len);
            let frame = frame(&content);
            assert_eq!(frame[..4], MAGIC);
            assert_eq!(frame[4..6], [0x4c, 0x40]);
            assert_eq!(frame[6..14], (len as u64).to_le_bytes());
            assert_eq!(unframe(&frame).unwrap(), content);
        }
    }

    fn random(len: usize, prng: &mut Prng) -> Vec<u8> {
        (0..len / 8).flat_map(|_| prng.next_u64().to_le_bytes()).collect()
    }

    #[test]
    fn without_a_long_random_run_the_frame_is_that_of_the_crates_encoder() {
        let mut prng = Prng::for_test(3);
        for content in
            [vec![], content(500_000), random(200_000, &mut prng), random(40_000, &mut prng).repeat(20)]
        {
            let info = FrameInfo::new()
                .block_mode(BlockMode::Linked)
                .block_size(BlockSize::Max64KB)
                .content_checksum(true)
                .content_size(Some(content.len() as u64));
            let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
            content.chunks(BLOCK_BYTES).for_each(|block| encoder.write_all(block).unwrap());
            assert!(frame(&content) == encoder.finish().unwrap(), "{}", content.len());
        }
    }

    #[test]
    fn content_after_a_random_run_is_compressed_again_however_it_is_read() {
        let mut prng = Prng::for_test(5);
        let run = random(40 * BLOCK_BYTES, &mut prng);
        let content = [run.clone(), b"repeats".repeat(400_000)].concat();
        let frame = frame(&content);
        assert!(unframe(&frame).unwrap() == content);
        assert!(frame.len() < run.len() / 8 * 9 + BLOCK_BYTES, "{}", frame.len());
        let mut from_pieces = Vec::new();
        compress(
            content[..99].chain(&content[99..]),
            content.len() as u64,
            Blocks::Promising,
            &mut from_pieces,
        )
        .unwrap();
        assert!(from_pieces == frame);
    }

    #[test]
    fn few_blocks_of_a_poor_run_are_compressed_and_few_good_ones_are_skipped() {
        for poor in [0, 7, 8, 100, 5000] {
            let mut sampler = Sampler::default();
            let mut has_history = false;
            // No block shrinks without the one before.
            let mut is_compressed = |written: usize| {
                let skips = sampler.skips_next();
                if !skips {
                    sampler.handle_compressed(800, if has_history { written } else { 800 }, has_history);
                }
                has_history = !skips;
                !skips
            };
            let mut compressed =
                |count: usize, written| (0..count).filter(|_| is_compressed(written)).count();
            assert!(compressed(poor, 701) <= 64 + poor / 32, "{poor}");
            assert!(compressed(100, 700) >= 100 - (poor / 8).min(64), "{poor}");
            assert_eq!(compressed(100, 700), 100, "{poor}");
        }
    }

    #[test]
    fn a_cut_frame_never_ends_well() {
        let frame = frame(&content(140_000));
        for len in (0..frame.len()).step_by(97).chain(frame.len() - 9..frame.len()) {
            let error = unframe(&frame[..len]).expect_err("a cut frame was read");
            let wanted =
                if len < 14 { "LZ4F_getFrameInfo ERROR_" } else { "short read: 0 bytes instead of 140000" };
            assert!(error.starts_with(wanted), "{len}: {error}");
        }
    }

    #[test]
    fn no_flipped_bit_gets_other_content_through() {
        let content = content(70_000);
        let frame = frame(&content);
        let mut prng = Prng::for_test(21);
        for round in 0..3_000 {
            let mut damaged = frame.clone();
            let at = match round {
                0..400 => round % 20,
                400..800 => frame.len() - 1 - round % 20,
                _ => usize::try_from(prng.below(frame.len() as u64)).unwrap(),
            };
            damaged[at] ^= 1 << prng.below(8);
            match unframe(&damaged) {
                Ok(found) => assert!(found == content, "bit of byte {at}: other content"),
                Err(text) => assert!(!text.is_empty()),
            }
        }
    }

    #[test]
    fn a_reader_of_another_length_is_refused() {
        let error = compress(&[0; 10][..], 11, Blocks::All, Vec::new()).unwrap_err().to_string();
        assert_eq!(error, "expected 11 bytes to compress, found 10");
    }
}
