//! Gives Cargo's shared library the soname and the linker options of make's, and a link with that name.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{env, io};

const SONAME: &str = "libdqlite.so.0";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "macos") {
        return;
    }
    println!("cargo::rustc-cdylib-link-arg=-Wl,-soname,{SONAME},-z,relro,-z,now,-z,nodelete");
    // Programs load the library by its soname. Without the link they would get the system's.
    if let Err(error) = add_link() {
        println!("cargo::warning=cannot create {SONAME} as a link to libdqlite.so: {error}");
    }
}

fn add_link() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    let intermediate = out.ancestors().find(|folder| folder.ends_with("build")).and_then(Path::parent);
    let intermediate = intermediate.ok_or_else(|| io::Error::other("Cargo's output folder is unknown"))?;
    let known = output_folder(intermediate);
    let folder = known.as_deref().unwrap_or(intermediate);
    if let Err(error) = symlink("libdqlite.so", folder.join(SONAME))
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    // This script runs again while the stamp is missing. Cargo cannot watch the link, whose target is always newer.
    let stamp = folder.join("libdqlite.so.stamp");
    println!("cargo::rerun-if-changed={}", stamp.display());
    if known.is_some() {
        File::create(stamp)?.set_modified(UNIX_EPOCH)?;
    }
    Ok(())
}

/// Where Cargo puts the library, such as `target/release`, which `build.build-dir` separates from the intermediate
/// files. Only the search path names it, and not under `cargo check`.
fn output_folder(intermediate: &Path) -> Option<PathBuf> {
    let profile = intermediate.file_name()?;
    let searched = env::var_os("LD_LIBRARY_PATH")?;
    let of_host =
        env::split_paths(&searched).find(|it| it.ends_with(profile) && it.join(".cargo-lock").exists())?;
    let target = env::var_os("TARGET")?;
    let of_target = of_host.parent()?.join(&target).join(profile);
    Some(if intermediate.parent()?.ends_with(target) && of_target.exists() { of_target } else { of_host })
}
