//! Pages requests and their responses, encoded and decoded.

use std::time::Duration;

use super::{Access, Leadership, PageSet, PagesError, PagesRequest};
use crate::protocol::{DecodeError, PageNo};

fn samples() -> Vec<PagesRequest> {
    let begin = |access, known| PagesRequest::Begin {
        access,
        known,
        wait: Duration::from_millis(50),
        images_max: 16,
        releases: false,
        deltas: false,
        witness: None,
    };
    vec![
        begin(Access::Read, None),
        begin(Access::Read, Some((7, 9))),
        begin(Access::Write { provisional: false }, Some((7, 9))),
        begin(Access::Write { provisional: true }, None),
        begin(Access::Upgrade, None),
        PagesRequest::Read { pages: vec![PageNo(3)] },
        PagesRequest::Read { pages: vec![PageNo(3), PageNo(4)] },
        PagesRequest::Commit {
            id: [5; 16],
            n_pages: 2,
            pages: vec![PageNo(1)],
            images: vec![8; 512],
            keeps_lock: true,
        },
        PagesRequest::Commit {
            id: [5; 16],
            n_pages: 2,
            pages: Vec::new(),
            images: Vec::new(),
            keeps_lock: false,
        },
        PagesRequest::End,
        PagesRequest::Outcome { id: [6; 16], entry: 77, leader: None },
    ]
}

#[test]
fn requests_come_back_from_their_bytes_and_never_from_fewer() {
    for request in samples() {
        let bytes = request.encode();
        assert_eq!(PagesRequest::decode(&bytes), Ok(request.clone()));
        assert_eq!(bytes.len() % 8, 0, "{request:?}");
        let optional = match &request {
            PagesRequest::Commit { images, .. } => images.len(),
            PagesRequest::Begin { .. } => 8,
            _ => 0,
        };
        for len in 0..bytes.len() - optional {
            assert!(PagesRequest::decode(&bytes[..len]).is_err(), "{len} bytes of {request:?}");
        }
    }
}

#[test]
fn the_bytes_are_those_of_the_documentation() {
    let read = PagesRequest::Read { pages: vec![PageNo(3)] }.encode();
    assert_eq!(read, [[1, 0, 0, 0, 0, 0, 0, 0], [1, 0, 0, 0, 0, 0, 0, 0], [3, 0, 0, 0, 0, 0, 0, 0]].concat());
    let set = PageSet {
        instance: 1,
        version: 2,
        entry: 3,
        applied: 5,
        n_pages: 4,
        page_size: 512,
        changed: Some(vec![PageNo(9)]),
        images: Vec::new(),
        digest: 6,
        leader: Leadership { term: 7, run: 8 },
        deltas: Vec::new(),
    };
    let head = set.encode_head();
    assert_eq!(head[..8], [10, 0, 0, 0, 66, 0, 0, 0]);
    assert_eq!(head[40..64], [4, 0, 0, 0, 0, 2, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
    let tail = set.encode_tail();
    assert_eq!(tail, [6, 7, 8].map(u64::to_le_bytes).concat());
    assert_eq!(PageSet::decode(&[&head[8..], &tail].concat()), Ok((set, &[][..])));
}

#[test]
fn fields_that_earlier_releases_lack_follow_all_that_those_know() {
    let access = Access::Read;
    let wait = Duration::ZERO;
    let id = [6; 16];
    let begin = |releases| PagesRequest::Begin {
        access,
        known: None,
        wait,
        images_max: 1,
        releases,
        deltas: false,
        witness: None,
    };
    let outcome = |leader| PagesRequest::Outcome { id, entry: 77, leader };
    for (short, long, added) in [
        (begin(false), begin(true), &[1_u64][..]),
        (outcome(None), outcome(Some(Leadership { term: 2, run: 3 })), &[2, 3]),
    ] {
        let bytes = long.encode();
        let added: Vec<u8> = added.iter().flat_map(|it| it.to_le_bytes()).collect();
        assert_eq!(PagesRequest::decode(bytes.strip_suffix(&added[..]).unwrap()), Ok(short));
        assert_eq!(PagesRequest::decode(&bytes), Ok(long));
    }
}

#[test]
fn counts_are_not_trusted_before_the_bytes_are_there() {
    let mut bytes = PagesRequest::Read { pages: vec![PageNo(3)] }.encode();
    bytes[8..16].copy_from_slice(&(1_u64 << 40).to_le_bytes());
    assert!(matches!(PagesRequest::decode(&bytes), Err(PagesError::Body(DecodeError::Range { .. }))));
    let mut bytes = PagesRequest::Commit {
        id: [5; 16],
        n_pages: 2,
        pages: Vec::new(),
        images: vec![0; 512],
        keeps_lock: false,
    }
    .encode();
    bytes[28..32].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(matches!(PagesRequest::decode(&bytes), Err(PagesError::Body(DecodeError::Range { .. }))));
}

#[test]
fn any_bytes_are_a_request_or_an_error() {
    let mut state = 3_u64;
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(state >> 33).unwrap() % bound
    };
    let samples = samples();
    for _ in 0..20_000 {
        let mut bytes = samples[below(samples.len())].encode();
        for _ in 0..=below(3) {
            let place = below(bytes.len().min(64));
            bytes[place] = u8::try_from(below(256)).unwrap();
        }
        let _request_or_error = PagesRequest::decode(&bytes);
        let _set_or_error = PageSet::decode(&bytes);
    }
}

#[test]
fn a_witness_follows_the_options_and_must_be_whole() {
    let request = PagesRequest::Begin {
        access: Access::Read,
        known: None,
        wait: Duration::ZERO,
        images_max: 0,
        releases: false,
        deltas: false,
        witness: Some(super::Witness { node: 7, term: 9 }),
    };
    let bytes = request.encode();
    assert_eq!(bytes, [0, 0, u64::MAX, 0, 0, 0, 4, 7, 9].map(u64::to_le_bytes).concat());
    assert_eq!(PagesRequest::decode(&bytes), Ok(request));
    for len in [56, 64] {
        PagesRequest::decode(&bytes[..len]).unwrap_err();
    }
}
