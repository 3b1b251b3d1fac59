//! The HTTP client under object_store. A request blocks its thread, as all callers of a store wait anyway.

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt;
use http::{Method, Request, Response, StatusCode, request, response};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, AsSendBody, Body};

use super::credentials::Expiry;
use super::early_refusal::EarlyRefusals;
use super::failure::{Failure, Kind, element};
use super::proxy::{self, AbsoluteForm, Proxies, Route};
use super::retry::Downloads;
use super::settings::Environment;
use super::tls::TlsConnector;
use crate::store::Patience;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The slowest supported link for uploads: 300 kbit/s. A download may take any time, as long as data keeps
/// arriving.
const BYTES_PER_SECOND_MIN: u64 = 37_500;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Limit for a response: more than any object or list has.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// A download notes its progress after this many bytes.
const PROGRESS_BYTES: u64 = 16 << 10;

/// Enough connections for all threads that prefetch objects.
const IDLE_CONNECTIONS: usize = 16;

/// Marks a page of a listing that is not the last. object_store relies only on the continuation token, which some
/// stores omit.
#[derive(Clone)]
pub struct Truncated;

/// An HTTP client with a connection pool for each [`Route`].
#[derive(Clone, Debug)]
pub struct Client {
    direct: Agent,
    tunnel: Agent,
    forward: Agent,
    proxies: Arc<Proxies>,
    downloads: Downloads,
    silence: Duration,
    /// For a client of a credential service, where it records what the answers say; `None` for a client of the bucket.
    expiry: Option<Expiry>,
}

impl Client {
    pub fn new(environment: &Environment, patience: Patience, downloads: Downloads) -> anyhow::Result<Self> {
        let tls = TlsConnector::new(environment, patience.warn)?;
        let proxies = Arc::new(Proxies::new(environment, patience.warn));
        let config = |proxy| {
            Agent::config_builder()
                .proxy(proxy)
                .http_status_as_error(false)
                .max_redirects(0)
                .max_idle_connections(IDLE_CONNECTIONS)
                .max_idle_connections_per_host(IDLE_CONNECTIONS)
                .timeout_connect(Some(CONNECT_TIMEOUT))
                .timeout_resolve(Some(RESOLVE_TIMEOUT))
                .build()
        };
        let connector = || {
            let tcp = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default());
            tcp.chain(tls.clone()).chain(EarlyRefusals)
        };
        Ok(Self {
            direct: Agent::with_parts(config(None), connector(), DefaultResolver::default()),
            tunnel: Agent::with_parts(config(proxies.for_tunnels()), connector(), DefaultResolver::default()),
            forward: Agent::with_parts(
                config(None),
                connector().chain(AbsoluteForm),
                DefaultResolver::default(),
            ),
            proxies,
            downloads,
            silence: patience.silence,
            expiry: None,
        })
    }

    /// A client for the credential service.
    pub fn for_credentials(&self, expiry: Expiry) -> Self {
        Self { expiry: Some(expiry), ..self.clone() }
    }

    fn exchange(&self, head: &request::Parts, body: &[u8]) -> Result<HttpResponse, Failure> {
        let route = self.proxies.route(&head.uri)?;
        let server = format!("{}{route}", proxy::host_and_port(&head.uri));
        let is_listing = head.uri.query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
        let failure = |error| Failure::of_transport(&server, &error);
        let (mut head, body) =
            self.receive(self.send(route, head.clone(), body).map_err(failure)?, failure)?;
        if !head.status.is_success() {
            let failure = Failure::of_answer(&server, &head, &String::from_utf8_lossy(&body));
            // object_store needs the other refusals of a credential service, to fall back to an older protocol.
            if self.expiry.is_none() || failure.kind() == Kind::Busy {
                return Err(failure);
            }
        } else if let Some(expiry) = &self.expiry {
            expiry.note(&String::from_utf8_lossy(&body));
        }
        if is_listing {
            let text = String::from_utf8_lossy(&body);
            // object_store would mistake any other document, such as a login page, for an empty bucket.
            if !["ListBucket", "ListObjects"].iter().any(|root| text.contains(root)) {
                let text =
                    format!("{server}: expected a listing of S3, found another page: check AWS_ENDPOINT_URL");
                return Err(Failure::new(Kind::Refused, text));
            }
            if element(&text, "IsTruncated") == Some("true") {
                head.extensions.insert(Truncated);
            }
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    fn receive(
        &self,
        response: Response<Body>,
        failure: impl Fn(ureq::Error) -> Failure,
    ) -> Result<(response::Parts, Vec<u8>), Failure> {
        let (head, mut body) = response.into_parts();
        let mut reader = body.with_config().limit(RESPONSE_BYTES_MAX).reader();
        let mut bytes = Vec::new();
        let is_range = head.status == StatusCode::PARTIAL_CONTENT;
        loop {
            match reader.by_ref().take(PROGRESS_BYTES).read_to_end(&mut bytes) {
                Ok(0) => return Ok((head, bytes)),
                Ok(_) if is_range => self.downloads.note_progress(),
                Ok(_) => {}
                Err(error) if is_range => return Err(failure(error.into()).after(bytes)),
                Err(error) if head.status.is_success() => return Err(failure(error.into())),
                Err(error) => return Err(failure(error.into()).within_refusal(head.status)),
            }
        }
    }

    fn send(
        &self,
        route: Route<'_>,
        mut head: request::Parts,
        body: &[u8],
    ) -> Result<Response<Body>, ureq::Error> {
        let agent = match route {
            Route::Direct => &self.direct,
            Route::Tunnel(_) => &self.tunnel,
            Route::Forward(proxy) => {
                proxy::address_to(proxy, &mut head)?;
                &self.forward
            }
        };
        // Allow time for the upload: the store cannot respond while the body is still in network buffers.
        let silence = self.silence + Duration::from_secs(body.len() as u64 / BYTES_PER_SECOND_MIN);
        if [Method::PUT, Method::POST].contains(&head.method) {
            run(agent, Request::from_parts(head, body), silence)
        } else {
            run(agent, Request::from_parts(head, ()), silence)
        }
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
        let body: Vec<u8> = body.into_data_stream().map_ok(Vec::from).try_concat().await?;
        // object_store does not retry this kind.
        self.exchange(&head, &body).map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

fn run(
    agent: &Agent,
    request: Request<impl AsSendBody>,
    silence: Duration,
) -> Result<Response<Body>, ureq::Error> {
    let request =
        agent.configure_request(request).timeout_per_read(Some(silence)).timeout_per_write(Some(silence));
    agent.run(request.build())
}
