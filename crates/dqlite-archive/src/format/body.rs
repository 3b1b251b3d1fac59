//! The body of an object: a payload, compressed with zstd and perhaps encrypted, and the checksum of the whole object.

use anyhow::anyhow;
use dqlite_formats::protocol::bytes::Reader;
use twox_hash::XxHash3_64;

use super::{Flaw, TRUNCATED};

pub const PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// An upper bound for an object with the largest payload.
pub const OBJECT_BYTES_MAX: usize = 5 << 20;

const PLAIN: u32 = 0;
const ENCRYPTED: u32 = 1;

/// zstd's fastest usual level: an archiver may share its processors with a node.
const LEVEL: i32 = 1;

/// Public keys.
pub trait Encrypt: Send + Sync {
    fn encrypt(&self, plain: &[u8]) -> anyhow::Result<Vec<u8>>;

    /// A number that identifies this set of keys. It is never 0.
    fn fingerprint(&self) -> u64;
}

/// Secret keys.
pub trait Decrypt: Send + Sync {
    fn decrypt(&self, encrypted: &[u8]) -> anyhow::Result<Vec<u8>>;
}

pub fn checksum(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

/// Compresses and optionally encrypts a payload. Returns the body without its checksum.
pub fn pack(payload: &[u8], keys: Option<&dyn Encrypt>) -> anyhow::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(zstd_safe::compress_bound(payload.len()));
    zstd_safe::compress(&mut data, payload, LEVEL)
        .map_err(|code| anyhow!(zstd_safe::get_error_name(code)))?;
    let (form, data) = match keys {
        Some(keys) => (ENCRYPTED, keys.encrypt(&data)?),
        None => (PLAIN, data),
    };
    Ok([&form.to_le_bytes(), &u32::try_from(payload.len())?.to_le_bytes(), data.as_slice()].concat())
}

/// Joins a header and a packed body, and appends the checksum.
pub fn seal(mut header: Vec<u8>, packed: &[u8]) -> Vec<u8> {
    header.reserve_exact(packed.len() + 8);
    header.extend_from_slice(packed);
    header.extend(checksum(&header).to_le_bytes());
    header
}

/// Checks an object, and returns it without the checksum.
pub fn check(object: &[u8]) -> Result<&[u8], Flaw> {
    let (checked, stated) = object.split_last_chunk().ok_or(TRUNCATED)?;
    if checksum(checked) == u64::from_le_bytes(*stated) {
        Ok(checked)
    } else {
        Err(Flaw::Damaged("it has the wrong checksum or length"))
    }
}

/// The payload of an object whose header has this length.
pub fn open(object: &[u8], header_bytes: usize, keys: Option<&dyn Decrypt>) -> Result<Vec<u8>, Flaw> {
    let mut body = Reader::new(check(object)?);
    body.take("header", header_bytes)?;
    let form = body.u32("form")?;
    let length = body.u32("length")? as usize;
    if length > PAYLOAD_BYTES_MAX {
        return Err(Flaw::Damaged("it states more than 4 MiB"));
    }
    let decrypted;
    let data = match (form, keys) {
        (PLAIN, _) => body.rest(),
        (ENCRYPTED, Some(keys)) => {
            let refusal = |error| Flaw::Unreadable(format!("--identity does not decrypt it: {error}"));
            decrypted = keys.decrypt(body.rest()).map_err(refusal)?;
            &decrypted
        }
        (ENCRYPTED, None) => {
            return Err(Flaw::Unreadable("it is encrypted: give --identity FILE".to_owned()));
        }
        _ => return Err(Flaw::Damaged("its body has an unknown form")),
    };
    let mut payload = Vec::with_capacity(length);
    if zstd_safe::decompress(&mut payload, data) != Ok(length) {
        return Err(Flaw::Damaged("it cannot be decompressed"));
    }
    Ok(payload)
}
