//! Buffers that grow with a message, and whose allocation may fail.

/// Smaller buffers are allocated without a check: a node's allocator keeps a reserve for them.
pub const LARGE_BYTES: usize = 2 << 20;

/// Reserves `more` bytes. `false`: there is no memory for them, and nothing changed.
///
/// A small buffer grows by itself. A large one grows exactly: twice its size may be more than there is.
#[must_use]
pub fn reserve(buffer: &mut Vec<u8>, more: usize) -> bool {
    let fits = buffer.capacity().saturating_sub(buffer.len()) >= more;
    fits || buffer.len().saturating_add(more) < LARGE_BYTES || buffer.try_reserve_exact(more).is_ok()
}

/// Joins these bytes, or returns `None` when there is no memory for them.
pub fn concat(parts: &[&[u8]]) -> Option<Vec<u8>> {
    let mut all = Vec::new();
    // SQLite needs a NUL after a text: without space for it, that one byte would double the whole.
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    all.try_reserve_exact(bytes.saturating_add(1)).ok()?;
    parts.iter().for_each(|part| all.extend_from_slice(part));
    Some(all)
}
