//! Parses the addresses that a program passes.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;

use crate::platform;

/// Default port of an address without one.
pub const DEFAULT_PORT: u16 = 8080;

/// Longest name of an abstract socket, in bytes: the limit of the system's address structure.
pub const ABSTRACT_NAME_BYTES_MAX: usize = 107;

/// An address in the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// An IP address and a port.
    Ip(SocketAddr),
    /// A host by its name, and a port.
    Host(String, u16),
}

/// An address to bind to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindAddress {
    /// A network address; port 0 lets the kernel choose.
    Network(Place),
    /// An abstract Unix socket of this name, or the socket file that stands for it.
    Abstract(Vec<u8>),
    /// An abstract socket with a name that the system chooses.
    Autobind,
}

/// Reason why a text is not an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressError {
    what: &'static str,
    found: String,
}

impl AddressError {
    fn new(what: &'static str, found: &[u8]) -> Self {
        Self { what, found: String::from_utf8_lossy(found).into_owned() }
    }
}

impl fmt::Display for AddressError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "address: expected {}, found '{}'", self.what, self.found)
    }
}

impl std::error::Error for AddressError {}

/// Parses the text of `dqlite_node_set_bind_address`.
///
/// # Errors
/// The text is none of `@`, `@NAME` and what [`parse_place`] parses.
pub fn parse_bind(text: &[u8]) -> Result<BindAddress, AddressError> {
    match text.strip_prefix(b"@") {
        Some([]) => Ok(BindAddress::Autobind),
        Some(name) if name.len() <= ABSTRACT_NAME_BYTES_MAX => Ok(BindAddress::Abstract(name.to_vec())),
        Some(name) => Err(AddressError::new("an abstract name of at most 107 bytes", name)),
        None => parse_place(text).map(BindAddress::Network),
    }
}

impl Place {
    /// Resolves the address now, on the caller's thread. Looking up a name may take as long as the system needs.
    ///
    /// # Errors
    /// The system knows no such name.
    pub fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        match self {
            Self::Ip(address) => Ok(vec![*address]),
            Self::Host(name, port) => (name.as_str(), *port).to_socket_addrs().map(Iterator::collect),
        }
    }

    /// Resolves the address of another node. A name whose look-up is slow or fails keeps its last good addresses;
    /// one that has none is awaited for `patience`.
    pub(super) fn resolve_within(&self, patience: Duration) -> io::Result<Vec<SocketAddr>> {
        match self {
            Self::Ip(address) => Ok(vec![*address]),
            Self::Host(name, port) => dqlite_os::resolver::resolve(&format!("{name}:{port}"), patience),
        }
    }
}

/// Parses an IP address or the name of a host, with or without a port.
///
/// # Errors
/// The text is none of `[ADDR]:PORT`, `ADDR.WITH.DOTS[:PORT]` and `ADDR`, all numeric, nor `NAME[:PORT]`.
pub fn parse_place(text: &[u8]) -> Result<Place, AddressError> {
    let whole = std::str::from_utf8(text).map_err(|_| AddressError::new("text", text))?;
    let (name, port) = whole.split_once(':').map_or((whole, None), |(name, port)| (name, Some(port)));
    if is_host_name(name) && port.is_none_or(|port| !port.contains(':')) {
        let port = port.map_or(Ok(DEFAULT_PORT), parse_port)?;
        return Ok(Place::Host(name.to_owned(), port));
    }
    parse_ip(whole).map(Place::Ip)
}

/// Whether the system may resolve this name. A name's last part is never a number: a text that ends with one
/// was meant as an address.
fn is_host_name(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let mut labels = text.strip_suffix('.').unwrap_or(text).split('.');
    let is_number = |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    labels.clone().all(|label| !label.starts_with('-') && label.bytes().all(fits) && !label.is_empty())
        && labels.next_back().is_some_and(|last| !is_number(last))
}

fn parse_ip(whole: &str) -> Result<SocketAddr, AddressError> {
    if let Some(rest) = whole.strip_prefix('[') {
        let (host, port) =
            rest.split_once("]:").ok_or_else(|| AddressError::new("[ADDRESS]:PORT", whole.as_bytes()))?;
        return socket_address(host, parse_port(port)?);
    }
    // An address with a dot is not an IPv6 one here: what follows its first colon is the port.
    match whole.split_once(':') {
        Some((host, port)) if whole.contains('.') => socket_address(host, parse_port(port)?),
        _ => socket_address(whole, DEFAULT_PORT),
    }
}

/// An empty port means that the kernel chooses one.
fn parse_port(text: &str) -> Result<u16, AddressError> {
    if text.is_empty() {
        return Ok(0);
    }
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(port) if digits => Ok(port),
        _ => Err(AddressError::new("a port from 0 to 65535", text.as_bytes())),
    }
}

fn socket_address(host: &str, port: u16) -> Result<SocketAddr, AddressError> {
    if let Some(v4) = parse_ipv4(host) {
        return Ok(SocketAddr::V4(SocketAddrV4::new(v4, port)));
    }
    let (address, scope) = match host.split_once('%') {
        Some((address, scope)) => (address, scope_id(scope)),
        None => (host, Some(0)),
    };
    match (Ipv6Addr::from_str(address), scope) {
        (Ok(v6), Some(scope)) => Ok(SocketAddr::V6(SocketAddrV6::new(v6, port, 0, scope))),
        _ => Err(AddressError::new("an IP address or the name of a host", host.as_bytes())),
    }
}

