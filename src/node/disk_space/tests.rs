use super::{DiskSpace, Situation, SpaceStep};
use crate::base::{FileUsage, SpaceRequest};
use crate::engine::DataSize;
use crate::node::effect::SnapshotForm::{self, Pages, Table};
use crate::pages::{MemoryBudget, PageUsage};

const MIB: u64 = 1 << 20;

/// A node whose reports stay the same, whatever it is asked to do.
struct Fixed {
    space: DiskSpace,
    files: FileUsage,
    pages: PageUsage,
    data: DataSize,
    has_new_entries: bool,
    is_backing_off: bool,
    requests: Vec<SpaceRequest>,
}

impl Fixed {
    /// Sizes in MiB.
    fn new(data: u64, free: u64, has_budget: bool) -> Self {
        let mut space = DiskSpace::new();
        if has_budget {
            space.set_budget(MemoryBudget::new(16 << 20));
        }
        let files = FileUsage { free: free * MIB, segment: 8 * MIB, ..FileUsage::default() };
        let pages = PageUsage::default();
        let data = DataSize { bytes: data * MIB, databases: 1 };
        let mut fixed = Self {
            space,
            files,
            pages,
            data,
            has_new_entries: true,
            is_backing_off: false,
            requests: Vec::new(),
        };
        assert_eq!(fixed.run(), None, "there is no log yet");
        fixed
    }

    /// Answers all steps; returns the snapshot that begins.
    fn run(&mut self) -> Option<SnapshotForm> {
        self.requests.clear();
        loop {
            match self.space.poll_step()? {
                SpaceStep::Files(request) => {
                    self.requests.push(request);
                    self.space.handle_files(
                        self.files,
                        Situation {
                            data: self.data,
                            may_snapshot: true,
                            has_new_entries: self.has_new_entries,
                            is_backing_off: self.is_backing_off,
                        },
                    );
                }
                SpaceStep::Pages => self.space.handle_pages(self.pages),
                SpaceStep::Snapshot(form) => {
                    self.space.handle_snapshot_started(form, self.data);
                    return Some(form);
                }
            }
        }
    }

    fn apply(&mut self, bytes: u64) -> Option<SnapshotForm> {
        self.space.handle_applied(bytes);
        self.run()
    }

    fn refuse(&mut self) -> Option<SnapshotForm> {
        self.space.handle_refused();
        self.run()
    }
}

#[test]
fn a_large_disk_is_measured_once_for_each_segment_and_nothing_is_deleted() {
    let mut node = Fixed::new(100, 10_000, true);
    let mut requests = Vec::new();
    for _ in 0..80 {
        assert_eq!(node.apply(MIB), None);
        requests.append(&mut node.requests);
    }
    assert_eq!(requests, [SpaceRequest::default(); 10]);
}

#[test]
fn a_snapshot_begins_when_it_frees_an_eighth_of_its_size_or_before_it_no_longer_fits() {
    for (free, expected) in [(140, None), (130, Some(15)), (104, Some(4)), (99, None)] {
        let mut node = Fixed::new(100, free, false);
        assert_eq!((1..100).find(|_| node.apply(MIB).is_some()), expected, "{free} MiB free");
    }
}

#[test]
fn a_compressed_snapshot_is_the_estimate_for_the_next_one() {
    let mut node = Fixed::new(100, 20, false);
    node.files.snapshot = MIB;
    assert_eq!(node.apply(8 * MIB), Some(Pages));
}

#[test]
fn a_page_table_is_written_only_where_the_pages_do_not_fit_or_leave_no_space_for_one() {
    for (free, has_budget, form) in
        [(120, true, Pages), (110, true, Table), (99, true, Table), (99, false, Pages)]
    {
        let node = Fixed::new(100, free, has_budget);
        assert_eq!(node.space.form(node.data), form);
    }
    for (free, form) in [(200, Pages), (199, Table)] {
        let mut node = Fixed::new(0, free, true);
        assert_eq!(node.space.handle_intake(100 * MIB), form);
        node.run();
        assert!(node.requests.iter().any(|request| request.wanted >= 200 * MIB) == (form == Pages));
    }
}

#[test]
fn pages_that_only_the_last_table_keeps_are_a_reason_for_a_snapshot() {
    let mut node = Fixed::new(100, 20, true);
    assert_eq!(node.refuse(), None);
    node.pages.for_tables = 450 * MIB;
    assert_eq!(node.refuse(), Some(Table));
}

#[test]
fn writers_wait_for_a_snapshot_once_they_have_used_their_share() {
    let mut node = Fixed::new(100, 130, false);
    assert_eq!(node.apply(16 * MIB), Some(Pages));
    let held_after = (1..100).find(|_| {
        node.space.handle_applied(MIB);
        node.space.holds_writers()
    });
    assert_eq!(held_after, Some(7));
    node.space.handle_snapshot_ended(false);
    node.is_backing_off = true;
    assert_eq!((node.run(), node.space.holds_writers()), (None, false));
    node.files.free += MIB;
    assert_eq!(node.apply(8 * MIB), Some(Pages), "more space ends the pause after a failure");
}

#[test]
fn writers_wait_for_a_round_that_is_late() {
    let mut node = Fixed::new(100, 190, false);
    let held_after = (1..100).find(|_| {
        node.space.handle_applied(MIB);
        node.space.holds_writers()
    });
    assert_eq!(held_after, Some(30));
    assert_eq!((node.run(), node.space.holds_writers()), (None, false));
}

