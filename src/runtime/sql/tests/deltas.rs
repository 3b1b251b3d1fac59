//! What comes along with a transaction of a client that takes deltas.

use std::time::Duration;

use super::*;
use crate::base::PageNo;
use crate::codec::client::pages::{Access, PageSet, PagesRequest};
use crate::pages::View;

/// The response as a client decodes it, and its length.
fn begin(conn: &mut SqlConn, known: Option<(u64, u64)>, images_max: u64, deltas: bool) -> (PageSet, usize) {
    let access = Access::Read;
    let wait = Duration::ZERO;
    let begin =
        PagesRequest::Begin { access, known, wait, images_max, releases: false, deltas, witness: None };
    assert_eq!(PagesRequest::decode(&begin.encode()), Ok(begin.clone()));
    let reply = done(start(conn, Sql::Pages(begin))).reply;
    let Some(Reply::Pages { set, images }) = reply else { panic!("{reply:?}") };
    let message = [set.encode_head(), images.concat(), set.encode_tail()].concat();
    assert_eq!(message[..4], u32::try_from(message.len() / 8 - 1).unwrap().to_le_bytes());
    (PageSet::decode(&message[8..]).unwrap().0, message.len())
}

#[test]
fn small_changes_of_many_pages_come_as_deltas_if_the_client_takes_them_and_has_room() {
    let (database, mut writer) = with_table();
    let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 4000)";
    exec(&mut writer, &format!("{rows} INSERT INTO t SELECT i, zeroblob(40) FROM n"));
    database.commit_to(database.head_seq());
    let mut conn = open(&database, 2);
    let old = database.pin(View::Committed);
    let (first, _) = begin(&mut conn, None, 16, true);
    let known = Some((first.instance, first.version));
    // The first transaction with a known version starts the record.
    begin(&mut conn, known, 16, true);
    for row in (100..4000).step_by(130) {
        exec(&mut writer, &format!("UPDATE t SET b = randomblob(40) WHERE a = {row}"));
    }
    database.commit_to(database.head_seq());

    let (set, bytes) = begin(&mut conn, known, 16, true);
    let new = database.pin(View::Committed);
    assert_eq!((set.deltas.len(), set.images.len()), (30, 0));
    assert!(bytes < 4 * set.page_size as usize, "{bytes}");
    for delta in &set.deltas {
        let mut image = old.held(delta.page()).unwrap().as_slice().to_vec();
        delta.apply(&mut image);
        assert_eq!(image, new.held(delta.page()).unwrap().as_slice());
    }
    for (images_max, deltas) in [(16, false), (1, true)] {
        let (other, _) = begin(&mut conn, known, images_max, deltas);
        assert_eq!((&other.changed, other.images, other.deltas), (&set.changed, vec![PageNo(1)], vec![]));
    }
}
