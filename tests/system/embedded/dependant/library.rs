//! A shared library that contains a node, and must export only its own function.

#[unsafe(no_mangle)]
pub extern "C" fn dependant_starts() -> bool {
    dqlite_embed::Node::builder("data").start().is_ok()
}
