//! The parameters of one statement.
//!
//! SQLite compiles a statement again after each binding of a parameter that its plan depends on, as with `LIMIT ?`. So
//! integers stay bound between runs, and one that is the same in the next run is not bound again.
//!
//! Callers hold SQLite's lock.
#![expect(unsafe_code, reason = "calls SQLite")]

use std::ffi::c_int;
use std::ptr::NonNull;

use libsqlite3_sys as ffi;

use super::ValueRef;

/// A statement with more parameters keeps none of them.
const KEPT_MAX: usize = 32;

/// `SQLITE_UTF8` in the type that the call wants.
const UTF8: u8 = 1;

/// The value that is currently bound to a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bound {
    Null,
    Integer(i64),
    /// An integer of an earlier run. It becomes NULL unless it is bound before the next one.
    Kept(i64),
    Other,
}

#[derive(Debug)]
pub(super) struct Bindings {
    statement: NonNull<ffi::sqlite3_stmt>,
    /// One for each parameter, or none if the statement has too many to keep track of.
    values: Box<[Bound]>,
}

impl Bindings {
    /// # Safety
    /// The statement is new, and outlives the result.
    pub(super) unsafe fn new(statement: NonNull<ffi::sqlite3_stmt>) -> Self {
        // SAFETY: the caller's contract.
        let count = unsafe { ffi::sqlite3_bind_parameter_count(statement.as_ptr()) }.unsigned_abs() as usize;
        Self { statement, values: vec![Bound::Null; if count <= KEPT_MAX { count } else { 0 }].into() }
    }

    /// Binds a parameter, counted from 1. Returns whether SQLite has accepted it.
    pub(super) fn bind(&mut self, index: usize, value: ValueRef<'_>) -> bool {
        let known = index.checked_sub(1).and_then(|at| self.values.get_mut(at));
        let (is_kept, new) = match value {
            ValueRef::Integer(value) => {
                (known.as_deref() == Some(&Bound::Kept(value)), Bound::Integer(value))
            }
            _ => (false, Bound::Other),
        };
        // SAFETY: the statement is live.
        let is_bound = is_kept || unsafe { bind(self.statement, index, value) };
        if let Some(known) = known {
            *known = if is_bound { new } else { Bound::Other };
        }
        is_bound
    }

    /// For the next run all parameters are NULL, unless they are bound again.
    pub(super) fn clear(&mut self) {
        if self.values.is_empty() {
            // SAFETY: the statement is live.
            unsafe { ffi::sqlite3_clear_bindings(self.statement.as_ptr()) };
        }
        self.set_null(|value| value == Bound::Other);
        for value in &mut self.values {
            if let Bound::Integer(integer) = *value {
                *value = Bound::Kept(integer);
            }
        }
    }

    /// Sets kept integers that were not bound again to NULL. Call it just before the statement runs.
    pub(super) fn complete(&mut self) {
        self.set_null(|value| matches!(value, Bound::Kept(_)));
    }

    fn set_null(&mut self, is_due: impl Fn(Bound) -> bool) {
        for (index, value) in (1..).zip(&mut self.values) {
            // SAFETY: the statement is live.
            if is_due(*value) && unsafe { bind(self.statement, index, ValueRef::Null) } {
                *value = Bound::Null;
            }
        }
    }
}

/// # Safety
/// The statement is live.
unsafe fn bind(statement: NonNull<ffi::sqlite3_stmt>, index: usize, value: ValueRef<'_>) -> bool {
    let raw = statement.as_ptr();
    let index = c_int::try_from(index).unwrap_or(c_int::MAX);
    // SAFETY: the caller's contract; SQLite copies texts and blobs before it returns.
    let code = unsafe {
        let copy = ffi::SQLITE_TRANSIENT();
        match value {
            ValueRef::Integer(value) => ffi::sqlite3_bind_int64(raw, index, value),
            ValueRef::Float(value) => ffi::sqlite3_bind_double(raw, index, value),
            ValueRef::Text(text) => {
                let start = text.as_ptr().cast();
                let utf8 = UTF8;
                ffi::sqlite3_bind_text64(raw, index, start, text.len() as u64, copy, utf8)
            }
            ValueRef::Blob(blob) => {
                ffi::sqlite3_bind_blob64(raw, index, blob.as_ptr().cast(), blob.len() as u64, copy)
            }
            ValueRef::Null => ffi::sqlite3_bind_null(raw, index),
        }
    };
    code == ffi::SQLITE_OK
}
