//! A script for the SQL shell. Its statements are the same however the bytes arrive.
#![no_main]

#[path = "../../crates/dqlite-node/src/commands/sql/literal.rs"]
#[allow(unused)]
mod literal;
#[path = "../../crates/dqlite-node/src/commands/sql/source.rs"]
#[allow(unused)]
mod source;
#[path = "../../crates/dqlite-node/src/commands/sql/split.rs"]
#[allow(unused)]
mod split;

fn pieces(script: &[u8], chunk_bytes: usize) -> Option<Vec<split::Piece>> {
    let mut splitter = split::Splitter::for_file();
    let mut pieces = Vec::new();
    for mut chunk in script.chunks(chunk_bytes) {
        while let Some(piece) = splitter.feed(&mut chunk).ok()? {
            assert!(piece.is_command() || piece.text.ends_with(b";"));
            pieces.push(piece);
        }
    }
    pieces.extend(splitter.take());
    Some(pieces)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    assert_eq!(pieces(data, 1), pieces(data, usize::MAX));
    let _any = literal::without_unistr(data);
    if !data.contains(&0) {
        // No value ends its statement.
        let mut text = b"INSERT INTO t VALUES(".to_vec();
        literal::append_one_line_text(&mut text, data);
        text.extend_from_slice(b");");
        assert_eq!(literal::without_unistr(&text).as_ref(), Some(&text));
        assert_eq!(pieces(&text, usize::MAX), Some(vec![split::Piece { text, line: 1 }]));
    }
});
