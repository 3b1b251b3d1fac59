//! Changes to certificates while the node runs: reloads on SIGHUP, passes the expiry dates to the library, and closes
//! connections whose certificate is revoked after the handshake.

use std::sync::Arc;
use std::time::Duration;

use dqlite_wire::tls::front_end::Exchange;
use dqlite_wire::tls::{Configs, Expiry, Identity};
use rustls::pki_types::UnixTime;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::sync::watch::{self, Receiver};
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::front_end::is_confirmed;
use super::{LibrarySocket, Network, connect_library};
use crate::messages::{log, remark};

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Starts a task that reloads the certificate whenever `hangups` is notified, and keeps the library informed of its
/// expiry. The library must be running.
pub fn watch_renewals(network: &Arc<Network>, hangups: Arc<Notify>) {
    let mut sent = network.runtime.block_on(timeout_or_none(send_expiry(network, None)));
    let watched = Arc::clone(network);
    network.runtime.spawn(async move {
        loop {
            match (timeout(CHECK_INTERVAL, hangups.notified()).await, &watched.identity) {
                (Ok(()), Some(identity)) => identity.reload(),
                (Ok(()), None) => remark("SIGHUP: there is no certificate to reload"),
                (Err(_), _) => {}
            }
            sent = timeout_or_none(send_expiry(&watched, sent)).await;
        }
    });
}

/// Returns `None` if the library is too busy to answer, so that the next round sends the dates again.
async fn timeout_or_none(sent: impl Future<Output = Option<Expiry>>) -> Option<Expiry> {
    timeout(CHECK_INTERVAL, sent).await.ok()?
}

/// Sends the expiry dates to the library, unless they equal `sent`. Returns the dates that it has now been sent.
async fn send_expiry(network: &Network, sent: Option<Expiry>) -> Option<Expiry> {
    let (Some(identity), LibrarySocket::Private(name)) = (&network.identity, &network.library_socket) else {
        return None;
    };
    let expiry = identity.current().expiry;
    if sent != Some(expiry) {
        // Treat a refusal as sent: it comes from an older library, which would refuse again.
        is_confirmed(&mut connect_library(name).await.ok()?, &Exchange::expiry(expiry)).await.ok()?;
    }
    Some(expiry)
}

/// The revocation lists of the node's files, as they change.
#[derive(Clone)]
pub struct Revocations(Receiver<Arc<Configs>>);

impl Revocations {
    /// Begins to check the files, on the current runtime.
    pub fn watch(identity: Arc<Identity>) -> Self {
        let (sender, receiver) = watch::channel(identity.current());
        tokio::spawn(async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                let configs = identity.current();
                if !Arc::ptr_eq(&configs, &sender.borrow()) {
                    sender.send_replace(configs);
                }
            }
        });
        Self(receiver)
    }

    /// A future that completes when the certificate of this client is revoked, or its CA.
    pub fn of(mut self, client: &TlsStream<TcpStream>) -> impl Future<Output = ()> + use<> {
        let (tcp, tls) = client.get_ref();
        let chain = tls.peer_certificates().unwrap_or_default().to_vec();
        let admitted = UnixTime::now();
        let from = tcp.peer_addr().map(|address| address.ip());
        async move {
            // The sender is dropped only at shutdown.
            if self.0.wait_for(|configs| configs.revokes(&chain, admitted)).await.is_ok()
                && let Ok(from) = from
            {
                log::info(format_args!("a connection from {from} is closed: its certificate is revoked"));
            }
        }
    }
}
