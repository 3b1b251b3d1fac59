//! Logs to standard error, because the program cannot reach this library's `log` crate.

use std::fmt::Display;
use std::sync::Once;
use std::{io, panic};

use dqlite::admin::{LogFormat, install_log};
use dqlite_server::messages::progress::Progress;
use dqlite_server::messages::{MessageKind, Sink};
use log::{Level, LevelFilter};

/// The default level, numbered as in `LIBDQLITE_TRACE`.
const WARN: u64 = 3;

/// Installs the logger and the panic hook. Only the first call has an effect.
pub fn install() {
    install_log(std::env::var_os("LIBDQLITE_TRACE").is_none().then_some(WARN), LogFormat::Plain);
    dqlite_server::messages::install(&LibraryLog);
    static HOOK: Once = Once::new();
    HOOK.call_once(explain_closed_descriptors);
}

/// uWSGI closes all descriptors before it executes itself again, and tokio panics if its polling descriptor is among
/// them. The hook belongs to this library's own copy of the standard library.
fn explain_closed_descriptors() {
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let is_closed = io::Error::last_os_error().raw_os_error() == Some(libc::EBADF);
        if is_closed && std::thread::current().name() == Some("dqlite-network") {
            log::warn!(target: "dqlite", "the program has closed the node's file descriptors, which ends it like a crash");
        } else {
            usual(info);
        }
    }));
}

struct LibraryLog;

impl Progress for LibraryLog {}

impl Sink for LibraryLog {
    fn configure(&self, level: Option<u64>) {
        log::set_max_level(match level {
            None => return,
            Some(0) => LevelFilter::Trace,
            Some(1) => LevelFilter::Debug,
            Some(2) => LevelFilter::Info,
            Some(WARN) => LevelFilter::Warn,
            Some(_) => LevelFilter::Error,
        });
    }

    fn write(&self, kind: MessageKind, text: &dyn Display) {
        log::log!(target: "dqlite", Level::from(kind), "{text}");
    }

    fn progress(&self, _what: &'static str) -> Box<dyn Progress> {
        Box::new(Self)
    }
}
