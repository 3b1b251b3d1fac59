//! Why a request failed: the one place that interprets the statuses and error codes of S3.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use http::StatusCode;
use http::response::Parts;

/// Limit for the store's own text when it is quoted in a message.
const QUOTE_CHARS_MAX: usize = 200;

/// The error codes of S3 and of credential services that call for another attempt, whatever their status.
const TRANSIENT_CODES: [&str; 8] = [
    "BadDigest",
    "IDPCommunicationError",
    "IncompleteBody",
    "RequestLimitExceeded",
    "RequestTimeout",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The store did not respond.
    Unreachable,
    /// Throttling, or a fault of the store.
    Busy,
    /// Another conditional write of the object is in progress.
    Conflict,
    /// The bucket exists, and the object does not.
    Missing,
    /// A 404 without an error code of S3. A proxy may send it while the store restarts.
    NotFound,
    /// The connection broke after a part of the requested range.
    Partial,
    Exists,
    /// The store lacks a feature that the request uses.
    Unsupported,
    /// The answer does not fit the request.
    Unexpected,
    /// A permanent failure, which only the operator can fix.
    Refused,
}

#[derive(Clone, Debug)]
pub struct Failure {
    kind: Kind,
    text: String,
    retry_after: Duration,
    received: Vec<u8>,
}

impl Failure {
    pub fn new(kind: Kind, text: String) -> Self {
        Self { kind, text, retry_after: Duration::ZERO, received: Vec::new() }
    }

    /// The same failure, after these bytes of a range had arrived.
    pub fn after(self, received: Vec<u8>) -> Self {
        if received.is_empty() || self.kind != Kind::Unreachable {
            return self;
        }
        Self { kind: Kind::Partial, received, ..self }
    }

    /// The same failure, in the body of a refusal. The kind stays, since it depends on the missing error code.
    pub fn within_refusal(self, status: StatusCode) -> Self {
        Self { text: format!("{}, after the status {status}", self.text), ..self }
    }

    pub fn received(&self) -> &[u8] {
        &self.received
    }

    /// The failure that the HTTP client has passed through object_store, or object_store's own.
    pub fn of(error: &object_store::Error) -> Self {
        let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
        let own = causes.find_map(|cause| cause.downcast_ref::<Self>()).cloned();
        own.unwrap_or_else(|| Self::new(Kind::Unexpected, error.to_string()))
    }

    /// Classifies a response whose status is not 2xx.
    pub fn of_answer(server: &str, head: &Parts, body: &str) -> Self {
        let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
        let status = head.status.as_u16();
        let code = element(body, "Code").unwrap_or_default();
        let kind = match (status, code) {
            (_, "NoSuchBucket") => Kind::Refused,
            (501, _) | (_, "NotImplemented") => Kind::Unsupported,
            (408 | 429 | 500.., _) => Kind::Busy,
            _ if TRANSIENT_CODES.contains(&code) => Kind::Busy,
            (404, "NoSuchKey") => Kind::Missing,
            (404, _) => Kind::NotFound,
            (304 | 412, _) => Kind::Exists,
            (409, _) => Kind::Conflict,
            (416, _) => Kind::Unexpected,
            _ => Kind::Refused,
        };
        let region = header("x-amz-bucket-region").or(element(body, "Region"));
        let is_wrong_region = matches!(status, 301 | 307) || code == "AuthorizationHeaderMalformed";
        let advice = match region {
            Some(region) if is_wrong_region => format!("set AWS_REGION={}", quote(region)),
            _ => advice(status, code).to_owned(),
        };
        let message = element(body, "Message").unwrap_or_default().trim_end_matches('.');
        let mut parts =
            vec![format!("{server} answers {}", head.status), quote(code), quote(message), advice];
        parts.retain(|part| !part.is_empty());
        let retry_after = header("retry-after").and_then(|seconds| seconds.parse().ok()).unwrap_or(0);
        Self { retry_after: Duration::from_secs(retry_after), ..Self::new(kind, parts.join(": ")) }
    }

    /// Classifies a request that got no complete response.
    pub fn of_transport(server: &str, error: &ureq::Error) -> Self {
        let (kind, text) = match error {
            ureq::Error::Io(error) => match error.get_ref().and_then(|it| it.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(reason)) => {
                    (Kind::Refused, format!("its certificate is refused ({reason}): check AWS_CA_BUNDLE"))
                }
                Some(rustls::Error::InvalidMessage(_)) => {
                    (Kind::Refused, "it does not speak TLS: check AWS_ENDPOINT_URL".to_owned())
                }
                _ => (Kind::Unreachable, error.to_string()),
            },
            ureq::Error::Timeout(_) => (Kind::Unreachable, "no answer in time".to_owned()),
            ureq::Error::HostNotFound
            | ureq::Error::ConnectionFailed
            | ureq::Error::ConnectProxyFailed(_)
            | ureq::Error::Protocol(_) => (Kind::Unreachable, error.to_string()),
            _ => (Kind::Refused, error.to_string()),
        };
        Self::new(kind, format!("{server}: {text}"))
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The pause that the store has asked for.
    pub fn retry_after(&self) -> Duration {
        self.retry_after
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for Failure {}

/// The text of the first XML element with this name. Names of objects cannot pass for one, since `<` is escaped there.
pub fn element<'a>(body: &'a str, name: &str) -> Option<&'a str> {
    Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim())
}

fn quote(text: &str) -> String {
    text.chars().map(|it| if it.is_control() { ' ' } else { it }).take(QUOTE_CHARS_MAX).collect()
}

fn advice(status: u16, code: &str) -> &'static str {
    match (status, code) {
        (_, "NoSuchBucket") => "create the bucket first",
        (_, "InvalidAccessKeyId") => "check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL",
        (_, "SignatureDoesNotMatch") => "check AWS_SECRET_ACCESS_KEY",
        (_, "ExpiredToken" | "InvalidToken") => "check AWS_SESSION_TOKEN",
        (_, "RequestTimeTooSkewed") => "check this machine's clock",
        (_, "AccessDenied") => "check the key's permissions",
        (301 | 302 | 307 | 308, _) => "check AWS_REGION and AWS_ENDPOINT_URL",
        _ => "",
    }
}
