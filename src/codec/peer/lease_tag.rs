//! Lease tags: the word that ends C's header of an append, and its echo in the `features` of the answer. C nodes ignore
//! both words.
//!
//! | Bits | Tag | Echo |
//! |---|---|---|
//! | 0-7 | length of the promise, in units of 4 ms | 0: C may define flags here |
//! | 8-9 | the [`LeaseRequest`]: 0 keep, 1 promise, 2 release, 3 withdraw | the same if granted, else 0 |
//! | 10-11 | 0 | 0 |
//! | 12-15 | version: 1 | the same |
//! | 16-31 | check of the leader's id and term | the same |
//! | 32-63 | the leader's clock in milliseconds, wrapping; in a withdrawal the follower's random number | the same |
//!
//! A C leader leaves the word uninitialised, so it often holds a tag that this leader once received. The check field
//! distinguishes such a leftover from the sender's own tag.

use std::time::Duration;

use crate::base::{NodeId, Term};

const LENGTH: u64 = 0xff;
const PROMISE: u64 = 1 << 8;
const RELEASE: u64 = 1 << 9;
/// The mask of the version and the unused bits, and the value that they must have.
const FORM: (u64, u64) = (0xfc00, 0x1000);
const CHECK: u64 = 0xffff_0000;

/// What a leader asks of a follower. In an echo: what the follower has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    /// An earlier promise stays as it is.
    Keep,
    /// Do not help to elect another leader for the duration in the tag.
    Promise,
    /// The leader relies on no earlier promise any more.
    Release,
    /// A stopping follower asks to be released, in an unsolicited response. The leader confirms with the same tag.
    Withdraw,
}

/// A tag, or the echo of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTag(u64);

impl LeaseTag {
    /// Lengths of promises are multiples of this.
    pub const UNIT: Duration = Duration::from_millis(4);

    /// The tag of this leadership. `length` is rounded up, to at most 255 units.
    pub fn new((leader, term): (NodeId, Term), request: LeaseRequest, length: Duration, stamp: u32) -> Self {
        let units = u8::try_from(length.as_nanos().div_ceil(Self::UNIT.as_nanos())).unwrap_or(u8::MAX);
        Self(u64::from(stamp) << 32 | check(leader, term) | FORM.1 | flag(request) | u64::from(units))
    }

    /// The tag in this word, if the word has the form of one.
    pub fn from_word(word: u64) -> Option<Self> {
        (word & FORM.0 == FORM.1).then_some(Self(word))
    }

    /// The echo in these features, if they have the form of one.
    pub fn from_features(features: u64) -> Option<Self> {
        if features & LENGTH == 0 { Self::from_word(features) } else { None }
    }

    pub fn word(self) -> u64 {
        self.0
    }

    /// The features of an answer to this tag. `granted`: the follower has done what the tag asks.
    pub fn echo(self, granted: bool) -> u64 {
        self.0 & !(LENGTH | if granted { 0 } else { PROMISE | RELEASE })
    }

    /// Whether this node made the tag while it led this term.
    pub fn is_of(self, leader: NodeId, term: Term) -> bool {
        self.0 & CHECK == check(leader, term)
    }

    pub fn request(self) -> LeaseRequest {
        match self.0 & (PROMISE | RELEASE) {
            PROMISE => LeaseRequest::Promise,
            RELEASE => LeaseRequest::Release,
            0 => LeaseRequest::Keep,
            _ => LeaseRequest::Withdraw,
        }
    }

    /// How long the promise is to last; zero in an echo.
    pub fn length(self) -> Duration {
        Self::UNIT * u32::try_from(self.0 & LENGTH).unwrap_or(0)
    }

    /// The leader's clock when it sent the tag.
    pub fn stamp(self) -> u32 {
        u32::try_from(self.0 >> 32).unwrap_or(0)
    }
}

fn flag(request: LeaseRequest) -> u64 {
    match request {
        LeaseRequest::Keep => 0,
        LeaseRequest::Promise => PROMISE,
        LeaseRequest::Release => RELEASE,
        LeaseRequest::Withdraw => PROMISE | RELEASE,
    }
}

fn check(leader: NodeId, term: Term) -> u64 {
    let mixed =
        term.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(leader.0.wrapping_mul(0xc2b2_ae3d_27d4_eb4f));
    mixed >> 48 << 16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::peer::AppendResult;

    const LEADER: (NodeId, Term) = (NodeId(1), Term(2));

    #[test]
    fn tags_and_echoes_have_the_documented_bits() {
        let tag = LeaseTag::new(LEADER, LeaseRequest::Promise, Duration::from_millis(900), 0x0102_0304);
        assert_eq!(tag.word(), 0x0102_0304_ff21_11e1);
        assert_eq!((tag.echo(true), tag.echo(false)), (0x0102_0304_ff21_1100, 0x0102_0304_ff21_1000));
        let release = LeaseTag::new(LEADER, LeaseRequest::Release, Duration::from_millis(5), 7);
        assert_eq!(release.word(), 0x0000_0007_ff21_1202);
        assert_eq!(
            (release.request(), release.length(), release.stamp()),
            (LeaseRequest::Release, 2 * LeaseTag::UNIT, 7)
        );
    }

    #[test]
    fn a_tag_belongs_to_one_leader_and_term() {
        let tag = LeaseTag::new(LEADER, LeaseRequest::Promise, LeaseTag::UNIT, 0);
        let owners = (1..=20).flat_map(|id| (1..=200).map(move |term| (NodeId(id), Term(term))));
        assert!(owners.filter(|(id, term)| tag.is_of(*id, *term)).eq([LEADER]));
    }

    #[test]
    fn other_words_are_neither_tags_nor_echoes() {
        for word in [0, 1, u64::MAX, AppendResult::EXACT, 0x2100, 0x1400] {
            assert_eq!(LeaseTag::from_word(word), None, "{word:x}");
        }
        assert_eq!(LeaseTag::from_features(0x1101), None);
    }
}
