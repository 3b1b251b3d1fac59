//! A PEM file, or a certificate with limits. Nothing hides a revocation list that follows it.
#![no_main]

#[path = "../../crates/dqlite-wire/src/tls/crl_blocks.rs"]
mod crl_blocks;

const LIST: &[u8] = b"\n-----BEGIN X509 CRL-----\nbGlzdA==\n-----END X509 CRL-----\n";

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _any = (crl_blocks::find(data), dqlite_wire::tls::Limits::of(data));
    if let Ok(lists) = crl_blocks::find(&[data, LIST].concat()) {
        assert_eq!(lists.last().map(|list| &list[..]), Some(&b"list"[..]));
    }
});
