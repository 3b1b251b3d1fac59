//! The name of the machine.
#![expect(unsafe_code, reason = "the standard library has no host name")]

use std::ffi::CStr;

/// The name of this machine or container. `None` if it has none, or a sandbox refuses the call.
pub fn host_name() -> Option<String> {
    let mut buffer = [0_u8; 256];
    // SAFETY: the call writes at most the given number of bytes, which the buffer has.
    if unsafe { libc::gethostname(buffer.as_mut_ptr().cast(), buffer.len()) } != 0 {
        return None;
    }
    let name = CStr::from_bytes_until_nul(&buffer).ok()?;
    (!name.is_empty()).then(|| name.to_string_lossy().into_owned())
}
