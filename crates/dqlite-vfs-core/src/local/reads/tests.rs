//! Local reads on a node that reaches no leader.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use dqlite_os::access::replica::VersionId;
use dqlite_wire::Witness;

use super::{
    Attachment, Floor, Freshness, LocalNode, LocalReads, Positions, ReplicaReader, ReplicaVersion, Target,
    Version,
};
use crate::local::attached_commits;
use crate::local::replica::Replica;

const APPLIED: u64 = 10;

struct CutOff;

impl Replica for CutOff {
    fn reader(&self, _: &str) -> Box<dyn ReplicaReader> {
        Box::new(Reader::default())
    }
    fn is_closed(&self) -> bool {
        false
    }
    fn is_readable(&self) -> bool {
        true
    }
    fn applied(&self) -> u64 {
        APPLIED
    }
    fn age(&self) -> Option<Duration> {
        None
    }
    fn leader(&self) -> Option<String> {
        None
    }
    fn hint_commit(&self, _: &str, _: u64, _: u64) {}
    fn wait_for(&self, index: u64, _: Duration) -> bool {
        index <= APPLIED
    }
}

#[derive(Default)]
struct Reader {
    has_lease: bool,
}

impl ReplicaReader for Reader {
    fn pin(&mut self) -> Option<ReplicaVersion> {
        let entries = (APPLIED, APPLIED);
        Some(ReplicaVersion {
            id: VersionId { instance: 1, number: 1 },
            entries,
            digest: 2,
            n_pages: 2,
            page_size: 512,
            schema_epoch: 0,
        })
    }
    fn pin_leased(&mut self) -> Option<ReplicaVersion> {
        let pinned = self.pin();
        if self.has_lease { pinned } else { None }
    }
    fn watch(&mut self) -> bool {
        true
    }
    fn witness(&mut self) -> Option<Witness> {
        None
    }
    fn pin_matching(&mut self, _: RangeInclusive<u64>, _: u64, _: Duration) -> Option<ReplicaVersion> {
        None
    }
    fn release(&mut self) {}
    fn read(&self, _: u32, out: &mut [u8]) -> Result<(), String> {
        out.fill(0xff);
        Err("no pages".to_owned())
    }
    fn read_unchanged(&self, _: VersionId, _: u32, _: &mut [u8]) -> bool {
        false
    }
}

struct NoLeader(Target);

impl Positions for NoLeader {
    fn target(&self) -> &Target {
        &self.0
    }
    fn ask_position(&mut self, _: Option<Witness>) -> Option<(Version, &str)> {
        None
    }
    fn release_position(&mut self) {}
}

fn begins(freshness: &mut Freshness, node: &LocalNode, has_lease: bool) -> bool {
    let target = Target::parse("dqlite://@../app?stale=forever", Path::new("data/stubs")).unwrap();
    freshness.pin(&mut NoLeader(target), node, &mut Reader { has_lease }).is_some()
}

#[test]
fn a_commit_whose_answer_was_lost_blocks_reads_only_until_one_with_a_lease() {
    let node = LocalNode::new(CutOff).unwrap();
    let mut freshness = Freshness::default();
    node.note_commit(None);
    assert_eq!(
        [false, true, false].map(|has_lease| begins(&mut freshness, &node, has_lease)),
        [false, true, true]
    );
}

#[test]
fn a_doubt_without_a_recent_transaction_at_the_leader_causes_no_request() {
    let mut freshness = Freshness { must_ask: true, ..Freshness::default() };
    assert!(begins(&mut freshness, &LocalNode::new(CutOff).unwrap(), false));
    assert_eq!(freshness.requests, 0);
}

#[test]
fn after_a_takeover_a_read_needs_the_commits_made_while_attached() {
    for (index, is_local) in [(Some(APPLIED + 1), false), (None, false), (Some(APPLIED), true)] {
        let node = LocalNode::new(CutOff).unwrap();
        let directory = Path::new("taken-over");
        attached_commits::note(directory, index);
        attached_commits::hand_over(directory, |index| node.note_commit(index));
        assert_eq!(begins(&mut Freshness::default(), &node, false), is_local, "{index:?}");
    }
}

#[test]
fn a_read_never_goes_back_behind_what_the_connection_has_seen() {
    let seen = |entries, digest| {
        Floor::Version(ReplicaVersion { entries, digest, ..Reader::default().pin().unwrap() }.into())
    };
    for (floor, is_local) in [
        (seen((APPLIED + 1, APPLIED + 1), 3), false),
        (seen((0, APPLIED + 1), 3), false),
        (seen((APPLIED - 1, APPLIED + 5), 3), true),
        (seen((APPLIED + 1, APPLIED + 1), 2), true),
        (Floor::Unknown, false),
    ] {
        let mut freshness = Freshness { floor, ..Freshness::default() };
        assert_eq!(begins(&mut freshness, &LocalNode::new(CutOff).unwrap(), false), is_local, "{floor:?}");
    }
}

#[test]
fn a_failed_read_of_page_1_discards_the_cached_image() {
    let old = Reader::default().pin().unwrap();
    let mut local = LocalReads {
        node: Attachment::with_reader(LocalNode::new(CutOff).unwrap(), CutOff.reader("app")),
        version: Some(ReplicaVersion { id: VersionId { instance: 1, number: 2 }, ..old }),
        first: (vec![1; 512], Some(old.id)),
        ..LocalReads::default()
    };
    local.load(1).unwrap_err();
    local.version = Some(old);
    assert_eq!(local.load(1), Err("no pages".to_owned()));
}
