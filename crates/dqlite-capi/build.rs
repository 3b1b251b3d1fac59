//! Gives Cargo's shared library the soname and the linker options of make's, and a link with that name.

use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::{env, io};

const SONAME: &str = "libdqlite.so.0";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos") {
        return;
    }
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{SONAME},-z,relro,-z,now,-z,nodelete");
    // Programs load the library by its soname. Without the link they would get the system's.
    let folder = output_folder().ok_or_else(|| io::Error::other("Cargo's output folder is unknown"));
    if let Err(error) = folder.and_then(|folder| symlink("libdqlite.so", folder.join(SONAME)))
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        println!("cargo::warning=cannot create {SONAME} as a link to libdqlite.so: {error}");
    }
}

/// Where Cargo puts the library, such as `target/release`. No variable names it.
fn output_folder() -> Option<PathBuf> {
    let out = PathBuf::from(env::var_os("OUT_DIR")?);
    let built = out.ancestors().find(|folder| folder.ends_with("build"))?.parent()?;
    // With `build.build-dir`, that has only intermediate files. The search path of a native build has both folders.
    let searched: Vec<_> = env::split_paths(&env::var_os("LD_LIBRARY_PATH").unwrap_or_default()).collect();
    let separate = searched.windows(2).find_map(|pair| match pair {
        [output, next] if next.starts_with(built) && output.file_name() == built.file_name() => {
            Some(output.clone())
        }
        _ => None,
    });
    Some(separate.unwrap_or_else(|| built.to_owned()))
}