#[test]
fn after_a_refusal_each_form_is_tried_and_then_readers_end() {
    let mut node = Fixed::new(100, 0, true);
    node.space.handle_applied(50 * MIB);
    assert_eq!(node.run(), None, "nothing seems to fit");
    for (form, ends_readers) in [(Pages, false), (Table, true), (Pages, true)] {
        assert_eq!(node.refuse(), Some(form));
        assert!(node.requests.last().unwrap().unreserves && node.space.holds_writers());
        assert_eq!(node.space.take_ends_readers(), ends_readers);
        node.space.handle_snapshot_ended(false);
        assert_eq!(node.run(), None);
        assert!(!node.requests.last().unwrap().unreserves);
    }
}

#[test]
fn a_quota_frees_everything_although_the_disk_seems_empty() {
    let mut node = Fixed::new(100, 10_000, false);
    assert_eq!((node.apply(MIB), node.refuse()), (None, None), "too little log to write 100 MiB for");
    assert!(node.requests.iter().any(|request| request.wanted == u64::MAX));
    assert_eq!((node.apply(20 * MIB), node.refuse()), (None, Some(Pages)));
}

#[test]
fn a_deletion_on_a_full_disk_is_followed_by_a_snapshot_before_any_other_write() {
    let mut node = Fixed::new(100, 1, true);
    node.pages.unwritten = 8 * MIB;
    assert_eq!((node.apply(8 * MIB), node.refuse()), (None, Some(Pages)));
    node.space.handle_snapshot_ended(false);
    node.is_backing_off = true;
    assert_eq!(node.run(), None);
    node.data.bytes = 4096;
    node.pages = PageUsage::default();
    node.space.handle_size(node.data);
    assert!(node.space.holds_writers());
    assert_eq!(node.run(), Some(Pages));
}

#[test]
fn a_snapshot_that_seems_to_fit_and_fails_is_not_repeated_before_its_pause_has_ended() {
    let mut node = Fixed::new(100, 2, true);
    assert_eq!(node.apply(8 * MIB), Some(Table));
    node.space.handle_snapshot_ended(false);
    node.is_backing_off = true;
    assert_eq!((node.run(), node.refuse(), node.space.holds_writers()), (None, None, false));
}

#[test]
fn without_new_entries_a_page_table_replaces_the_snapshot_once_and_then_readers_end() {
    let mut node = Fixed::new(100, 4, true);
    node.files.snapshot = 100 * MIB;
    node.files.straddling = 8 * MIB;
    node.has_new_entries = false;
    assert_eq!((node.refuse(), node.space.take_ends_readers()), (Some(Table), false));
    node.space.handle_snapshot_ended(true);
    node.files.snapshot = 0;
    assert_eq!((node.run(), node.refuse(), node.space.take_ends_readers()), (None, None, true));
}

#[test]
fn half_of_the_space_beyond_the_ample_amount_is_spare_also_once_the_log_has_taken_it() {
    for (free, obsolete, spare) in [(1000, 0, 368), (632, 368, 368), (264, 0, 0), (100, 0, 0)] {
        let mut node = Fixed::new(100, free, false);
        node.files.obsolete = obsolete * MIB;
        node.apply(8 * MIB);
        assert_eq!(node.space.spare(node.data), spare * MIB, "{free} MiB free");
    }
}

#[test]
fn an_uncompressed_snapshot_without_space_for_a_second_gets_one_early_attempt() {
    let mut node = Fixed::new(100, 70, false);
    node.files.snapshot = 100 * MIB;
    assert_eq!(node.apply(8 * MIB), None);
    node.files.needs_compression = true;
    assert_eq!(node.apply(8 * MIB), Some(Pages));
    node.space.handle_snapshot_ended(false);
    assert_eq!((node.run(), node.apply(8 * MIB)), (None, None));
}

#[test]
fn a_snapshot_that_exceeds_a_quota_is_repeated_once_without_a_pause_while_writers_wait() {
    for (form, has_budget) in [(Pages, false), (Pages, true), (Table, true)] {
        let mut node = Fixed::new(100, 10_000, has_budget);
        for _ in 0..2 {
            node.space.handle_snapshot_started(form, node.data);
            node.space.handle_snapshot_refused();
            node.is_backing_off = true;
            assert_eq!((node.run(), node.space.holds_writers()), (Some(form), true));
            assert!(node.requests.iter().any(|request| request.wanted == u64::MAX));
            node.space.handle_snapshot_refused();
            assert_eq!((node.run(), node.space.holds_writers()), (None, false));
            assert!(node.requests.iter().all(|request| request.wanted == 0));
            node.space.handle_snapshot_started(form, node.data);
            node.space.handle_snapshot_ended(true);
            assert_eq!(node.run(), None);
        }
    }
}

#[test]
fn a_snapshot_that_did_not_seem_to_fit_is_not_repeated_at_once() {
    let mut node = Fixed::new(100, 0, false);
    assert_eq!((node.apply(50 * MIB), node.refuse()), (None, Some(Pages)));
    node.space.handle_snapshot_refused();
    assert_eq!(node.run(), None);
}

#[test]
fn an_uncompressed_snapshot_is_replaced_as_soon_as_a_quota_shows() {
    let mut node = Fixed::new(100, 10_000, false);
    node.files.snapshot = 100 * MIB;
    assert_eq!((node.apply(MIB), node.refuse()), (None, None));
    node.files.needs_compression = true;
    assert_eq!(node.refuse(), Some(Pages));
}

#[test]
fn a_leaders_snapshot_that_exceeds_a_quota_gets_the_space_of_obsolete_files() {
    for lacks_space in [false, true] {
        let mut node = Fixed::new(100, 10_000, false);
        node.space.handle_intake_failed(lacks_space);
        node.run();
        assert_eq!(node.requests.iter().any(|request| request.wanted == u64::MAX), lacks_space);
    }
}
