//! Stacks for calls into SQLite: the thread's own, or a larger one that is mapped for the call.
//!
//! A mapped stack takes address space, and memory only as far as it is used. The call stays on its thread, so it keeps
//! thread-local state and locks, and works even if no more threads can be created.
//!
//! The first [`SQL_STACK_COMPILING_MAX`] bytes of a stack are for recursion that callbacks check. The rest holds the
//! levels of a [`Depth`]. Stacks grow downwards on all systems that this library supports.
#![expect(unsafe_code, reason = "maps stacks and switches to them")]

use std::cell::Cell;
use std::ffi::c_void;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr;

use super::codes::{self, SqlError};
use super::depth::Depth;
use crate::base::limits::{
    SQL_STACK_BYTES, SQL_STACK_BYTES_PER_LEVEL, SQL_STACK_COMPILING_MAX, SQL_STACK_KEPT_MAX,
    SQL_STACK_SPARE_MAX,
};
use crate::platform::{MAP_UNRESERVED, address_space_limit};

/// The part of a stack that holds no levels: checked recursion, and the frames around and between the levels.
const BASE_BYTES: usize = SQL_STACK_COMPILING_MAX + (512 << 10);

/// The inaccessible end of a mapped stack; a multiple of every page size.
const GUARD_BYTES: usize = 64 << 10;

/// A recursion cannot pass this many bytes of a stack without leaving a return address in them.
const PROBE_BYTES: usize = 8 << 10;

/// Mapped stacks have a multiple of this size, so that one can be reused while the schema grows.
const STEP_BYTES: usize = 4 << 20;

/// The levels that a thread of unknown stack size is trusted with.
const UNKNOWN_LEVELS: u64 = 512;

/// The stack that a thread is on.
#[derive(Clone, Copy)]
struct Bounds {
    /// The address below which SQLite must not begin anything more.
    floor: usize,
    /// The address below which a running statement is ended.
    end: usize,
    levels: u64,
}

impl Bounds {
    /// For a stack of this size that has hardly been used.
    fn from_here(bytes: usize) -> Self {
        Self {
            floor: address().saturating_sub(bytes.min(SQL_STACK_COMPILING_MAX)),
            end: address().saturating_sub(bytes / 4 * 3),
            levels: levels_in(bytes).max(UNKNOWN_LEVELS),
        }
    }
}

thread_local! {
    static BOUNDS: Cell<Bounds> = const { Cell::new(Bounds { floor: 0, end: 0, levels: UNKNOWN_LEVELS }) };
    /// The last mapped stack that holds little memory. With a large schema, short statements need one too.
    static KEPT: Cell<Option<Mapping>> = const { Cell::new(None) };
}

/// Records the stack size of the calling thread. Call it near the start of the thread.
pub fn set_stack(bytes: usize) {
    BOUNDS.set(Bounds::from_here(bytes));
}

/// Whether SQLite may begin another trigger, cascade, subquery or statement.
pub(super) fn may_begin() -> bool {
    address() >= BOUNDS.get().floor
}

/// Whether a running statement may continue.
pub(super) fn may_continue() -> bool {
    address() >= BOUNDS.get().end
}

/// Provides the stacks of one connection.
#[derive(Debug, Default)]
pub(super) struct Stacks {
    /// A stack that is too large to cache in the thread. It is held here between the rows of a statement.
    held: Option<Mapping>,
}

