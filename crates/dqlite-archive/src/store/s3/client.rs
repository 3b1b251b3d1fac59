//! The HTTP client under object_store. A request blocks its thread, as all callers of a store wait anyway.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::TryStreamExt;
use http::{Method, Request, request, response};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, AsSendBody};

use super::failure::{Failure, Kind, element};
use super::proxy::{self, AbsoluteForm, Proxies, Route};
use super::settings::Environment;
use super::tls::TlsConnector;
use crate::store::Patience;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The slowest link that works: 300 kbit/s.
const BYTES_PER_SECOND_MIN: u64 = 37_500;

/// Enough for the largest object on that link.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Limit for a response: more than any object or list has.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;

/// As many as read ahead.
const IDLE_CONNECTIONS: usize = 16;

/// Marks a page of a listing that is not the last. object_store goes only by the token, which some stores leave out.
#[derive(Clone)]
pub struct Truncated;

/// It has a pool of connections for each [`Route`].
#[derive(Clone, Debug)]
pub struct Client {
    direct: Agent,
    tunnel: Agent,
    forward: Agent,
    proxies: Arc<Proxies>,
    silence: Duration,
    is_for_bucket: bool,
}

impl Client {
    pub fn new(environment: &Environment, patience: Patience) -> anyhow::Result<Self> {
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
                .timeout_global(Some(REQUEST_TIMEOUT))
                .build()
        };
        let connector =
            || ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(tls.clone());
        Ok(Self {
            direct: Agent::with_parts(config(None), connector(), DefaultResolver::default()),
            tunnel: Agent::with_parts(config(proxies.for_https()), connector(), DefaultResolver::default()),
            forward: Agent::with_parts(
                config(None),
                connector().chain(AbsoluteForm),
                DefaultResolver::default(),
            ),
            proxies,
            silence: patience.silence,
            is_for_bucket: false,
        })
    }

    /// A client that turns the refusals of S3 into a [`Failure`].
    pub fn for_bucket(self) -> Self {
        Self { is_for_bucket: true, ..self }
    }

    fn exchange(&self, head: request::Parts, body: Vec<u8>) -> Result<HttpResponse, Failure> {
        let route = self.proxies.route(&head.uri);
        let server = format!("{}{route}", proxy::host_and_port(&head.uri));
        let is_listing = head.uri.query().is_some_and(|query| query.split('&').any(|it| it == "list-type=2"));
        let (mut head, body) =
            self.send(route, head, body).map_err(|it| Failure::of_transport(&server, &it))?;
        if self.is_for_bucket && !head.status.is_success() {
            return Err(Failure::of_answer(&server, &head, &String::from_utf8_lossy(&body)));
        }
        if is_listing {
            let text = String::from_utf8_lossy(&body);
            // object_store would take any other document, such as a login page, for an empty bucket.
            if !["ListBucket", "ListObjects"].iter().any(|root| text.contains(root)) {
                let text =
                    format!("{server}: a listing of S3 expected, found another page: check AWS_ENDPOINT_URL");
                return Err(Failure::new(Kind::Refused, text));
            }
            if element(&text, "IsTruncated") == Some("true") {
                head.extensions.insert(Truncated);
            }
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    fn send(&self, route: Route<'_>, mut head: request::Parts, body: Vec<u8>) -> Result<Answer, ureq::Error> {
        let agent = match route {
            Route::Direct => &self.direct,
            Route::Tunnel(_) => &self.tunnel,
            Route::Forward(proxy) => {
                proxy::address_to(proxy, &mut head)?;
                &self.forward
            }
        };
        // The store is silent while the body is still in buffers on its way.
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
        let body = body.into_data_stream().map_ok(Vec::from).try_concat().await?;
        // object_store does not retry this kind.
        self.exchange(head, body).map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

type Answer = (response::Parts, Vec<u8>);

fn run(agent: &Agent, request: Request<impl AsSendBody>, silence: Duration) -> Result<Answer, ureq::Error> {
    let request =
        agent.configure_request(request).timeout_per_read(Some(silence)).timeout_per_write(Some(silence));
    let (head, mut body) = agent.run(request.build())?.into_parts();
    Ok((head, body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?))
}
