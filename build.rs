//! Refuses unsupported targets, warns of a faulty compiler, and sets the linker's options for the example
//! `test_library`. `make` links the shipped library itself.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(internal_docs)");
    let compiler = env::var_os("RUSTC").and_then(|rustc| Command::new(rustc).arg("--version").output().ok());
    if let (Some(compiler), Ok(level)) = (compiler, env::var("OPT_LEVEL"))
        && let Some(warning) = compiler_warning(&String::from_utf8_lossy(&compiler.stdout), &level)
    {
        println!("cargo::warning={warning}");
    }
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

/// The warning for an optimised build by a compiler with rust-lang/rust#159035. `banner`: what `rustc --version` prints.
pub fn compiler_warning(banner: &str, opt_level: &str) -> Option<String> {
    let version = banner.split_whitespace().nth(1)?;
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    let release = (numbers.next()?, numbers.next()?, numbers.next()?);
    (opt_level != "0" && ((1, 87, 0)..(1, 97, 1)).contains(&release)).then(|| {
        format!(
            "Rust {version} has an optimiser bug that can make safe code crash. For production, build with Rust 1.97.1 \
             or newer: see docs/reference/platforms.md#compilers"
        )
    })
}
