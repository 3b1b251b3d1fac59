//! A tunnel through `http_proxy`, for a server with TLS that cannot be reached directly. The proxy cannot read what
//! passes through it.
//!
//! Invariant: once a direct connection has worked, no outage sends requests to a proxy.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::response;

use super::failure::{Failure, Kind};
use super::proxy::Route;

pub type Answer = (response::Parts, Vec<u8>);

#[derive(Debug)]
pub struct Fallback {
    is_unneeded: AtomicBool,
    /// The tunnel has worked, so it is tried first: a firewall may drop packets silently.
    is_preferred: AtomicBool,
    warn: fn(&str),
}

impl Fallback {
    pub fn new(warn: fn(&str)) -> Self {
        Self { is_unneeded: false.into(), is_preferred: false.into(), warn }
    }

    /// Sends a request on the `usual` route, or through the `tunnel`. If neither works, the failure is that of the usual
    /// one.
    pub fn send<'a>(
        &self,
        server: &str,
        (usual, tunnel): (Route<'a>, Option<Route<'a>>),
        send: impl Fn(Route<'a>) -> Result<Answer, Failure>,
    ) -> Result<(Route<'a>, Answer), Failure> {
        let tunnel = tunnel.filter(|_| !self.is_unneeded.load(Relaxed));
        let attempt = |route: Route<'a>| {
            let outcome = send(route);
            if outcome.as_ref().is_err_and(|failure| failure.kind() != Kind::Partial) {
                return None;
            }
            if !self.is_preferred.swap(true, Relaxed) {
                (self.warn)(&format!(
                    "{server} cannot be reached directly, only{route}: set both http_proxy and https_proxy"
                ));
            }
            Some(outcome.map(|answer| (route, answer)))
        };
        let (before, after) = if self.is_preferred.load(Relaxed) { (tunnel, None) } else { (None, tunnel) };
        before.and_then(attempt).unwrap_or_else(|| match send(usual) {
            Err(failure) if failure.kind() == Kind::Unreachable => {
                after.and_then(attempt).unwrap_or(Err(failure))
            }
            outcome => {
                self.is_unneeded.fetch_or(outcome.is_ok(), Relaxed);
                outcome.map(|answer| (usual, answer))
            }
        })
    }
}
