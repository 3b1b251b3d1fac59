//! Encryption with age. Writers need only public keys.

use std::io::{Read, Write};
use std::path::Path;

use age::{Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use anyhow::{Context, anyhow, bail, ensure};
use twox_hash::XxHash3_64;

use crate::format::{Decrypt, Encrypt};

/// Limit for recipients: each one adds to every object.
const RECIPIENTS_MAX: usize = 16;

const IDENTITY_FILE_BYTES_MAX: u64 = 1 << 20;

/// Public keys, of which each can read what is written.
pub struct Recipients {
    keys: Vec<Box<dyn Recipient + Send + Sync>>,
    fingerprint: u64,
}

impl Recipients {
    /// Parses keys as `age-keygen` prints them, with commas or spaces between them.
    #[expect(deprecated, reason = "X25519 keys are what age-keygen makes by default")]
    pub fn parse(list: &str) -> anyhow::Result<Self> {
        let mut texts: Vec<&str> = list.split([',', ' ', '\n']).filter(|text| !text.is_empty()).collect();
        texts.sort_unstable();
        let count = texts.len();
        ensure!(
            (1..=RECIPIENTS_MAX).contains(&count),
            "1 to {RECIPIENTS_MAX} public keys expected, found {count}"
        );
        let parse = |text: &&str| -> anyhow::Result<Box<dyn Recipient + Send + Sync>> {
            match (text.parse::<x25519::Recipient>(), text.parse::<pq::Recipient>()) {
                (Ok(key), _) => Ok(Box::new(key)),
                (_, Ok(key)) => Ok(Box::new(key)),
                // The text may be a secret key, which must not get into a log.
                _ => bail!("a public key expected, as age-keygen prints it: age1..."),
            }
        };
        let fingerprint = XxHash3_64::oneshot(texts.join(",").as_bytes()).max(1);
        let recipients = Self { keys: texts.iter().map(parse).collect::<Result<_, _>>()?, fingerprint };
        // Not all kinds of keys can be combined.
        recipients.encrypt(&[]).map(|_| recipients)
    }
}

impl Encrypt for Recipients {
    fn encrypt(&self, plain: &[u8]) -> anyhow::Result<Vec<u8>> {
        let encryptor =
            Encryptor::with_recipients(self.keys.iter().map(|key| key.as_ref() as &dyn Recipient))?;
        let mut writer = encryptor.wrap_output(Vec::new())?;
        writer.write_all(plain)?;
        Ok(writer.finish()?)
    }

    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}

/// The secret keys in a file.
pub struct Identities(Vec<Box<dyn Identity + Send + Sync>>);

impl Identities {
    /// Reads a file as `age-keygen` writes it. It may have several keys.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let read = || -> anyhow::Result<Self> {
            let text = std::io::BufReader::new(std::fs::File::open(path)?.take(IDENTITY_FILE_BYTES_MAX));
            let keys = IdentityFile::from_buffer(text)?.into_identities()?;
            ensure!(!keys.is_empty(), "a secret key of age expected");
            Ok(Self(keys))
        };
        read().with_context(|| path.display().to_string())
    }
}

impl Decrypt for Identities {
    fn decrypt(&self, encrypted: &[u8]) -> anyhow::Result<Vec<u8>> {
        let keys = self.0.iter().map(|key| key.as_ref() as &dyn Identity);
        let mut reader =
            Decryptor::new_buffered(encrypted)?.decrypt(keys).map_err(|error| anyhow!("{error}"))?;
        let mut plain = Vec::with_capacity(encrypted.len());
        reader.read_to_end(&mut plain)?;
        Ok(plain)
    }
}
