//! The HTTP client under object_store. A request blocks its thread, as all callers of a store wait anyway.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use futures_util::TryStreamExt;
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

/// The system's CAs on Debian, Red Hat and SUSE, and on Alpine, macOS and FreeBSD.
const SYSTEM_CAS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Enough for the largest object at 300 kbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Limit for a response: more than any object or list has.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// As many as read ahead.
const IDLE_CONNECTIONS: usize = 16;

#[derive(Clone, Debug)]
pub struct Client(Agent);

impl Client {
    /// Trusts the CAs in this file, or else those of the system. The usual proxy variables apply.
    #[expect(deprecated, reason = "the provider with post-quantum algorithms is aws-lc-rs")]
    pub fn new(ca_file: Option<&str>) -> anyhow::Result<Self> {
        let certificates = match ca_file {
            Some(path) => certificates(path)?,
            None => SYSTEM_CAS.iter().find_map(|path| certificates(path).ok()).unwrap_or_default(),
        };
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&certificates))
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections(IDLE_CONNECTIONS)
            .max_idle_connections_per_host(IDLE_CONNECTIONS)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT));
        Ok(Self(config.build().new_agent()))
    }

    fn exchange(&self, head: http::request::Parts, body: Vec<u8>) -> Result<HttpResponse, ureq::Error> {
        let response = if [http::Method::PUT, http::Method::POST].contains(&head.method) {
            self.0.run(http::Request::from_parts(head, body))
        } else {
            self.0.run(http::Request::from_parts(head, ()))
        };
        let (head, mut body) = response?.into_parts();
        Ok(HttpResponse::from_parts(head, body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?.into()))
    }
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.into_data_stream().map_ok(Vec::from).try_concat().await?;
        self.exchange(head, body).map_err(|error| {
            // This kind is tried again. Every request of an archive may be repeated.
            let is_passing = matches!(error, ureq::Error::Io(_) | ureq::Error::Timeout(_));
            HttpError::new(if is_passing { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, error)
        })
    }
}

fn certificates(path: &str) -> anyhow::Result<Vec<Certificate<'static>>> {
    let text = std::fs::read(path).with_context(|| format!("cannot read the CAs in {path}"))?;
    let certificate = |item| if let Ok(PemItem::Certificate(it)) = item { Some(it) } else { None };
    let certificates: Vec<_> = parse_pem(&text).filter_map(certificate).collect();
    ensure!(!certificates.is_empty(), "{path}: certificates in PEM format expected");
    Ok(certificates)
}
