//! The sockets that this process has dialled for its nodes and their clients. A forked child must release its copies:
//! they would hide the parent's exit from the leader, which would keep the parent's write lock.
//!
//! The table maps each descriptor to its socket's inode, so it needs neither a lock nor removals.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};

/// Higher descriptors are not recorded.
const DESCRIPTORS_MAX: usize = 1 << 16;

static INODES: [AtomicU64; DESCRIPTORS_MAX] = [const { AtomicU64::new(0) }; DESCRIPTORS_MAX];

pub fn record(socket: impl AsFd) {
    if let Some((slot, inode)) = entry(socket.as_fd()) {
        slot.store(inode, Ordering::Release);
    }
}

/// This allocates nothing, so a forked child may call it.
pub fn is_recorded(socket: BorrowedFd<'_>) -> bool {
    entry(socket).is_some_and(|(slot, inode)| slot.load(Ordering::Acquire) == inode)
}

/// The socket's slot and inode. `None` if it has no slot, or the system assigns it no inode.
fn entry(socket: BorrowedFd<'_>) -> Option<(&'static AtomicU64, u64)> {
    let inode =
        u64::try_from(u128::from(rustix::fs::fstat(socket).ok()?.st_ino)).ok().filter(|inode| *inode != 0)?;
    Some((INODES.get(usize::try_from(socket.as_raw_fd()).ok()?)?, inode))
}
