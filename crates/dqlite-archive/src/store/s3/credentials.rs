//! The credentials of a role, which stay in use while they are valid.
//!
//! object_store renews them five minutes before they expire, and by itself would fail each request while it cannot.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};

use super::failure::element;

/// Credentials are not used this close to their expiry, since the store's clock may be ahead.
const EXPIRY_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// The pause after a failed renewal. Without it, each request would wait for a silent service, or load a busy one.
const RENEWAL_PAUSE: Duration = Duration::from_secs(20);

/// When the credentials in the service's last answer expire. object_store keeps that to itself.
#[derive(Clone, Debug, Default)]
pub struct Expiry(Arc<Mutex<Option<Timestamp>>>);

impl Expiry {
    /// Takes the time from an answer in XML or JSON. Answers without one are steps on the way to credentials.
    pub fn note(&self, answer: &str) {
        let in_json = || answer.split_once("\"Expiration\"")?.1.split('"').nth(1);
        if let Some(text) = element(answer, "Expiration").or_else(in_json) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = text.parse().ok();
        }
    }

    fn get(&self) -> Option<Timestamp> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub struct Credentials {
    issuer: AwsCredentialProvider,
    expiry: Expiry,
    last: Mutex<Option<Issued>>,
}

#[derive(Debug)]
struct Issued {
    credential: Arc<AwsCredential>,
    expires: Timestamp,
    /// When the last renewal failed.
    failed: Option<Instant>,
}

impl Credentials {
    /// `expiry` must get the answers of the issuer's service.
    pub fn new(issuer: AwsCredentialProvider, expiry: Expiry) -> Self {
        Self { issuer, expiry, last: Mutex::default() }
    }

    /// The last credentials, if they are still valid and `takes` them.
    fn valid(&self, takes: impl FnOnce(&mut Issued) -> bool) -> Option<Arc<AwsCredential>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let last = last.as_mut().filter(|it| it.expires.duration_since(Timestamp::now()) > EXPIRY_MARGIN)?;
        takes(last).then(|| Arc::clone(&last.credential))
    }
}

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        if let Some(credential) =
            self.valid(|last| last.failed.is_some_and(|at| at.elapsed() < RENEWAL_PAUSE))
        {
            return Ok(credential);
        }
        match self.issuer.get_credential().await {
            Ok(credential) => {
                let issued = |expires| Issued { credential: Arc::clone(&credential), expires, failed: None };
                *self.last.lock().unwrap_or_else(PoisonError::into_inner) = self.expiry.get().map(issued);
                Ok(credential)
            }
            Err(error) => {
                let note_failure = |last: &mut Issued| {
                    last.failed = Some(Instant::now());
                    true
                };
                self.valid(note_failure).ok_or(error)
            }
        }
    }
}