impl Stacks {
    /// Reserves a stack for `depth.linear` levels, and for as many of `depth.worst` as the process can spare.
    ///
    /// # Errors
    /// There is no address space for the former.
    pub(super) fn reserve(&mut self, depth: Depth) -> Result<Stack, SqlError> {
        let own = BOUNDS.get().levels;
        if depth.worst <= own {
            return Ok(Stack::new(None, depth));
        }
        let mut mapping = self.held.take().or_else(|| KEPT.take());
        let levels = |mapping: &Option<Mapping>| mapping.as_ref().map_or(own, |it| levels_in(it.bytes));
        if levels(&mapping) < depth.worst {
            for wanted in [depth.worst.min(levels_in(spare_bytes())).max(depth.linear), depth.linear] {
                if levels(&mapping) >= wanted {
                    break;
                }
                mapping = Mapping::new(bytes_for(wanted)).or(mapping);
            }
        }
        if levels(&mapping) < depth.linear {
            let text = format!(
                "out of memory: the statement and the schema need {} MiB of address space for the stack",
                bytes_for(depth.linear) >> 20
            );
            return Err(SqlError::new(codes::NOMEM, text));
        }
        Ok(Stack::new(mapping, depth))
    }

    /// Takes a stack back after a call.
    pub(super) fn put_back(&mut self, stack: Stack) {
        match stack.mapping {
            Some(mapping) if mapping.may_be_kept() => KEPT.set(Some(mapping)),
            Some(mapping) => self.held = Some(mapping),
            None => {}
        }
    }

    /// Frees the held stack, when no further row follows.
    pub(super) fn release(&mut self) {
        self.held = None;
    }
}

/// The stack for one call.
pub(super) struct Stack {
    /// `None` for the thread's own.
    mapping: Option<Mapping>,
    capacity: Depth,
}

impl Stack {
    fn new(mapping: Option<Mapping>, wanted: Depth) -> Self {
        let levels = mapping.as_ref().map_or(BOUNDS.get().levels, |it| levels_in(it.bytes));
        // Once part of the worst case has been denied, asking for more is pointless.
        let worst = if levels < wanted.worst { u64::MAX } else { levels };
        Self { mapping, capacity: Depth { linear: levels, worst } }
    }

    /// The depth beyond which [`Stacks::reserve`] would choose a larger stack.
    pub(super) fn capacity(&self) -> Depth {
        self.capacity
    }

    /// Runs `call` on this stack.
    pub(super) fn run<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let Some(mapping) = &self.mapping else { return call() };
        let own = BOUNDS.get();
        let bytes = mapping.bytes - GUARD_BYTES;
        let body = || {
            BOUNDS.set(Bounds::from_here(bytes));
            catch_unwind(AssertUnwindSafe(call))
        };
        // SAFETY: whole writable pages above a guard, which `&mut` keeps mapped and unshared. `body` does not unwind.
        let outcome = unsafe { psm::on_stack(mapping.start.cast::<u8>().add(GUARD_BYTES), bytes, body) };
        BOUNDS.set(own);
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

/// Anonymous pages that begin with a guard.
#[derive(Debug)]
struct Mapping {
    start: *mut c_void,
    bytes: usize,
    /// The process has enough address space for each thread to keep such a stack.
    is_affordable: bool,
}

impl Mapping {
    fn new(bytes: usize) -> Option<Self> {
        let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | MAP_UNRESERVED;
        // SAFETY: asks for new pages at an address of the system's choice.
        let start = unsafe { libc::mmap(ptr::null_mut(), bytes, libc::PROT_NONE, kind, -1, 0) };
        let is_affordable = bytes <= spare_bytes() / 4;
        if start == libc::MAP_FAILED {
            return None;
        }
        let mapping = Self { start, bytes, is_affordable };
        // SAFETY: both ranges are in the new mapping, which is larger than its guard.
        let code = unsafe {
            // After `mlockall` in the program, the system would fill all pages once they are accessible.
            libc::munlock(start, bytes);
            libc::mprotect(
                start.byte_add(GUARD_BYTES),
                bytes - GUARD_BYTES,
                libc::PROT_READ | libc::PROT_WRITE,
            )
        };
        (code == 0).then_some(mapping)
    }

