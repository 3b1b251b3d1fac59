//! Lets the program start with an old SQLite: see `src/sqlite/old_releases.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "macos") {
        // Zig knows only this spelling.
        println!("cargo::rustc-link-arg-bins=-Wl,-wrap,sqlite3_changes64,-wrap,sqlite3_error_offset");
    }
}
