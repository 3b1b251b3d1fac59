//! The names of the abstract sockets that a node binds for itself.

/// The `NAME` of `@NAME` for a stem of at most 50 bytes. AppArmor lets a snap bind only names with its own prefix, which can
/// take the other 57.
pub(super) fn abstract_name(stem: &str) -> String {
    match std::env::var("SNAP_INSTANCE_NAME") {
        Ok(snap) => format!("snap.{snap}.{stem}"),
        Err(_) => stem.to_owned(),
    }
}
