//! The targets for the library's parsers of text. They are run like those of `targets.rs`.

use std::net::SocketAddr;
use std::time::Duration;

use dqlite::base::crc::checksum;
use dqlite::base::sql_tokens::Tokens;
use dqlite::codec::client::Position;
use dqlite::engine::activity::normal_form::{TEXT_BYTES_MAX, normalize};
use dqlite::engine::class::StatementClass;
use dqlite::engine::wait::WaitPragma;
use dqlite::format::names::{self, FileName};
use dqlite::format::outvoted;
use dqlite::format::verdict::StoredVerdict;
use dqlite::runtime::access::file::AccessFile;
use dqlite::runtime::access::message::{AccessAnswer, AccessToken, REQUEST_BYTES_MAX};
use dqlite::runtime::access::stored_members::members_in_yaml;
use dqlite::runtime::metrics::http::HttpRequest;
use dqlite::runtime::net::address::{Place, parse_bind, parse_place};
use dqlite_formats::cluster::server_files::{ServerInfo, decode_store, encode_store};
use dqlite_formats::cluster::{ClusterIdentity, moves};
use dqlite_formats::settings::Unit;

type Target = fn(&[u8]);

/// Every target and its name, which is also that of its corpus.
pub const TARGETS: [(&str, Target); 6] = [
    ("local_access", local_access),
    ("units", units),
    ("normal_form", normal_form),
    ("text_files", text_files),
    ("names", names),
    ("http", http),
];

/// The access file, a host's list of members, and a request on the socket, which only the token gets past.
pub fn local_access(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Some(AccessFile { socket, token, address, .. }) = AccessFile::decode(&text) {
        assert!(text.starts_with(&format!("dqlite-access 1\n{socket}\n{}\n", token.as_str())));
        assert!(text.ends_with(&format!("\n{address}\n")));
    }
    assert!(members_in_yaml(&text).iter().all(|(address, _)| text.contains(address)));

    let token = AccessToken::parse("0123456789abcdef0123456789abcdef").expect("32 digits");
    let secret = token.as_str().as_bytes();
    for bytes in [data, &[secret, data].concat()] {
        match token.check(bytes) {
            None => assert!(bytes.len() < REQUEST_BYTES_MAX),
            Some(Err(answer)) => assert_eq!(answer == AccessAnswer::WrongToken, !bytes.starts_with(secret)),
            Some(Ok((address, len))) => {
                assert_eq!(token.request(address).as_deref(), Some(&bytes[..len]));
                assert_eq!(token.check(&bytes[..len - 1]), None);
            }
        }
    }
}

/// A size or a duration. The result reads back with its unit, and no unit changes the amount.
pub fn units(data: &[u8]) {
    let text = &String::from_utf8_lossy(data);
    for unit in [Unit::Milliseconds, Unit::Seconds, Unit::Days, Unit::Bytes, Unit::Kib, Unit::Mib] {
        let parsed = unit.parse(text);
        if let Ok(bare) = text.parse() {
            assert_eq!(parsed, Ok(bare));
        }
        if let Ok(number) = parsed {
            assert_eq!(unit.parse(&format!("{number} {}", unit.name())), Ok(number));
        }
    }
    if let Ok(ms) = Unit::Milliseconds.parse(text) {
        assert_eq!(Unit::Milliseconds.duration(text), Ok(Duration::from_millis(ms)));
    }
    if text.contains(char::is_alphabetic) {
        assert_eq!(Unit::Days.duration(text).ok(), Unit::Seconds.duration(text).ok());
        if let Ok(bytes) = Unit::Bytes.parse(text) {
            assert_eq!(Unit::Kib.parse(text), Ok(bytes.div_ceil(1024)));
        }
    }
}

