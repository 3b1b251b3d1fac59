//! The calls of a reader, and the node's answers. The first word of a frame is its kind.

/// Which version a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Newness {
    /// The node's newest.
    Local,
    /// The cluster's newest, by the node's lease.
    Leased,
    /// The one that the leader had from the first of these log entries to the second.
    Matching { entries: (u64, u64), digest: u64 },
}

/// Identifies a version of a database within one run of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VersionId {
    /// The instance of the database.
    pub instance: u64,
    /// The version's sequence number in that instance.
    pub number: u64,
}

/// Identifies the content of a database until the node restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VersionKey {
    pub id: VersionId,
    pub schema_epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PinnedVersion {
    pub key: VersionKey,
    /// The node's epoch.
    pub epoch: u64,
    /// No later log entry has contributed to the version.
    pub entry: u64,
    /// The version has all changes up to this log entry.
    pub includes: u64,
    pub digest: u64,
    pub n_pages: u32,
    pub page_size: u32,
}

/// A reader's request. The first four variants get no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaCall {
    /// Further calls are on this lane. Only for a node whose [`super::PinState`] has several.
    Lane(usize),
    /// Further calls on the lane are about this database.
    Open(String),
    /// Keep the versions from now on, for [`Newness::Matching`].
    Watch,
    /// The leader at this address has applied this entry.
    Hint { leader: String, index: u64, term: u64 },
    /// The reader has pages of `cached`.
    Pin { newness: Newness, cached: VersionKey },
    /// Pages of the pinned version, which has this ID. The answer has at least the first.
    Read { id: VersionId, pages: Vec<u32> },
    /// A page of any version, if no later one has changed it.
    ReadUnchanged { id: VersionId, page: u32 },
    /// Answered once the entry is applied, or after a moment.
    Wait { index: u64 },
    /// The leader's address.
    Leader,
    /// As [`Self::Read`], but answered with [`ReplicaAnswer::Addresses`] if the first page is in the page file. Only for a
    /// node that publishes a [`super::Field::AddressGeneration`].
    Locate { id: VersionId, pages: Vec<u32> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaAnswer {
    /// With the reason, if there is one to show.
    Failed(String),
    Bytes(Vec<u8>),
    /// `changed`: the pages that differ from the cached version; `None` if any may. `images` are those of the first ones.
    Pinned {
        version: PinnedVersion,
        changed: Option<Vec<u32>>,
        images: Vec<u8>,
    },
    /// The [block](super::ADDRESSES_PER_BLOCK) with the page's address. It is valid while the node publishes this generation.
    Addresses {
        generation: u64,
        block: Vec<u8>,
    },
}

impl ReplicaCall {
    pub(super) fn encode(&self) -> (Vec<u64>, &[u8]) {
        let words = match *self {
            Self::Lane(lane) => vec![16, lane as u64],
            Self::Open(ref database) => return (vec![0], database.as_bytes()),
            Self::Watch => vec![1],
            Self::Hint { ref leader, index, term } => return (vec![2, index, term], leader.as_bytes()),
            Self::Pin { newness, cached: VersionKey { id, schema_epoch } } => match newness {
                Newness::Local => vec![3, id.instance, id.number, schema_epoch, 0],
                Newness::Leased => vec![3, id.instance, id.number, schema_epoch, 1],
                Newness::Matching { entries, digest } => {
                    vec![3, id.instance, id.number, schema_epoch, 2, entries.0, entries.1, digest]
                }
            },
            Self::Read { id, ref pages } => with_pages(vec![4, id.instance, id.number], pages),
            Self::ReadUnchanged { id, page } => vec![5, id.instance, id.number, page.into()],
            Self::Wait { index } => vec![6, index],
            Self::Leader => vec![7],
            Self::Locate { id, ref pages } => with_pages(vec![8, id.instance, id.number], pages),
        };
        (words, &[])
    }

    pub(super) fn decode(words: &[u64], bytes: Vec<u8>) -> Option<Self> {
        let text = String::from_utf8(bytes).ok()?;
        Some(match *words {
            [16, lane] => Self::Lane(lane.try_into().ok()?),
            [0] => Self::Open(text),
            [1] => Self::Watch,
            [2, index, term] => Self::Hint { leader: text, index, term },
            [3, instance, number, schema_epoch, ref newness @ ..] => Self::Pin {
                newness: match *newness {
                    [0] => Newness::Local,
                    [1] => Newness::Leased,
                    [2, first, last, digest] => Newness::Matching { entries: (first, last), digest },
                    _ => return None,
                },
                cached: VersionKey { id: VersionId { instance, number }, schema_epoch },
            },
            [4, instance, number, ref pages @ ..] => {
                Self::Read { id: VersionId { instance, number }, pages: pages_in(pages)? }
            }
            [5, instance, number, page] => {
                Self::ReadUnchanged { id: VersionId { instance, number }, page: page.try_into().ok()? }
            }
            [6, index] => Self::Wait { index },
            [7] => Self::Leader,
            [8, instance, number, ref pages @ ..] => {
                Self::Locate { id: VersionId { instance, number }, pages: pages_in(pages)? }
            }
            _ => return None,
        })
    }
}

impl ReplicaAnswer {
    pub(super) fn encode(&self) -> (Vec<u64>, &[u8]) {
        match self {
            Self::Failed(reason) => (vec![0], reason.as_bytes()),
            Self::Bytes(bytes) => (vec![1], bytes),
            Self::Pinned { version, changed, images } => {
                let PinnedVersion { key, epoch, entry, includes, digest, n_pages, page_size } = *version;
                let mut words =
                    vec![2, key.id.instance, key.id.number, key.schema_epoch, epoch, entry, includes, digest];
                words.extend([n_pages, page_size, changed.is_some().into()].map(u64::from));
                (with_pages(words, changed.as_deref().unwrap_or_default()), images)
            }
            Self::Addresses { generation, block } => (vec![3, *generation], block),
        }
    }

    pub(super) fn decode(words: &[u64], bytes: Vec<u8>) -> Option<Self> {
        Some(match *words {
            [0] => Self::Failed(String::from_utf8(bytes).ok()?),
            [1] => Self::Bytes(bytes),
            [2, instance, number, schema_epoch, epoch, entry, includes, digest, ref rest @ ..] => {
                let [n_pages, page_size @ 512..=65536, is_listed, ref changed @ ..] = *pages_in(rest)? else {
                    return None;
                };
                let key = VersionKey { id: VersionId { instance, number }, schema_epoch };
                let version = PinnedVersion { key, epoch, entry, includes, digest, n_pages, page_size };
                Self::Pinned { version, changed: (is_listed == 1).then(|| changed.to_vec()), images: bytes }
            }
            [3, generation] => Self::Addresses { generation, block: bytes },
            _ => return None,
        })
    }
}

fn with_pages(mut words: Vec<u64>, pages: &[u32]) -> Vec<u64> {
    words.extend(pages.iter().copied().map(u64::from));
    words
}

fn pages_in(words: &[u64]) -> Option<Vec<u32>> {
    words.iter().map(|word| u32::try_from(*word).ok()).collect()
}
