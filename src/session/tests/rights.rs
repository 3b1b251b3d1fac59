//! What a restricted connection may send.

use super::{Client, open, refusal};
use crate::codec::client::front_end::{Restriction, encode_restricted};
use crate::codec::client::pages::{self, PagesRequest};
use crate::codec::client::{Header, Request, failure};
use crate::session::{Access, Reply, SessionEvent, Sql};

fn body(databases: &[&str], read_only: bool) -> Vec<u8> {
    Restriction { databases: databases.iter().map(|name| name.as_bytes().to_vec()).collect(), read_only }
        .encode()
}

impl Client {
    fn restrict(mut self, databases: &[&str], read_only: bool) -> Self {
        assert_eq!(self.answer(Request::Restrict { body: &body(databases, read_only) }), encode_restricted());
        self
    }
}

#[test]
fn every_type_is_refused_but_those_that_use_databases_or_find_the_leader() {
    let mut passed = Vec::new();
    for kind in 0..=u8::MAX {
        let mut client = Client::new().restrict(&["test"], false);
        client.session.handle_bytes(&Header { words: 4, kind, schema: 0, extra: 0 }.encode());
        client.session.handle_bytes(&[0; 32]);
        if client.settle() != (Vec::new(), refusal(&failure::request_not_allowed(kind))) {
            passed.push(kind);
        }
    }
    assert_eq!(passed, [0, 1, 3, 4, 5, 6, 7, 8, 9, 10, 15, 16, 18, 64, 65, 66, 67, 73]);
}

#[test]
fn only_the_exact_names_can_be_opened_and_dumped() {
    let mut client = Client::new().restrict(&["test", ""], false);
    client.answer(Request::Client { id: crate::codec::client::extension::ASK });
    for name in ["other", "", "TEST", "test-wal", "tes", "./test", "file:test", "test "] {
        let filename = name.as_bytes();
        let opens = [0, 1].map(|flags| Request::Open { filename, flags, vfs: b"" });
        for request in opens.into_iter().chain([Request::Dump { filename }, Request::DumpParts { filename }])
        {
            assert_eq!(client.answer(request), refusal(&failure::database_not_allowed(filename)));
        }
    }
    assert!(client.answer(Request::Dump { filename: &[b'a'; 100_000] }).len() < 1000);
    client.send(&[Request::DumpParts { filename: b"test" }]);
    assert_eq!(client.events(), [SessionEvent::DumpParts { name: b"test".to_vec() }]);
}

#[test]
fn a_later_restriction_gives_no_right_back() {
    let mut client = Client::new().restrict(&["test", "a"], true).restrict(&["test", "b"], false);
    assert_eq!(client.session.access(), Access::ReadOnly);
    for filename in [b"a", b"b"] {
        assert_eq!(
            client.answer(Request::Dump { filename }),
            refusal(&failure::database_not_allowed(filename))
        );
    }
    // Nor does the end of a leadership.
    client.session.handle_database_closed();
    assert_eq!(client.session.access(), Access::ReadOnly);
    client.send(&[open()]);
    assert!(matches!(client.events()[..], [SessionEvent::Open { .. }]));
}

#[test]
fn a_restriction_that_would_not_hold_is_not_confirmed() {
    let answer = Client::with_database().answer(Request::Restrict { body: &body(&["test"], true) });
    assert_eq!(answer, refusal(&failure::ALREADY_OPEN));
    let mut unknown_flag = body(&["test"], true);
    unknown_flag[0] = 3;
    let many: Vec<String> = (0..257).map(|number| number.to_string()).collect();
    let many = body(&many.iter().map(String::as_str).collect::<Vec<_>>(), false);
    let cut = body(&["a", "b"], false)[..24].to_vec();
    for body in [unknown_flag, many, cut, body(&[&"a".repeat(505)], false)] {
        let answer = Client::new().answer(Request::Restrict { body: &body });
        assert!(answer[4] == 0 && answer[16..].starts_with(b"restrict: "), "{answer:?}");
    }
}

#[test]
fn a_read_only_client_reads_pages_and_writes_none() {
    let mut client = Client::new().restrict(&["test"], true);
    client.send(&[open()]);
    client.events();
    client.session.handle_reply(Reply::Opened);
    client.written();
    let wait = std::time::Duration::ZERO;
    let begin = |access| PagesRequest::Begin {
        access,
        known: None,
        wait,
        images_max: 0,
        releases: false,
        deltas: false,
        witness: None,
    };
    for request in [
        begin(pages::Access::Write { provisional: false }),
        begin(pages::Access::Write { provisional: true }),
        begin(pages::Access::Upgrade),
        PagesRequest::Commit {
            id: [1; 16],
            n_pages: 0,
            pages: Vec::new(),
            images: Vec::new(),
            keeps_lock: false,
        },
    ] {
        assert_eq!(client.answer(Request::Pages { body: &request.encode() }), refusal(&failure::read_only()));
    }
    client.send(&[Request::Pages { body: &begin(pages::Access::Read).encode() }]);
    assert_eq!(client.events(), [SessionEvent::Sql(Sql::Pages(begin(pages::Access::Read)))]);
}
