//! Gives the shared library of `cargo cinstall` the linker options that `make` uses.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_elf = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "macos");
    if is_elf && env::var_os("CARGO_FEATURE_CAPI").is_some() {
        println!("cargo::rustc-cdylib-link-arg=-Wl,-z,relro,-z,now,-z,nodelete");
    }
}