    /// Whether calls have used at most [`SQL_STACK_KEPT_MAX`] bytes. Many views make every statement reserve far more
    /// than it uses, and a new mapping for each would double the cost of a short query.
    fn may_be_kept(&self) -> bool {
        static UNTOUCHED: [u8; PROBE_BYTES] = [0; PROBE_BYTES];
        let Some(offset) = self.bytes.checked_sub(SQL_STACK_KEPT_MAX + PROBE_BYTES) else { return true };
        // SAFETY: sizes are multiples of a step, so the range is above the guard and readable. No call runs on it.
        let probe = unsafe { std::slice::from_raw_parts(self.start.cast::<u8>().add(offset), PROBE_BYTES) };
        self.is_affordable && probe == UNTOUCHED
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped by `new`, and no call runs on it.
        unsafe { libc::munmap(self.start, self.bytes) };
    }
}

fn levels_in(bytes: usize) -> u64 {
    (bytes.saturating_sub(BASE_BYTES) / SQL_STACK_BYTES_PER_LEVEL) as u64
}

fn bytes_for(levels: u64) -> usize {
    let bytes = usize::try_from(levels).unwrap_or(usize::MAX).saturating_mul(SQL_STACK_BYTES_PER_LEVEL);
    let bytes = bytes.saturating_add(BASE_BYTES).max(SQL_STACK_BYTES);
    bytes.checked_next_multiple_of(STEP_BYTES).unwrap_or(usize::MAX)
}

/// The address space for worst-case levels, which hardly any statement reaches. Under a limit, the heap needs it more.
fn spare_bytes() -> usize {
    let share = address_space_limit().and_then(|bytes| usize::try_from(bytes / 16).ok());
    share.unwrap_or(usize::MAX).min(SQL_STACK_SPARE_MAX)
}

#[inline(never)]
fn address() -> usize {
    let here = 0_u8;
    ptr::from_ref(std::hint::black_box(&here)).addr()
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::{Depth, KEPT, Stacks, UNKNOWN_LEVELS, address, may_begin};

    #[test]
    fn a_call_beyond_the_threads_stack_runs_on_a_mapped_one_and_may_panic_there() {
        let mut stacks = Stacks::default();
        assert!(stacks.reserve(Depth::linear(UNKNOWN_LEVELS)).unwrap().mapping.is_none());
        let mut stack = stacks.reserve(Depth::linear(20_000)).unwrap();
        let mapping = stack.mapping.as_ref().map(|it| it.start.addr()..it.start.addr() + it.bytes).unwrap();
        assert!(mapping.len() > 20_000 << 10 && mapping.contains(&stack.run(address)));
        assert!(catch_unwind(AssertUnwindSafe(|| stack.run(|| panic!("planned")))).is_err());
        assert!(may_begin() && !mapping.contains(&address()));
    }

    fn recurse_to(end: usize) {
        if address() > end {
            recurse_to(end);
        }
        std::hint::black_box([1_u8; 512]);
    }

    #[test]
    fn a_thread_keeps_a_stack_unless_it_was_used_deeply_or_is_huge() {
        let mut stacks = Stacks::default();
        let is_wide = cfg!(target_pointer_width = "64");
        for (levels, used_mib, is_kept) in
            [(20_000, 16, true), (100_000, 1, is_wide), (100_000, 80, false), (1_100_000, 1, false)]
        {
            let mut stack = stacks.reserve(Depth::linear(levels)).unwrap();
            stack.run(|| recurse_to(address() - (used_mib << 20)));
            stacks.put_back(stack);
            assert_eq!((KEPT.take().is_some(), stacks.held.is_none()), (is_kept, is_kept), "{levels}");
            stacks.release();
        }
    }

    #[test]
    fn only_the_linear_bound_must_fit_the_address_space() {
        let mut stacks = Stacks::default();
        let stack = stacks.reserve(Depth { linear: 1000, worst: 1 << 50 }).unwrap();
        assert_eq!(stack.capacity().worst, u64::MAX);
        assert_eq!(stacks.reserve(Depth::linear(1 << 50)).err().map(|error| error.code), Some(7));
    }
}
