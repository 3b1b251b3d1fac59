//! Loads the certificate files into rustls configurations, and diagnoses problems with the certificate.

use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, ServerConfig};
use webpki::KeyUsage;

use super::authorities::{Authorities, authorities, date, is_self_issued, unix_time};
use super::explain::flaw;
use super::leaf::Leaf;
use super::provider::provider;
use super::trust::{Peer, Terms, Trust};
use super::{Files, Limits, Revoked, pem};

/// The name prefix of CAs that `dqlite-node certificate` creates. Each of them signs for only one cluster.
pub const AUTHORITY_NAME: &str = "dqlite authority";

/// Renewal is urgent in the last tenth of a certificate's lifetime, but at most this many seconds before it expires.
const URGENT_MAX: i64 = 30 * 24 * 3600;

const KEY_TYPES: &str = "expected a key of RSA with 2048, 3072 or 4096 bits, P-256, P-384, P-521 or Ed25519";

/// The settings for connections in both directions.
#[derive(Clone, Debug)]
pub struct Configs {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    /// The server name to request. As with go-dqlite, all nodes share the first DNS name of this machine's certificate.
    pub name: ServerName<'static>,
    /// When the certificate or one of its CAs expires, in seconds since 1970.
    pub expires: i64,
    pub expiry: Expiry,
    /// The certificate is that of a client that may only read.
    pub is_read_only: bool,
    /// The certificate is that of a client, which may use only the databases that it names.
    pub is_limited: bool,
    pub revoked: Arc<Revoked>,
    /// Why a server might reject the certificate, apart from not trusting its CA.
    pub(super) hint: Option<&'static str>,
    /// A warning to log if this is a node's certificate.
    pub(super) warning: Option<String>,
    trust: Arc<Trust>,
    key: Arc<CertifiedKey>,
}

/// When a certificate ceases to work, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub certificate: i64,
    /// The first expiry among its CAs; `None` unless a trusted one has signed it.
    pub ca: Option<i64>,
    /// The time at which renewal becomes urgent.
    pub renew_by: i64,
}

/// Who presents the certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Client,
    Node,
}

impl Configs {
    pub(super) fn load(files: &Files, holder: Holder, now: i64) -> anyhow::Result<Self> {
        let provider = Arc::new(provider());
        let chain = pem::certificates(&files.cert)?;
        let list = pem::certificates(&files.ca)?;
        let (own, intermediates) = chain.split_first().context("expected a certificate")?;
        let place = || files.cert.display().to_string();
        let own = Leaf::parse(own)
            .map_err(|error| anyhow!("the certificate {}", flaw(&error)))
            .with_context(place)?;
        let name = check_own(&own, holder, now).with_context(place)?;
        let key = Arc::new(certified_key(&chain, &own, files, &provider)?);
        let revoked = Arc::new(Revoked::read(&files.with_lists())?);
        let exclusive = if files.ca == files.cert { exclusive_authorities(&list) } else { list.clone() };
        let trust =
            Trust::new(Terms { list, exclusive, name: name.clone() }, Arc::clone(&revoked), &provider)
                .map_err(|error| anyhow!("{}: a CA {}", files.ca.display(), flaw(&error)))?;
        let expiry = expiry(&own, intermediates, trust.authorities(), now)
            .with_context(|| files.ca.display().to_string())?;
        let (hint, misuse) = usage_flaws(&own);
        let warning = misuse.map(|flaw| format!("{}: {flaw}", place()));
        let trust = Arc::new(trust);
        let (server, client) = rustls_configs(provider, Arc::clone(&trust), Arc::clone(&key))?;
        // Only SNI needs a valid host name. `trust` checks the server's certificate against the original name.
        let name =
            ServerName::try_from(name.trim_start_matches("*.")).or_else(|_| "dqlite".try_into())?.to_owned();
        let expires = expiry.ca.map_or(expiry.certificate, |ca| ca.min(expiry.certificate));
        let is_read_only = own.limits.as_ref().is_some_and(Limits::is_read_only);
        let server = Arc::new(server);
        let client = Arc::new(client);
        Ok(Self {
            server,
            client,
            name,
            expires,
            expiry,
            is_read_only,
            is_limited: own.limits.is_some(),
            revoked,
            hint,
            warning,
            trust,
            key,
        })
    }

    /// The same certificates, with other revocations.
    pub(super) fn with_revoked(&self, revoked: Revoked) -> anyhow::Result<Self> {
        let provider = Arc::new(provider());
        let revoked = Arc::new(revoked);
        let trust = Trust::new(self.trust.terms().clone(), Arc::clone(&revoked), &provider);
        let trust = Arc::new(trust.map_err(|error| anyhow!("a CA {}", flaw(&error)))?);
        let (server, client) = rustls_configs(provider, Arc::clone(&trust), Arc::clone(&self.key))?;
        Ok(Self { server: Arc::new(server), client: Arc::new(client), revoked, trust, ..self.clone() })
    }

