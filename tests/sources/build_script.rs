//! The build script's warning about compilers.

#[path = "../../build.rs"]
#[allow(dead_code)]
mod build;

#[test]
fn only_an_optimised_build_with_an_affected_compiler_warns() {
    let warns =
        |version, level| build::compiler_warning(&format!("rustc {version} (hash date)"), level).is_some();
    for version in ["1.89.0", "1.95.0", "1.96.2", "1.97.0-nightly", "1.97.0"] {
        assert_eq!(
            ["0", "1", "3", "s"].map(|level| warns(version, level)),
            [false, true, true, true],
            "{version}"
        );
    }
    for version in ["1.97.1", "1.98.0", "1.100.0", "unknown"] {
        assert!(!warns(version, "3"), "{version}");
    }
}
