//! Renewal of a running node's certificate: SIGHUP, and the dates of expiry that the library reports.

use std::sync::Arc;
use std::time::Duration;

use dqlite_wire::tls::Expiry;
use dqlite_wire::tls::front_end::Exchange;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::front_end::is_confirmed;
use super::{Inside, Network, reach};
use crate::settings::tls::log;

/// How often the files are checked for changes.
pub(super) const CHECK: Duration = Duration::from_secs(2);

/// From now on each of `hangups` reloads the certificate, and the library, which must run, knows its expiry.
pub fn watch(network: &Arc<Network>, hangups: Arc<Notify>) {
    let mut told = network.runtime.block_on(timeout_or_none(tell(network, None)));
    let watched = Arc::clone(network);
    network.runtime.spawn(async move {
        loop {
            match (timeout(CHECK, hangups.notified()).await, &watched.identity) {
                (Ok(()), Some(identity)) => identity.reload(),
                (Ok(()), None) => log("SIGHUP: there is no certificate to reload"),
                (Err(_), _) => {}
            }
            told = timeout_or_none(tell(&watched, told)).await;
        }
    });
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
