//! The proxy of the other scheme, for a server that cannot be reached directly. Release 4 used either variable for both.
//!
//! Invariant: once a direct connection has worked, no outage sends requests to a proxy.

use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use http::{StatusCode, response};

use super::failure::{Failure, Kind, element};
use super::proxy::Route;

pub type Answer = (response::Parts, Vec<u8>);

#[derive(Debug)]
pub struct Fallback {
    is_unneeded: AtomicBool,
    /// The position of the route that worked last, which is tried first: a firewall may drop packets silently.
    preferred: AtomicUsize,
    warning: Once,
    warn: fn(&str),
}

impl Fallback {
    pub fn new(warn: fn(&str)) -> Self {
        Self { is_unneeded: false.into(), preferred: 0.into(), warning: Once::new(), warn }
    }

    /// Sends a request on the `usual` route, or on the `others`. If none works, the failure is that of the usual one.
    pub fn send<'a>(
        &self,
        server: &str,
        (usual, others): (Route<'a>, &[Route<'a>]),
        send: impl Fn(Route<'a>) -> Result<Answer, Failure>,
    ) -> Result<(Route<'a>, Answer), Failure> {
        let others = if self.is_unneeded.load(Relaxed) { &[] } else { others };
        let attempt = |(position, route): (usize, &Route<'a>)| {
            let outcome = send(*route);
            if is_from_server(*route, &outcome) {
                self.preferred.store(position, Relaxed);
                self.warning.call_once(|| {
                    (self.warn)(&format!(
                        "{server} cannot be reached directly, only{route}: set both http_proxy and https_proxy"
                    ));
                });
            } else if !outcome.as_ref().is_ok_and(|(head, _)| head.status == StatusCode::NOT_FOUND) {
                // Try the next route. A 404 is returned instead: the caller determines whether the proxy or the
                // store sent it.
                return None;
            }
            Some(outcome.map(|answer| (*route, answer)))
        };
        let preferred = self.preferred.load(Relaxed);
        let (before, after): (Vec<_>, Vec<_>) = (1..).zip(others).partition(|(at, _)| *at == preferred);
        before.into_iter().find_map(attempt).unwrap_or_else(|| match send(usual) {
            Err(failure) if failure.kind() == Kind::Unreachable => {
                after.into_iter().find_map(attempt).unwrap_or(Err(failure))
            }
            outcome => {
                self.is_unneeded.fetch_or(outcome.is_ok(), Relaxed);
                outcome.map(|answer| (usual, answer))
            }
        })
    }
}

/// Whether the request has passed through the proxy.
fn is_from_server(route: Route<'_>, outcome: &Result<Answer, Failure>) -> bool {
    match outcome {
        Ok((head, body)) => {
            matches!(route, Route::Tunnel(_))
                || head.status.is_success()
                || head.status == StatusCode::PRECONDITION_FAILED
                || element(&String::from_utf8_lossy(body), "Code").is_some()
        }
        Err(failure) => failure.kind() == Kind::Partial,
    }
}
