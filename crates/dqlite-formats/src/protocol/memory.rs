//! Buffers that grow with a message, and whose allocation may fail.

/// Smaller buffers are allocated without a check: a node's allocator keeps a reserve for them.
pub const LARGE_BYTES: usize = 2 << 20;

/// Reserves `more` bytes. Returns `false`, and changes nothing, if there is no memory for them.
///
/// A small buffer is left to grow on demand. A large one grows by the exact amount, since doubling it may exhaust
/// memory.
#[must_use]
pub fn reserve(buffer: &mut Vec<u8>, more: usize) -> bool {
    let fits = buffer.capacity().saturating_sub(buffer.len()) >= more;
    fits || buffer.len().saturating_add(more) < LARGE_BYTES || buffer.try_reserve_exact(more).is_ok()
}

/// Joins these bytes, or returns `None` when there is no memory for them.
pub fn concat(parts: &[&[u8]]) -> Option<Vec<u8>> {
    let mut all = Vec::new();
    // Reserve a byte for the NUL that SQLite needs after a text. Appending it would otherwise double the
    // allocation.
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    all.try_reserve_exact(bytes.saturating_add(1)).ok()?;
    parts.iter().for_each(|part| all.extend_from_slice(part));
    Some(all)
}
