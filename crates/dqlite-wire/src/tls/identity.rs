//! The certificate of this machine, its key, and the certificates that it trusts: three files that are read again when
//! they change. So a renewed certificate is in use from the next connection on.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use super::configs::{Configs, Holder};

/// The paths of the three files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// Equal to `cert` if the user gives no CA file.
    pub ca: PathBuf,
}

impl Files {
    /// The files that may have revocation lists.
    pub(super) fn with_lists(&self) -> BTreeSet<&Path> {
        [&*self.cert, &*self.ca].into()
    }
}

/// The certificate files, and the configuration that was last loaded from them.
#[derive(Debug)]
pub struct Identity {
    files: Files,
    holder: Holder,
    loaded: Mutex<Loaded>,
    /// Logs that changed files were loaded, or why they could not be.
    log: fn(&str),
}

#[derive(Debug)]
struct Loaded {
    /// The stamps of the files from which `configs` was loaded. `None` forces a reload.
    stamps: Option<Stamps>,
    configs: Arc<Configs>,
    /// The reload error that was logged last, kept so that it is not logged again.
    refusal: String,
}

/// The inode, size and ctime of each of the three files, to detect changes.
type Stamps = [Option<(u64, u64, i64, i64)>; 3];

impl Identity {
    /// Reads the files of a client. `log` gets a line when they change later.
    pub fn load(files: Files, log: fn(&str)) -> anyhow::Result<Self> {
        Self::load_for(Holder::Client, files, log)
    }

    /// Reads the files of a node, which refuses a limited certificate. `log` gets warnings too.
    pub fn load_for_node(files: Files, log: fn(&str)) -> anyhow::Result<Self> {
        Self::load_for(Holder::Node, files, log)
    }

    fn load_for(holder: Holder, files: Files, log: fn(&str)) -> anyhow::Result<Self> {
        // Take the stamps first, so that a change during the read triggers a reload.
        let stamps = Some(stamps(&files));
        let configs = read(&files, holder, now(), log)?;
        Ok(Self {
            files,
            holder,
            loaded: Mutex::new(Loaded { stamps, configs, refusal: String::new() }),
            log,
        })
    }

    /// Reads the files again even if they look unchanged, and logs the outcome.
    pub fn reload(&self) {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        loaded.stamps = None;
        loaded.refusal = String::new();
        drop(loaded);
        self.current();
    }

    /// Returns the configuration, after reloading the files if they have changed. If they are unusable, the previous
    /// certificates stay in use: during a renewal, the certificate and key may briefly not match. Revocations take
    /// effect even then.
    pub fn current(&self) -> Arc<Configs> {
        self.current_at(now())
    }

    fn current_at(&self, now: i64) -> Arc<Configs> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = Some(stamps(&self.files));
        if stamps != loaded.stamps {
            match read(&self.files, self.holder, now, self.log) {
                Ok(configs) => {
                    *loaded = Loaded { stamps, configs, refusal: String::new() };
                    (self.log)(&format!("{}: the new certificate is in use", self.files.cert.display()));
                }
                // Keep the old stamps, so that the next call retries. The cause may go away without a change to the
                // files, for example if the clock is behind or no file descriptor is free.
                Err(error) => {
                    let revoked = loaded.configs.revoked.with_those_in(&self.files.with_lists());
                    // The same certificates were accepted before, so this succeeds.
                    if revoked != *loaded.configs.revoked
                        && let Ok(configs) = loaded.configs.with_revoked(revoked)
                    {
                        loaded.configs = Arc::new(configs);
                    }
                    let refusal = if loaded.configs.revoked.is_unknown() {
                        format!(
                            "all connections are refused until the revocation list can be read: {error:#}"
                        )
                    } else {
                        format!("the last certificate stays in use: {error:#}")
                    };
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

fn read(files: &Files, holder: Holder, now: i64, log: fn(&str)) -> anyhow::Result<Arc<Configs>> {
    let configs = Configs::load(files, holder, now)?;
    if holder == Holder::Node {
        if let Some(warning) = &configs.warning {
            log(warning);
        }
        if let Some(count) = configs.revoked.count() {
            log(&format!("revocation lists are in use: {count} certificate(s) revoked"));
        }
    }
    Ok(Arc::new(configs))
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
            params.not_before = rcgen::date_time_ymd(from, 1, 1);
            params.not_after = rcgen::date_time_ymd(until, 1, 1);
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
