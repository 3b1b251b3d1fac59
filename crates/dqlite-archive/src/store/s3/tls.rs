//! TLS to the store. As with curl, the CA bundle may contain the server's own certificate, which ureq's connector refuses.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, ClientConnection, Error, RootCertStore, StreamOwned};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

use super::settings::Environment;

/// The system's CAs on Debian, Red Hat and SUSE, and on Alpine, macOS and FreeBSD.
const SYSTEM_CAS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The first of these variables that is set replaces the system's CAs.
const REPLACING: [&str; 2] = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"];

/// If none of `REPLACING` is set, these add to the system's CAs. They do not replace them, since they may be meant
/// for another program.
const ADDING: [&str; 3] = ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "SSL_CERT_DIR"];

const BUNDLE_BYTES_MAX: u64 = 16 << 20;

type Certificates = Vec<CertificateDer<'static>>;

#[derive(Clone, Debug)]
pub struct TlsConnector(Arc<ClientConfig>);

impl TlsConnector {
    #[expect(deprecated, reason = "the provider with post-quantum algorithms is aws-lc-rs")]
    pub fn new(environment: &Environment, warn: fn(&str)) -> anyhow::Result<Self> {
        let provider = rustls::crypto::ring::default_provider();
        let listed = trusted(environment, warn)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        let bundle = Bundle { listed, roots, algorithms: provider.signature_verification_algorithms };
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(bundle));
        Ok(Self(Arc::new(config.with_no_client_auth())))
    }
}

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let plain = match chained {
            Some(plain) if details.needs_tls() => plain,
            other => return Ok(other.map(Either::A)),
        };
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(|_| ureq::Error::Tls("expected a host name"))?;
        let mut connection = ClientConnection::new(Arc::clone(&self.0), name)?;
        let mut socket = TransportAdapter::new(plain.boxed(), Arc::clone(&details.current_time));
        socket.set_timeout(details.timeout);
        connection.complete_io(&mut socket)?;
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Either::B(TlsTransport { stream: StreamOwned::new(connection, socket), buffers })))
    }
}

pub struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(self.buffers.output().split_at(amount).0)?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let StreamOwned { conn, sock } = &mut self.stream;
        sock.set_timeout(timeout);
        // The stream's own `read` first sends what a failed write has left, and so could not read an early refusal.
        let count = loop {
            match conn.reader().read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => break read?,
            }
            conn.read_tls(sock)?;
            conn.process_new_packets().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
        };
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

/// Accepts a certificate that is listed or signed by a listed CA. Dates, name and key are checked in either case.
#[derive(Debug)]
struct Bundle {
    listed: Certificates,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Bundle {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, self.algorithms.all)
        {
            // `Other` is for CA:TRUE, the default of `openssl req -x509`. Wrong dates are reported before both.
            Err(Error::InvalidCertificate(CertificateError::Other(_) | CertificateError::UnknownIssuer))
                if self.listed.iter().any(|known| known.as_ref() == own.as_ref()) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name).map(|()| ServerCertVerified::assertion())
    }

    dqlite_wire::handshake_signatures!(certificate => certificate);
}

fn trusted(environment: &Environment, warn: fn(&str)) -> anyhow::Result<Certificates> {
    let read = |name: &'static str| Some(read_bundle(&environment.path(name)?).context(name));
    if let Some(bundle) = REPLACING.into_iter().find_map(read) {
        return bundle;
    }
    let mut all = SYSTEM_CAS.iter().find_map(|path| read_bundle(path.as_ref()).ok()).unwrap_or_default();
    for bundle in ADDING.into_iter().filter_map(read) {
        all.extend(bundle.inspect_err(|error| warn(&format!("{error:#}"))).unwrap_or_default());
    }
    Ok(all)
}

/// Reads a file, or the files of a directory.
fn read_bundle(path: &Path) -> anyhow::Result<Certificates> {
    let certificates = match fs::read_dir(path) {
        Ok(files) => files.flatten().filter_map(|file| read_file(&file.path()).ok()).flatten().collect(),
        Err(_) => read_file(path).with_context(|| format!("cannot read the CAs in {}", path.display()))?,
    };
    ensure!(!certificates.is_empty(), "{}: expected certificates in PEM format", path.display());
    Ok(certificates)
}

fn read_file(path: &Path) -> anyhow::Result<Certificates> {
    let mut bytes = Vec::new();
    let length = File::open(path)?.take(BUNDLE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= BUNDLE_BYTES_MAX, "expected at most {} MiB", BUNDLE_BYTES_MAX >> 20);
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    let lines: Vec<_> = text.lines().map(str::trim).collect();
    Ok(CertificateDer::pem_slice_iter(lines.join("\n").as_bytes()).flatten().collect())
}
