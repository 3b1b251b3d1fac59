//! Ends the open connections of certificates that are revoked after their handshake.

use std::sync::Arc;

use dqlite_wire::tls::{Identity, Revoked};
use tokio::net::TcpStream;
use tokio::sync::watch::{self, Receiver};
use tokio::time::sleep;
use tokio_rustls::server::TlsStream;

use super::renewal::CHECK;
use crate::terminal::log;

/// The revocation lists of the node's files, as they change.
#[derive(Clone)]
pub struct Revocations(Receiver<Arc<Revoked>>);

impl Revocations {
    /// Begins to check the files, on the current runtime.
    pub fn watch(identity: Arc<Identity>) -> Self {
        let (sender, receiver) = watch::channel(Arc::clone(&identity.current().revoked));
        tokio::spawn(async move {
            loop {
                sleep(CHECK).await;
                let revoked = Arc::clone(&identity.current().revoked);
                if !Arc::ptr_eq(&revoked, &sender.borrow()) {
                    sender.send_replace(revoked);
                }
            }
        });
        Self(receiver)
    }

    /// A future that completes when the certificate of this client is revoked.
    pub fn of(mut self, client: &TlsStream<TcpStream>) -> impl Future<Output = ()> + use<> {
        let (tcp, tls) = client.get_ref();
        let certificate =
            tls.peer_certificates().and_then(<[_]>::first).map(|der| der.to_vec()).unwrap_or_default();
        let from = tcp.peer_addr().map(|address| address.ip());
        async move {
            // The lists end only with the process.
            if self.0.wait_for(|revoked| revoked.contains(&certificate)).await.is_ok()
                && let Ok(from) = from
            {
                log::info(format_args!("a connection from {from} is closed: its certificate is revoked"));
            }
        }
    }
}
