//! The certificate of this machine, its key, and the certificates that it trusts: three files that are read again when
//! they change. So a renewed certificate is in use from the next connection on.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::trust::Trust;

/// The paths of the three files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

/// The settings for connections in both directions, from one reading of the files.
#[derive(Debug)]
pub struct Configs {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    /// The name that the certificates of all nodes have in common: the first one of this machine's certificate, as
    /// with go-dqlite.
    pub name: ServerName<'static>,
    /// When the certificate expires, in seconds since 1970.
    pub expires: i64,
}

/// The files, and what they said when they were read last.
#[derive(Debug)]
pub struct Identity {
    files: Files,
    loaded: Mutex<Loaded>,
    /// Gets a line when changed files are in use, or cannot be.
    log: fn(&str),
}

#[derive(Debug)]
struct Loaded {
    /// Those of the files that `configs` are from.
    stamps: Stamps,
    configs: Arc<Configs>,
    /// Why the files that are there now cannot be used, as it was told last.
    refusal: String,
}

/// What shows that a file was replaced: inode, size and time of change, for each of the three.
type Stamps = [Option<(u64, u64, i64, i64)>; 3];

impl Identity {
    /// Reads the files. `log` gets a line when they change later.
    pub fn load(files: Files, log: fn(&str)) -> anyhow::Result<Self> {
        // Before the files are read: what changes meanwhile is read again.
        let stamps = stamps(&files);
        let configs = Arc::new(Configs::load(&files, now())?);
        Ok(Self { files, loaded: Mutex::new(Loaded { stamps, configs, refusal: String::new() }), log })
    }

    /// The settings from the files as they are now. Where these cannot be used, the last ones stay: while a
    /// certificate is being renewed, its key may be the old one for a moment.
    pub fn current(&self) -> Arc<Configs> {
        self.current_at(now())
    }

    fn current_at(&self, now: i64) -> Arc<Configs> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps(&self.files);
        if stamps != loaded.stamps {
            match Configs::load(&self.files, now) {
                Ok(configs) => {
                    *loaded = Loaded { stamps, configs: Arc::new(configs), refusal: String::new() };
                    (self.log)(&format!("{}: the new certificate is in use", self.files.cert.display()));
                }
                // They are read again the next time. The reason may pass without another change: a clock that is
                // behind, or no free descriptor.
                Err(error) => {
                    let refusal = format!("the last certificate stays in use: {error:#}");
                    if refusal != loaded.refusal {
                        (self.log)(&refusal);
                        loaded.refusal = refusal;
                    }
                }
            }
        }
        Arc::clone(&loaded.configs)
    }
}

fn stamps(files: &Files) -> Stamps {
    [&files.cert, &files.key, &files.ca].map(|path| {
        let found = fs::metadata(path).ok()?;
        Some((found.ino(), found.size(), found.ctime(), found.ctime_nsec()))
    })
}

/// Seconds since 1970.
pub fn now() -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

impl Configs {
    fn load(files: &Files, now: i64) -> anyhow::Result<Self> {
        let provider = Arc::new(provider());
        let chain = certificates(&files.cert)?;
        let (name, expires) = describe(&chain, now).with_context(|| files.cert.display().to_string())?;
        let key = certified_key(chain, files, &provider)?;
        let trust = Arc::new(Trust::new(certificates(&files.ca)?, &provider)?);
        let versions = rustls::DEFAULT_VERSIONS;
        let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(key));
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
        Ok(Self { server: Arc::new(server), client: Arc::new(client), name, expires })
    }
}

#[expect(
    deprecated,
    reason = "the one with post-quantum algorithms takes minutes to compile, and needs cmake"
)]
pub(super) fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// All certificates of a PEM file.
fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let place = || path.display().to_string();
    let read = CertificateDer::pem_file_iter(path).with_context(place)?;
    let found: Vec<_> = read.collect::<Result<_, _>>().with_context(place)?;
    if found.is_empty() {
        bail!("{}: a certificate in PEM format expected, found none", path.display());
    }
    Ok(found)
}

/// The name for the checks of other nodes, and the time of expiry.
fn describe(chain: &[CertificateDer<'static>], now: i64) -> anyhow::Result<(ServerName<'static>, i64)> {
    let own = chain.first().context("a certificate expected")?;
    let (_, own) = X509Certificate::from_der(own).map_err(|error| anyhow!("not a certificate: {error}"))?;
    let validity = own.validity();
    let (from, until) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    if now > until {
        bail!("the certificate expired on {}: renew it", validity.not_after);
    }
    if now < from {
        bail!(
            "the certificate is not valid before {}: check the clocks of the machines",
            validity.not_before
        );
    }
    let names = own.subject_alternative_name().ok().flatten();
    let name = names.iter().flat_map(|names| &names.value.general_names).find_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    });
    let name = name.context("a DNS name in the certificate expected (subjectAltName), found none")?;
    let server = ServerName::try_from(name.clone());
    Ok((server.with_context(|| format!("a DNS name in the certificate expected, found '{name}'"))?, until))
}

fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    files: &Files,
    provider: &CryptoProvider,
) -> anyhow::Result<CertifiedKey> {
    let place = || files.key.display().to_string();
    let key = PrivateKeyDer::from_pem_file(&files.key).with_context(place)?;
    let key = provider.key_provider.load_private_key(key).with_context(place)?;
    let key = CertifiedKey::new(chain, key);
    key.keys_match()
        .map_err(|_| anyhow!("{} is not the key of {}", files.key.display(), files.cert.display()))?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rcgen::{CertificateParams, KeyPair};

    use super::{Files, Identity, now};

    #[test]
    fn a_renewed_certificate_is_in_use_as_soon_as_it_is_valid() {
        static LINES: AtomicUsize = AtomicUsize::new(0);
        let place = tempfile::tempdir().unwrap();
        let file = |name: &str| place.path().join(name);
        let write = |from: i32, until: i32| {
            let mut params = CertificateParams::new(vec!["cluster".to_owned()]).unwrap();
            (params.not_before, params.not_after) =
                (rcgen::date_time_ymd(from, 1, 1), rcgen::date_time_ymd(until, 1, 1));
            let key = KeyPair::generate().unwrap();
            fs::write(file("key"), key.serialize_pem()).unwrap();
            fs::write(file("cert"), params.self_signed(&key).unwrap().pem()).unwrap();
        };
        write(2000, 3000);
        let files = Files { cert: file("cert"), key: file("key"), ca: file("cert") };
        let count = |_: &str| {
            LINES.fetch_add(1, Ordering::Relaxed);
        };
        let identity = Identity::load(files, count).unwrap();
        let before = identity.current().expires;
        // The clock of the machine that made it goes ahead of this one.
        write(2900, 3100);
        for _ in 0..3 {
            assert_eq!(identity.current().expires, before);
        }
        assert_eq!(LINES.load(Ordering::Relaxed), 1, "the reason is told once");
        let later = now() + 950 * 365 * 24 * 3600;
        assert!(identity.current_at(later).expires > before);
        assert_eq!(LINES.load(Ordering::Relaxed), 2);
    }
}
