//! Names of the main files in a cluster that this process has open. They tell which journals are in memory: the stub
//! may be gone by then, or unreadable.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// One for each connection; those of closed ones are dead.
static OPEN: Mutex<Vec<Weak<str>>> = Mutex::new(Vec::new());

fn names() -> MutexGuard<'static, Vec<Weak<str>>> {
    OPEN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Notes that a main file is open, for as long as the result lives.
pub fn note(name: &str) -> Arc<str> {
    let name = Arc::from(name);
    let mut names = names();
    names.retain(|name| name.strong_count() > 0);
    names.push(Arc::downgrade(&name));
    name
}

/// Whether a main file of this name is open.
pub fn is_open(name: &str) -> bool {
    names().iter().filter_map(Weak::upgrade).any(|open| *open == *name)
}

/// Whether this is the name of a journal of an open main file.
pub fn is_journal(name: &str) -> bool {
    ["-journal", "-wal"].iter().any(|suffix| name.strip_suffix(suffix).is_some_and(is_open))
}

#[cfg(test)]
mod tests {
    use super::{is_journal, is_open, note};

    #[test]
    fn a_name_is_known_until_its_last_connection_is_closed() {
        let first = note("/a");
        let second = note("/a");
        drop(first);
        assert!(is_open("/a") && is_journal("/a-journal") && is_journal("/a-wal"));
        assert!(!is_open("/a-journal") && !is_journal("/a") && !is_journal("/b-journal"));
        drop(second);
        assert!(!is_open("/a") && !is_journal("/a-journal"));
    }
}
