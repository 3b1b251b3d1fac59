//! Changes to certificates while the node runs: reloads on SIGHUP, passes the expiry dates to the library, and closes
//! connections whose certificate is revoked after the handshake.

use std::sync::Arc;
use std::time::Duration;

use dqlite_wire::tls::front_end::Exchange;
use dqlite_wire::tls::{Configs, Expiry, Identity, Peer};
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::sync::watch::{self, Receiver};
use tokio::time::{sleep, timeout};

use super::front_end::confirm;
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
            match (timeout(CHECK_INTERVAL, hangups.notified()).await, &watched.certificate) {
                (Ok(()), Some(certificate)) => certificate.identity.reload(),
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
    let (Some(certificate), LibrarySocket::Private(name)) = (&network.certificate, &network.library_socket)
    else {
        return None;
    };
    let expiry = certificate.current().expiry;
    if sent != Some(expiry) {
        confirm(&mut connect_library(name).await.ok()?, &Exchange::expiry(expiry)).await.ok()?;
    }
    Some(expiry)
}

/// The node's certificate, with the revocation lists of its files as they change.
#[derive(Clone, Debug)]
pub struct Certificate {
    identity: Arc<Identity>,
    changes: Receiver<Arc<Configs>>,
}

impl Certificate {
    /// Begins to check the files.
    pub fn watch(identity: Arc<Identity>, runtime: &Handle) -> Self {
        let mut before = identity.current();
        let (sender, changes) = watch::channel(Arc::clone(&before));
        let watched = Arc::clone(&identity);
        runtime.spawn(async move {
            loop {
                sleep(CHECK_INTERVAL).await;
                let configs = watched.current();
                // A list that is still being written cannot be read either, so that must be found twice.
                let is_settled = !configs.revoked.is_unknown() || before.revoked.is_unknown();
                if is_settled && !Arc::ptr_eq(&configs, &sender.borrow()) {
                    sender.send_replace(Arc::clone(&configs));
                }
                before = configs;
            }
        });
        Self { identity, changes }
    }

    pub fn current(&self) -> Arc<Configs> {
        self.identity.current()
    }

    /// A future that completes when the certificate that the peer has just presented is revoked, or its CA.
    pub fn revocation(
        &self,
        peer: Peer,
        tcp: &TcpStream,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> impl Future<Output = ()> + use<> {
        let Self { identity, mut changes } = self.clone();
        let chain = chain.unwrap_or_default().to_vec();
        let admitted = UnixTime::now();
        let address = tcp.peer_addr().map(|address| address.ip());
        async move {
            let revokes = |configs: &Configs| configs.revokes(peer, &chain, admitted);
            // The last change may be older than the files with which the handshake was made. The sender is dropped only
            // at shutdown.
            let found = changes.wait_for(|configs| revokes(configs) && revokes(&identity.current())).await;
            if found.is_ok_and(|configs| !configs.revoked.is_unknown())
                && let Ok(address) = address
            {
                let direction = match peer {
                    Peer::Client => "from",
                    Peer::Server => "to",
                };
                log::info(format_args!(
                    "a connection {direction} {address} is closed: its certificate is revoked"
                ));
            }
        }
    }
}
