//! S3 and encryption, which a build may leave out.

use std::path::Path;
use std::sync::Arc;

use dqlite_archive::store::Patience;
use dqlite_archive::{Decrypt, Encrypt, Store};

#[cfg(feature = "s3")]
pub fn open_s3(place: &str, patience: Patience) -> anyhow::Result<Arc<dyn Store>> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    Ok(Arc::new(dqlite_archive::store::S3::open(place, &variables.collect::<Vec<_>>(), patience)?))
}

#[cfg(feature = "encryption")]
pub fn parse_recipients(list: &str) -> anyhow::Result<Arc<dyn Encrypt>> {
    Ok(Arc::new(dqlite_archive::keys::Recipients::parse(list)?))
}

#[cfg(feature = "encryption")]
pub fn read_identities(file: &Path) -> anyhow::Result<Arc<dyn Decrypt>> {
    Ok(Arc::new(dqlite_archive::keys::Identities::read(file)?))
}

#[cfg(not(feature = "s3"))]
pub fn open_s3(_: &str, _: Patience) -> anyhow::Result<Arc<dyn Store>> {
    Err(left_out("S3"))
}

#[cfg(not(feature = "encryption"))]
pub fn parse_recipients(_: &str) -> anyhow::Result<Arc<dyn Encrypt>> {
    Err(left_out("encryption"))
}

#[cfg(not(feature = "encryption"))]
pub fn read_identities(_: &Path) -> anyhow::Result<Arc<dyn Decrypt>> {
    Err(left_out("encryption"))
}

#[cfg(not(all(feature = "s3", feature = "encryption")))]
fn left_out(what: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "this program was built without {what}: enable the Cargo feature {}, as `make programs` does",
        what.to_lowercase()
    )
}
