//! HTTP proxies, chosen and used as curl does. ureq alone would take one proxy for all schemes, and ask it for a tunnel
//! to plain HTTP too, which proxies usually refuse.

use std::fmt;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Uri, request};
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};
use ureq::{Error, Proxy, ProxyProtocol};

use super::failure::{Failure, Kind};
use super::settings::Environment;

/// Entries of `no_proxy` for this machine.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.0/8", "::1"];

/// How a request reaches its server.
#[derive(Clone, Copy)]
pub enum Route<'a> {
    Direct,
    /// Through a tunnel opened with CONNECT.
    Tunnel(&'a Proxy),
    /// The proxy gets the request itself.
    Forward(&'a Proxy),
}

/// What follows the server's name in a message. It has no password.
impl fmt::Display for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Direct => Ok(()),
            Self::Tunnel(it) | Self::Forward(it) => {
                write!(f, " through the proxy {}:{}", it.host(), it.port())
            }
        }
    }
}

#[derive(Debug)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    /// The variable that would give `http`, if it is set to a proxy that cannot be used.
    unusable: Option<&'static str>,
    /// The value of `no_proxy`, in lower case.
    exceptions: String,
}

impl Proxies {
    pub fn new(environment: &Environment, warn: fn(&str)) -> Self {
        let value = |name: &str| environment.get(name).or(environment.get(&name.to_ascii_uppercase()));
        let proxy = |name: &str| {
            let is_http = |it: &Proxy| matches!(it.protocol(), ProxyProtocol::Http | ProxyProtocol::Https);
            let proxy = Proxy::new(value(name)?).ok().filter(is_http);
            if proxy.is_none() {
                warn(&format!("{name} is ignored: expected http://HOST:PORT or https://HOST:PORT"));
            }
            proxy
        };
        let all = proxy("all_proxy");
        let http = proxy("http_proxy").or(all.clone());
        Self {
            unusable: ["http_proxy", "all_proxy"]
                .into_iter()
                .find(|name| http.is_none() && value(name).is_some()),
            http,
            https: proxy("https_proxy").or(all),
            exceptions: value("no_proxy").unwrap_or_default().to_ascii_lowercase(),
        }
    }

    /// The proxy of every [`Route::Tunnel`].
    pub fn for_tunnels(&self) -> Option<Proxy> {
        self.https.clone()
    }

    /// Each scheme has its own proxy, and never takes the other's.
    pub fn route(&self, uri: &Uri) -> Result<Route<'_>, Failure> {
        if self.exceptions.split([',', ' ']).any(|entry| is_excepted(entry, uri)) {
            return Ok(Route::Direct);
        }
        if uri.scheme_str() == Some("https") {
            return Ok(self.https.as_ref().map_or(Route::Direct, Route::Tunnel));
        }
        if let Some(name) = self.unusable
            && !LOOPBACK.iter().any(|entry| is_excepted(entry, uri))
        {
            let text = format!(
                "{name}: expected http://HOST:PORT or https://HOST:PORT, found another proxy: to reach {} directly \
                 and without TLS, list it in no_proxy",
                host_and_port(uri)
            );
            return Err(Failure::new(Kind::Refused, text));
        }
        Ok(self.http.as_ref().map_or(Route::Direct, Route::Forward))
    }
}

/// The authority without a user and password.
pub fn host_and_port(uri: &Uri) -> &str {
    uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default()
}

/// Whether an entry of `no_proxy` covers the server.
fn is_excepted(entry: &str, uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']', '.']).to_ascii_lowercase();
    let (network, length) = entry.split_once('/').unwrap_or((entry, "128"));
    let same_bits = match (network.trim_matches(['[', ']']).parse(), host.parse()) {
        (Ok(IpAddr::V4(a)), Ok(IpAddr::V4(b))) => {
            Some((u128::from(a.to_bits() ^ b.to_bits()) << 96).leading_zeros())
        }
        (Ok(IpAddr::V6(a)), Ok(IpAddr::V6(b))) => Some((a.to_bits() ^ b.to_bits()).leading_zeros()),
        _ => None,
    };
    if let Some(same_bits) = same_bits {
        return length.parse().is_ok_and(|length: u32| length <= same_bits);
    }
    let domain = entry.trim_start_matches('*').trim_matches('.');
    host == domain
        || host.ends_with(&format!(".{domain}"))
        || host_and_port(uri).eq_ignore_ascii_case(entry)
        || entry.strip_prefix('*').is_some_and(|end| host.ends_with(end))
        || (entry.ends_with(['*', '.']) && host.starts_with(entry.trim_end_matches('*')))
}

