//! Refuses unsupported targets, and sets the linker's options for the example `test_library`.
//! `make` links the shipped library itself.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(internal_docs)");
    let system = env::var("CARGO_CFG_TARGET_OS").unwrap_or_default();
    if !["linux", "macos", "freebsd"].contains(&system.as_str()) {
        let target = env::var("TARGET").unwrap_or_default();
        println!("cargo::error=libdqlite builds for Linux, macOS and FreeBSD, not for {target}.");
    }
    // Cargo has no narrower way to reach an example that is a library.
    if system == "linux" && env::var_os("CARGO_FEATURE_SEEDED_BUGS").is_some() {
        println!("cargo::rustc-link-arg=-Wl,-soname,libdqlite.so.0,-z,relro,-z,now,-z,nodelete");
    }
}
