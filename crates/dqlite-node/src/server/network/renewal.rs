//! Renewal of a running node's certificate: SIGHUP, and the dates of expiry that the library reports.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_wire::tls::Expiry;
use dqlite_wire::tls::front_end::Exchange;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::front_end::is_confirmed;
use super::{Inside, Network, reach};
use crate::settings::tls::log;

/// How often the files are checked for changes.
pub(super) const CHECK: Duration = Duration::from_secs(2);

/// Keeps SIGHUP from ending the process, also during a long start. It starts no thread.
pub fn survive_hangups() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _context = runtime.enter();
    // The handler stays for the life of the process.
    signal(SignalKind::hangup()).map(drop)
}

/// From now on SIGHUP reloads the certificate, and the library, which must run, knows its expiry.
pub fn watch(network: &Arc<Network>) -> io::Result<()> {
    let mut hangups = {
        let _context = network.runtime.enter();
        signal(SignalKind::hangup())?
    };
    let mut told = network.runtime.block_on(timeout_or_none(tell(network, None)));
    let watched = Arc::clone(network);
    network.runtime.spawn(async move {
        loop {
            match (timeout(CHECK, hangups.recv()).await, &watched.identity) {
                (Ok(None), _) => return,
                (Ok(Some(())), Some(identity)) => identity.reload(),
                (Ok(Some(())), None) => log("SIGHUP: there is no certificate to reload"),
                (Err(_), _) => {}
            }
            told = timeout_or_none(tell(&watched, told)).await;
        }
    });
    Ok(())
}

/// A busy library is told the next time.
async fn timeout_or_none(told: impl Future<Output = Option<Expiry>>) -> Option<Expiry> {
    timeout(CHECK, told).await.ok()?
}

/// Tells the library the dates, unless they are those that it was `told`. Returns what it has been told now.
async fn tell(network: &Network, told: Option<Expiry>) -> Option<Expiry> {
    let (Some(identity), Inside::Private(name)) = (&network.identity, &network.inside) else { return None };
    let expiry = identity.current().expiry;
    if told != Some(expiry) {
        // An older library refuses, and would do so again.
        is_confirmed(&mut reach(name).await.ok()?, &Exchange::expiry(expiry)).await.ok()?;
    }
    Some(expiry)
}
