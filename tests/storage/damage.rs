//! Damaged directories: a start never drops acknowledged entries without a word, and never takes a power failure
//! for damage.

mod directory;
mod founder;
mod sweep;
mod torn;