    /// Whether a connected peer's certificate or CA is now revoked, or may be. The peer presented `chain` at the time
    /// `admitted`.
    pub fn revokes(&self, peer: Peer, chain: &[CertificateDer<'_>], admitted: UnixTime) -> bool {
        self.trust.revokes(peer, chain, admitted)
    }
}

/// Refuses a certificate that no peer would accept. Returns its first DNS name.
fn check_own(own: &Leaf<'_>, holder: Holder, now: i64) -> anyhow::Result<String> {
    let validity = own.parsed.validity();
    if now > validity.not_after.timestamp() {
        bail!("the certificate expired on {}: renew it", validity.not_after);
    }
    if now < validity.not_before.timestamp() {
        bail!(
            "the certificate is not valid before {}: check the clocks of the machines",
            validity.not_before
        );
    }
    ensure!(
        holder == Holder::Client || own.limits.is_none(),
        "expected the certificate of a machine, found one of a client: it cannot run a node"
    );
    let name = own.dns_names().next();
    let name = name.context("expected a DNS name in the certificate (subjectAltName), found none")?;
    own.end_entity().map_err(|error| anyhow!("the certificate {}", flaw(&error)))?;
    Ok(name.to_owned())
}

fn certified_key(
    chain: &[CertificateDer<'static>],
    own: &Leaf<'_>,
    files: &Files,
    provider: &CryptoProvider,
) -> anyhow::Result<CertifiedKey> {
    let key = provider.key_provider.load_private_key(pem::key(&files.key)?);
    let key = key.map_err(|_| anyhow!("{}: {KEY_TYPES}", files.key.display()))?;
    let matches = key.public_key().is_some_and(|public| *public == *own.parsed.public_key().raw);
    ensure!(matches, "{} is not the key of {}", files.key.display(), files.cert.display());
    Ok(CertifiedKey::new(chain.to_vec(), key))
}

/// Computes the expiry times. Fails if the certificate's CA is trusted but outside its validity period, since no peer
/// would accept that chain. Other verification errors are ignored: peers may trust other CAs than this machine does, or
/// the certificate itself.
fn expiry(
    own: &Leaf<'_>,
    intermediates: &[CertificateDer<'_>],
    authorities: &Authorities,
    now: i64,
) -> anyhow::Result<Expiry> {
    let verify = |usage| authorities.verify(own, intermediates, unix_time(now), usage);
    let verified = match verify(KeyUsage::client_auth()) {
        Err(CertificateError::InvalidPurpose) => verify(KeyUsage::server_auth()),
        verified => verified,
    };
    let ca = match verified {
        Err(CertificateError::ExpiredContext { not_after, .. }) => {
            bail!("the CA of the certificate expired on {}: replace the CA", date(not_after))
        }
        Err(CertificateError::NotValidYetContext { not_before, .. }) => {
            bail!("the CA of the certificate is not valid before {}: check the clocks", date(not_before))
        }
        Ok(expires) if !is_self_issued(&own.parsed) => Some(expires),
        _ => None,
    };
    let from = own.parsed.validity().not_before.timestamp();
    let certificate = own.parsed.validity().not_after.timestamp();
    let own_renew_by = certificate - ((certificate - from) / 10).min(URGENT_MAX);
    let renew_by =
        ca.filter(|ca| *ca < certificate).map_or(own_renew_by, |ca| ca - (certificate - own_renew_by));
    Ok(Expiry { certificate, ca, renew_by })
}

/// The CAs in a certificate's own file that sign for this cluster alone: the certificate itself, and those of
/// `dqlite-node certificate`. Any other may be there only to complete the chain, as public and company-wide CAs deliver it.
fn exclusive_authorities(file: &[CertificateDer<'static>]) -> Vec<CertificateDer<'static>> {
    let exclusive = authorities(file).filter(|(der, ca)| {
        let mut names = ca.subject().iter_common_name().filter_map(|name| name.as_str().ok());
        file.first() == Some(der) || names.any(|name| name.starts_with(AUTHORITY_NAME))
    });
    exclusive.map(|(der, _)| der.clone()).collect()
}

/// Why servers may refuse the certificate, and why it may be unfit for a node.
fn usage_flaws(own: &Leaf<'_>) -> (Option<&'static str>, Option<&'static str>) {
    const NO_CLIENT: &str = "its extendedKeyUsage lacks clientAuth, which connections to nodes need";
    const NO_SERVER: &str = "its extendedKeyUsage lacks serverAuth, which a node needs";
    const LIMITED: &str = "it is a client certificate, which go-dqlite and older nodes refuse too";
    match own.parsed.extended_key_usage().ok().flatten().map(|usage| usage.value) {
        Some(usage) if !usage.client_auth => (Some(NO_CLIENT), Some(NO_CLIENT)),
        _ if own.limits.is_some() => (Some(LIMITED), None),
        Some(usage) if !usage.server_auth => (None, Some(NO_SERVER)),
        _ => (None, None),
    }
}

fn rustls_configs(
    provider: Arc<CryptoProvider>,
    trust: Arc<Trust>,
    key: Arc<CertifiedKey>,
) -> anyhow::Result<(ServerConfig, ClientConfig)> {
    let versions = rustls::DEFAULT_VERSIONS;
    let resolver = Arc::new(SingleCertAndKey::from(key));
    let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(versions)?
        .with_client_cert_verifier(trust.clone())
        .with_cert_resolver(resolver.clone());
    // A resumed session would skip the check of the client's certificate.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(trust)
        .with_client_cert_resolver(resolver);
    client.resumption = rustls::client::Resumption::disabled();
    Ok((server, client))
}
