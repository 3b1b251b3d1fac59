//! Finds `libdqlite.so.0` as any host program would: in `DQLITE_LIBDIR`, in this repository's `dist/`, or where the
//! linker looks by itself.

use std::path::Path;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=DQLITE_LIBDIR");
    let built = ["dist", "dist/dev"].map(|folder| format!("{}/../../{folder}", env!("CARGO_MANIFEST_DIR")));
    let is_macos = std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos");
    let library = if is_macos { "libdqlite.dylib" } else { "libdqlite.so" };
    let folder = std::env::var("DQLITE_LIBDIR")
        .ok()
        .or_else(|| built.into_iter().find(|folder| Path::new(folder).join(library).exists()));
    if let Some(folder) = folder {
        println!("cargo::rustc-link-search=native={folder}");
    }
    if is_macos {
        // `make install` writes the library's final path into the program.
        println!("cargo::rustc-link-arg-bins=-Wl,-headerpad_max_install_names");
    } else {
        // See `src/sqlite/old_releases.rs`.
        println!("cargo::rustc-link-arg-bins=-Wl,--wrap=sqlite3_changes64,--wrap=sqlite3_error_offset");
    }
}
