//! HTTP proxies, chosen and used as curl does. ureq alone would take one proxy for all schemes, and ask it for a tunnel
//! to plain HTTP too, which proxies usually refuse.

use std::fmt;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Uri, request};
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, NextTimeout, Transport};
use ureq::{Error, Proxy, ProxyProtocol};

use super::settings::Environment;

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
                warn(&format!("{name} is ignored: http://HOST:PORT or https://HOST:PORT expected"));
            }
            proxy
        };
        let all = proxy("all_proxy");
        Self {
            http: proxy("http_proxy").or(all.clone()),
            https: proxy("https_proxy").or(all),
            exceptions: value("no_proxy").unwrap_or_default().to_ascii_lowercase(),
        }
    }

    /// The proxy of every [`Route::Tunnel`].
    pub fn for_tunnels(&self) -> Option<Proxy> {
        self.https.clone().or(self.http.clone())
    }

    /// The usual route, and those through the proxy of the other scheme, if only that one is set.
    pub fn routes(&self, uri: &Uri) -> (Route<'_>, Vec<Route<'_>>) {
        let is_direct = self.exceptions.split([',', ' ']).any(|entry| is_excepted(entry, uri));
        if is_direct {
            return (Route::Direct, Vec::new());
        }
        match (uri.scheme_str() == Some("https"), &self.http, &self.https) {
            (_, None, None) => (Route::Direct, Vec::new()),
            (true, _, Some(own)) => (Route::Tunnel(own), Vec::new()),
            (false, Some(own), _) => (Route::Forward(own), Vec::new()),
            (true, Some(other), None) => (Route::Direct, vec![Route::Tunnel(other)]),
            (false, None, Some(other)) => (Route::Direct, vec![Route::Tunnel(other), Route::Forward(other)]),
        }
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
    use super::is_excepted;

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
