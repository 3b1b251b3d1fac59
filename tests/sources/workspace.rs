//! Checks that the manifests agree where cargo cannot share their settings.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

/// The lines of one table of a manifest, without comments.
fn table(manifest: &str, name: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(manifest).unwrap();
    let (_, rest) = text.split_once(&format!("[{name}]\n")).unwrap();
    let lines = rest.lines().take_while(|line| !line.starts_with('['));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

#[test]
fn the_vfs_library_calls_no_linked_sqlite() {
    assert_eq!(features_of("dqlite-vfs-core", "dqlitevfs"), "");
    assert_eq!(features_of("dqlite-vfs-core", "dqlite-embed"), "linked");
}

#[test]
fn all_members_inherit_versions_and_lints() {
    let crates = fs::read_dir("crates").unwrap().map(|entry| entry.unwrap().path().join("Cargo.toml"));
    let members = crates.filter(|path| path.exists());
    for manifest in members.chain(["Cargo.toml".into()]) {
        let manifest = manifest.to_str().unwrap();
        assert!(table(manifest, "lints").contains("workspace = true"), "{manifest}");
        for line in fs::read_to_string(manifest).unwrap().lines() {
            // The workspace chooses rusqlite, which embedded nodes do not need.
            let binds_sqlite = line.starts_with("libsqlite3-sys")
                || (line.starts_with("rusqlite") && manifest != "Cargo.toml");
            let is_pinned = !["workspace = true", ">=", "opt-level"].iter().any(|text| line.contains(text));
            assert!(!(binds_sqlite && is_pinned), "{manifest}: the workspace's range expected, found {line}");
        }
        for key in ["version", "edition", "rust-version", "license"] {
            assert!(
                table(manifest, "package").contains(&format!("{key}.workspace = true")),
                "{manifest}: {key}"
            );
        }
    }
}

/// The features of a dependency in a build of this package alone.
fn features_of(dependency: &str, package: &str) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges=normal", "--invert", dependency, "--depth=0", "--format={f}"])
        .args(["--package", package])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn the_allocator_and_the_c_api_do_not_reach_programs_that_embed_a_node() {
    assert_eq!(features_of("dqlite-lib", "dqlite-embed"), "embedded");
    assert_eq!(features_of("dqlite-lib", "dqlite-lib"), "allocator,c-api,default");
    assert_eq!(features_of("dqlite-lib", "dqlite-node"), "allocator,c-api,default,embedded");
}

#[test]
fn the_libraries_for_other_languages_insist_on_unwinding() {
    assert_eq!(features_of("dqlite-lib", "dqlite"), "allocator,c-api,default,unwind");
    assert_eq!(features_of("dqlite-lib", "dqlite-loadable"), "embedded,unwind");
}

#[test]
fn plain_cargo_works_on_every_member() {
    let text = fs::read_to_string("Cargo.toml").unwrap();
    let list = |key: &str| -> BTreeSet<&str> {
        let (list, _) = text.split_once(&format!("\n{key} = [")).unwrap().1.split_once(']').unwrap();
        list.split('"').skip(1).step_by(2).collect()
    };
    assert_eq!(list("default-members"), &list("members") | &BTreeSet::from(["."]));
}

#[test]
fn the_build_asks_for_the_rust_version_of_the_workspace() {
    let package = table("Cargo.toml", "workspace.package");
    let version =
        package.iter().find_map(|line| line.strip_prefix("rust-version = ")).unwrap().trim_matches('"');
    for (file, text) in
        [("Makefile", "Rust "), ("tools/deps", "Rust "), ("debian/control", "rustc:native (>= ")]
    {
        assert!(fs::read_to_string(file).unwrap().contains(&format!("{text}{version}")), "{file}");
    }
}

#[test]
fn the_packages_have_the_number_of_the_release() {
    let changelog = fs::read_to_string("debian/changelog").unwrap();
    let expected = format!("dqlite-rs ({}+rs{}-", dqlite::codec::C_API_VERSION, dqlite::codec::RELEASE);
    assert!(changelog.starts_with(&expected), "debian/changelog must begin with '{expected}'");
}

#[test]
fn the_minor_version_of_the_crates_rises_with_the_release() {
    // Release 6 has 1.18.7, and programs that ask for that accept only 1.x.
    let expected = format!("1.{}.", dqlite::codec::RELEASE + 12);
    assert!(env!("CARGO_PKG_VERSION").starts_with(&expected), "expected the version {expected}x");
}

#[test]
fn members_require_their_own_version_of_each_other() {
    let expected = concat!("version = \"=", env!("CARGO_PKG_VERSION"), "\"");
    let mut dependencies = table("Cargo.toml", "workspace.dependencies");
    dependencies.retain(|line| line.starts_with("dqlite"));
    assert!(!dependencies.is_empty());
    assert_eq!(dependencies.iter().find(|line| !line.contains(expected)), None);
}
