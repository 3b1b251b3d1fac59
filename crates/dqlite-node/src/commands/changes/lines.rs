//! Output in whole lines. A pipe takes a short write whole or not at all, so a feed that is killed leaves no half line for
//! the next run's first line to join.

use std::io::{Result, Write};

/// The longest write that a pipe never splits, on Linux.
const ATOMIC_BYTES: usize = 4096;

/// A longer line is passed on in parts.
const BUFFER_BYTES: usize = 64 << 10;

/// A buffered writer. Each line must end with a write that ends with its line feed.
pub struct Lines<W> {
    out: W,
    buffer: Vec<u8>,
    /// The bytes of the buffer that are whole lines.
    whole: usize,
}

impl<W: Write> Lines<W> {
    pub fn new(out: W) -> Self {
        Self { out, buffer: Vec::new(), whole: 0 }
    }
}

impl<W: Write> Write for Lines<W> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        if self.buffer.len() + bytes.len() > ATOMIC_BYTES && self.whole > 0 {
            self.out.write_all(self.buffer.drain(..std::mem::take(&mut self.whole)).as_slice())?;
        }
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.flush()?;
            return self.out.write(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        if bytes.last() == Some(&b'\n') {
            self.whole = self.buffer.len();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> Result<()> {
        self.whole = 0;
        self.out.write_all(self.buffer.drain(..).as_slice())?;
        self.out.flush()
    }
}
