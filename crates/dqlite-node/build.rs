//! Lets the program start with an old SQLite. The stand-ins are in C, since stable Rust has no weak symbols.

const STAND_INS: &str = "src/sqlite/old_releases.c";

fn main() {
    println!("cargo::rerun-if-changed={STAND_INS}");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "macos") {
        // As an object: from an archive, the linker would take nothing that libsqlite3.so defines.
        for object in cc::Build::new().file(STAND_INS).flag("-fno-lto").compile_intermediates() {
            println!("cargo::rustc-link-arg-bins={}", object.display());
        }
        // Zig knows only this spelling.
        println!("cargo::rustc-link-arg-bins=-Wl,-wrap,sqlite3_error_offset");
    }
}