/// Addresses a request to the proxy, with `/` and the whole URL as its path. [`AbsoluteForm`] removes that `/`.
pub fn address_to(proxy: &Proxy, head: &mut request::Parts) -> Result<(), http::Error> {
    head.headers.entry(HOST).or_insert(host_and_port(&head.uri).parse()?);
    if let Some(user) = proxy.username() {
        let pair = BASE64_STANDARD.encode(format!("{user}:{}", proxy.password().unwrap_or_default()));
        head.headers.insert(PROXY_AUTHORIZATION, format!("Basic {pair}").parse()?);
    }
    let scheme = if proxy.protocol() == ProxyProtocol::Https { "https" } else { "http" };
    head.uri = format!("{scheme}://{}:{}/{}", proxy.host(), proxy.port(), head.uri).parse()?;
    Ok(())
}

/// Makes connections whose request lines have a whole URL, which ureq cannot write.
#[derive(Debug)]
pub struct AbsoluteForm;

impl<In: Transport> Connector<In> for AbsoluteForm {
    type Out = ToProxy<In>;

    fn connect(&self, _: &ConnectionDetails<'_>, chained: Option<In>) -> Result<Option<Self::Out>, Error> {
        Ok(chained.map(|inner| ToProxy { inner, is_between_requests: true }))
    }
}

#[derive(Debug)]
pub struct ToProxy<T> {
    inner: T,
    /// Nothing is read before a request is sent whole, so the first write after a read has a request line.
    is_between_requests: bool,
}

impl<T: Transport> Transport for ToProxy<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, mut amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let output = self.inner.buffers().output();
        if std::mem::take(&mut self.is_between_requests)
            && let Some(slash) = output.iter().take(amount).position(|byte| *byte == b'/')
        {
            output.copy_within(slash + 1..amount, slash);
            amount -= 1;
        }
        self.inner.transmit_output(amount, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.is_between_requests = true;
        self.inner.await_input(timeout)
    }

    fn is_open(&mut self) -> bool {
        self.inner.is_open()
    }

    fn is_tls(&self) -> bool {
        self.inner.is_tls()
    }
}

#[cfg(test)]
mod tests {
    use super::{Environment, Proxies, Route, is_excepted};

    /// This only chooses routes; nothing is requested.
    #[test]
    fn plain_http_does_not_bypass_a_proxy_that_cannot_be_used() {
        let is_direct = |url: &str, no_proxy| {
            let variables = [
                ("AWS_ACCESS_KEY_ID", "a"),
                ("AWS_SECRET_ACCESS_KEY", "b"),
                ("ALL_PROXY", "socks5://127.0.0.1:1"),
                ("no_proxy", no_proxy),
            ];
            let environment = Environment::read(&variables.map(|(name, value)| (name.into(), value.into())));
            let proxies = Proxies::new(&environment.unwrap(), |_| {});
            let route = proxies.route(&url.parse().unwrap());
            route.map(|it| matches!(it, Route::Direct)).map_err(|failure| failure.to_string())
        };
        assert!(is_direct("http://s3.test", "").unwrap_err().starts_with("all_proxy: "));
        for (url, no_proxy) in
            [("http://s3.test", "s3.test"), ("https://s3.test", ""), ("http://[::1]:9", "")]
        {
            assert_eq!(is_direct(url, no_proxy), Ok(true), "{url}");
        }
    }

    #[test]
    fn exceptions_are_domains_addresses_and_networks() {
        for (url, covering, others) in [
            (
                "http://S3.lan.test:90",
                "* lan.test .lan.test *.test s3.lan.test. s3.lan.test:90",
                " an.test s3 s3.lan.test:9",
            ),
            (
                "http://192.0.2.130",
                "192.0.2.130 192.0.2.128/25 0.0.0.0/0 192.0.*",
                "192.0.2.13 192.0.2.0/25 ::/0",
            ),
            ("https://[::1]:90", "::1 [::1] ::/64", "::2 fc00::/7 ::1/x"),
        ] {
            let covers = |entry: &&str| is_excepted(entry, &url.parse().unwrap());
            assert_eq!(covering.split(' ').find(|it| !covers(it)), None, "{url}");
            assert_eq!(others.split(' ').find(covers), None, "{url}");
        }
    }
}