/// A network interface, by number or by name.
fn scope_id(text: &str) -> Option<u32> {
    text.parse().ok().or_else(|| platform::interface_index(text))
}

/// The forms that `inet_aton` takes: one to four parts, each decimal, octal or hexadecimal, the last one
/// filling what is left of the 32 bits.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut parts = text.split('.').rev().map(parse_part);
    let last = parts.next()??;
    let leading = parts.rev().collect::<Option<Vec<u32>>>()?;
    if leading.len() > 3 || leading.iter().any(|part| *part > 255) {
        return None;
    }
    let mut high = 0_u64;
    let mut free_bits = 32_u32;
    for part in leading {
        free_bits -= 8;
        high |= u64::from(part) << free_bits;
    }
    if u64::from(last) >= 1 << free_bits {
        return None;
    }
    u32::try_from(high | u64::from(last)).ok().map(Ipv4Addr::from_bits)
}

fn parse_part(text: &str) -> Option<u32> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (text.get(2..)?, 16),
        [b'0', _, ..] => (text.get(1..)?, 8),
        _ => (text, 10),
    };
    // `from_str_radix` would take a sign.
    if !digits.starts_with(|first: char| first.is_ascii_hexdigit()) {
        return None;
    }
    u32::from_str_radix(digits, radix).ok()
}

#[cfg(test)]
mod tests {
    use super::{BindAddress, Place, parse_bind};

    fn parsed(text: &str) -> String {
        match parse_bind(text.as_bytes()) {
            Ok(BindAddress::Network(Place::Ip(address))) => address.to_string(),
            Ok(BindAddress::Network(Place::Host(name, port))) => format!("host {name}, port {port}"),
            Ok(BindAddress::Abstract(name)) => format!("abstract {}", String::from_utf8_lossy(&name)),
            Ok(BindAddress::Autobind) => "autobind".to_owned(),
            Err(_) => "refused".to_owned(),
        }
    }

    #[test]
    fn every_form_of_the_bind_table_means_what_the_c_library_takes_it_for() {
        for (text, meaning) in [
            ("@", "autobind"),
            ("@a/b", "abstract a/b"),
            ("@bad name", "abstract bad name"),
            ("[::1]:21109", "[::1]:21109"),
            ("[127.0.0.1]:5", "127.0.0.1:5"),
            ("[::1%7]:5", "[::1%7]:5"),
            (if cfg!(target_os = "linux") { "[fe80::1%lo]:5" } else { "[fe80::1%1]:5" }, "[fe80::1%1]:5"),
            ("[::1]", "refused"),
            ("[::1:5", "refused"),
            ("127.0.0.1", "127.0.0.1:8080"),
            ("127.0.0.1:21110", "127.0.0.1:21110"),
            ("127.0.0.1:21110:5", "refused"),
            ("127.1:21111", "127.0.0.1:21111"),
            ("0x7f.1:1", "127.0.0.1:1"),
            ("0177.0.1:1", "127.0.0.1:1"),
            ("127.0.0.1:", "127.0.0.1:0"),
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("127.0.0.1:65535", "127.0.0.1:65535"),
            ("127.0.0.1:65536", "refused"),
            ("127.0.0.1:99999", "refused"),
            ("127.0.0.1:http", "refused"),
            ("127.0.0.1:+1", "refused"),
            ("::1", "[::1]:8080"),
            ("2130706433", "127.0.0.1:8080"),
            ("4294967295", "255.255.255.255:8080"),
            ("4294967296", "refused"),
            ("1.16777216:1", "refused"),
            ("256.1:1", "refused"),
            ("1.2.3.4.5:1", "refused"),
            ("1.2..4:1", "refused"),
            ("0x.1:1", "refused"),
            ("+1.2.3.4:1", "refused"),
            ("09.1:1", "refused"),
            ("*:1", "refused"),
            (":1", "refused"),
            ("0:1", "refused"),
            ("::1:21109:x", "refused"),
            ("::ffff:1.2.3.4", "refused"),
            ("", "refused"),
            ("999.1.1.1:1", "refused"),
            ("unix:/x", "refused"),
        ] {
            assert_eq!(parsed(text), meaning, "for '{text}'");
        }
    }

    #[test]
    fn names_of_hosts_are_told_from_addresses() {
        for (text, meaning) in [
            ("localhost", "host localhost, port 8080"),
            ("localhost:1", "host localhost, port 1"),
            ("db-0.db.default.svc.cluster.local.:9001", "host db-0.db.default.svc.cluster.local., port 9001"),
            ("3f2a9c1b77d0:9001", "host 3f2a9c1b77d0, port 9001"),
            ("fe80::1", "[fe80::1]:8080"),
            ("localhost:", "host localhost, port 0"),
            ("localhost:http", "refused"),
            ("localhost:1:2", "refused"),
            ("a..b:1", "refused"),
            ("-a:1", "refused"),
            ("a b:1", "refused"),
        ] {
            assert_eq!(parsed(text), meaning, "for '{text}'");
        }
    }

    #[test]
    fn an_abstract_name_has_at_most_107_bytes() {
        assert_eq!(parsed(&format!("@{}", "n".repeat(107))), format!("abstract {}", "n".repeat(107)));
        assert_eq!(parsed(&format!("@{}", "n".repeat(108))), "refused");
    }

    #[test]
    fn a_refusal_says_what_was_expected_and_found() {
        let error = parse_bind(b"127.0.0.1:x").unwrap_err();
        assert_eq!(error.to_string(), "address: expected a port from 0 to 65535, found 'x'");
    }
}
