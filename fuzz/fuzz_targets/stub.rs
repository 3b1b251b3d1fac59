//! A file with the URL of a database. A comment before the URL changes neither the servers nor the database.
#![no_main]

#[path = "../../crates/dqlite-vfs-core/src/stubs/certificate.rs"]
#[allow(unused)]
mod certificate;
#[path = "../../crates/dqlite-vfs-core/src/stubs/stub.rs"]
#[allow(unused)]
mod stub;
#[path = "../../crates/dqlite-vfs-core/src/stubs/target.rs"]
#[allow(unused)]
mod target;

#[path = "../../crates/dqlite-vfs-core/src/base"]
#[allow(unused)]
mod base {
    pub mod error;
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let parse = |text: &str| {
        target::Target::parse(text, "/nonexistent".as_ref()).ok().map(|it| (it.servers, it.database))
    };
    let text = stub::decode(data);
    if let Some((servers, database)) = parse(&text) {
        assert!(!database.is_empty() && stub::begins_like_one(data));
        assert_eq!(parse(&format!("# dqlite://other/name\r\n{text}")), Some((servers, database)));
    }
});
