//! Ends the open connections of certificates that are revoked after their handshake.

use std::sync::Arc;

use dqlite_wire::tls::{Configs, Identity};
use rustls::pki_types::UnixTime;
use tokio::net::TcpStream;
use tokio::sync::watch::{self, Receiver};
use tokio::time::sleep;
use tokio_rustls::server::TlsStream;

use super::renewal::CHECK;
use crate::messages::log;

/// The revocation lists of the node's files, as they change.
#[derive(Clone)]
pub struct Revocations(Receiver<Arc<Configs>>);

impl Revocations {
    /// Begins to check the files, on the current runtime.
    pub fn watch(identity: Arc<Identity>) -> Self {
        let (sender, receiver) = watch::channel(identity.current());
        tokio::spawn(async move {
            loop {
                sleep(CHECK).await;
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
            // The lists end only with the process.
            if self.0.wait_for(|configs| configs.revokes(&chain, admitted)).await.is_ok()
                && let Ok(from) = from
            {
                log::info(format_args!("a connection from {from} is closed: its certificate is revoked"));
            }
        }
    }
}