/// SQL. Its tokens cover it, and its normal form is one line of limited length that shows no string or comment.
pub fn normal_form(data: &[u8]) {
    let _any = (StatementClass::of_text(data), WaitPragma::parse(data).map(|(it, _)| it.arguments()));
    let mut tokens = Tokens::new(data);
    while let Some((_, text)) = tokens.next_lexeme() {
        assert!(!text.is_empty() && !text.contains(&0));
    }
    assert!(matches!(tokens.rest(), [] | [0, ..]));

    let form = |sql: &[u8], only_first| {
        let mut form = String::new();
        normalize(sql, only_first, &mut form);
        form
    };
    for form in [form(data, false), form(data, true)] {
        assert!(form.len() <= TEXT_BYTES_MAX + " ...".len() && !form.contains(char::is_control), "{form:?}");
    }
    let secret = String::from_utf8_lossy(&data[..data.len().min(2000)]).replace('\0', "");
    let sql = format!("SELECT '{}' /*{} */ FROM t", secret.replace('\'', "''"), secret.replace("*/", "* /"));
    assert_eq!(form(sql.as_bytes(), true), "SELECT ? FROM t");
}

/// The small text files of a data directory. What is decoded survives being written again.
pub fn text_files(data: &[u8]) {
    let text = &String::from_utf8_lossy(data);
    let line = format!("{text} {:08x}", checksum(0, text.as_bytes()));
    if let Some(identity) = ClusterIdentity::of_file(&line) {
        assert_eq!(ClusterIdentity::of_file(&identity.encode()), Some(identity));
    }
    // A CR at the end of an address would become part of the line end.
    if let Ok(found) = moves::decode(text)
        && found.iter().all(|it| it.id.0 != 0 && !it.new.ends_with('\r'))
    {
        assert_eq!(moves::decode(&moves::encode(&found)), Ok(found));
    }
    if let Ok(Some(info)) = ServerInfo::decode(text) {
        assert_eq!(ServerInfo::decode(&info.encode()).ok(), Some(Some(info)));
    }
    if let Ok(Some(members)) = decode_store(text) {
        assert_eq!(decode_store(&encode_store(&members)).ok(), Some(Some(members)));
    }
    if let Some(record) = outvoted::decode(text) {
        assert_eq!(outvoted::decode(&outvoted::encode(&record)), Some(record));
    }
    if let Some(verdict) = StoredVerdict::decode(text) {
        assert_eq!(StoredVerdict::decode(&verdict.encode()), Some(verdict));
    }
}

/// An address, a position or the name of a file. Each means the same when it is printed and read again.
pub fn names(data: &[u8]) {
    let text = &String::from_utf8_lossy(data);
    let _any = parse_bind(data).map_err(|error| error.to_string());
    if let Ok(place) = parse_place(data) {
        let printed = match &place {
            Place::Ip(address) => address.to_string(),
            Place::Host(name, port) => format!("{name}:{port}"),
        };
        assert!(text.parse::<SocketAddr>().ok().is_none_or(|standard| place == Place::Ip(standard)));
        assert_eq!(parse_place(printed.as_bytes()).ok(), Some(place));
    }
    if let Ok(position) = text.parse::<Position>() {
        assert_eq!(position.to_string().parse().ok().map(Position::to_bytes), Some(position.to_bytes()));
    }
    let name = FileName::parse(text);
    let printed = match name {
        FileName::Open(counter) => names::open_name(counter),
        FileName::Closed(first, last) => names::closed_name(first, last),
        FileName::SnapshotMeta(snapshot) => names::snapshot_meta_name(snapshot),
        FileName::SnapshotData(snapshot) => names::snapshot_name(snapshot),
        FileName::Lacking(term, index) => names::lacking_name(term, index),
        _ => return,
    };
    assert_eq!(FileName::parse(&printed), name);
}

/// A request for metrics, which means the same however it is cut.
pub fn http(data: &[u8]) {
    let target = |piece: usize| {
        let mut request = HttpRequest::default();
        data.chunks(piece.max(1)).find_map(|bytes| request.push(bytes))
    };
    assert_eq!(target(data.len() / 9), target(data.len()));
}
