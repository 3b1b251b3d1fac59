//! Encryption with age. Writers need only public keys.

use std::io::{Read, Write};
use std::path::Path;

use age::{Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use anyhow::{Context, anyhow, bail, ensure};
use twox_hash::XxHash3_64;

use crate::format::{Decrypt, Encrypt};

/// Limit for recipients: each one adds to every object.
const RECIPIENTS_MAX: usize = 16;

/// How every secret key begins.
const SECRET: &str = "AGE-SECRET-KEY-";

/// Public keys. The secret key of any one of them can decrypt the archive.
pub struct Recipients {
    keys: Vec<Box<dyn Recipient + Send + Sync>>,
    fingerprint: u64,
}

impl Recipients {
    /// Parses keys as `age-keygen` prints them, with or without its label. Any punctuation may separate them.
    #[expect(deprecated, reason = "X25519 keys are what age-keygen makes by default")]
    pub fn parse(list: &str) -> anyhow::Result<Self> {
        ensure!(
            !list.to_uppercase().contains(SECRET),
            "expected a public key, found a secret key: see age-keygen -y"
        );
        let list = list.replace("Public key:", "").replace("# public key:", "");
        let mut texts: Vec<&str> = words(&list).collect();
        texts.sort_unstable();
        let count = texts.len();
        ensure!(
            (1..=RECIPIENTS_MAX).contains(&count),
            "expected 1 to {RECIPIENTS_MAX} public keys, found {count}"
        );
        let parse = |text: &&str| -> anyhow::Result<Box<dyn Recipient + Send + Sync>> {
            match (text.parse::<x25519::Recipient>(), text.parse::<pq::Recipient>()) {
                (Ok(key), _) => Ok(Box::new(key)),
                (_, Ok(key)) => Ok(Box::new(key)),
                // The text may be a secret key, which must not get into a log.
                _ => bail!("expected a public key, as age-keygen prints it: age1..."),
            }
        };
        let fingerprint = XxHash3_64::oneshot(texts.join(",").as_bytes()).max(1);
        let recipients = Self { keys: texts.iter().map(parse).collect::<Result<_, _>>()?, fingerprint };
        // Try them out, since not all kinds of keys can be combined.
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
    /// Reads a file as `age-keygen` writes it, or as an editor or a password manager has saved it. It may have several keys.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = dqlite_wire::read_small_file(path);
        ensure!(
            bytes.is_ok() || !path.to_string_lossy().to_uppercase().contains(SECRET),
            "expected the name of a file, found a secret key: save it in a file, or pipe it to /dev/stdin"
        );
        bytes.map_err(Into::into).and_then(Self::parse).with_context(|| path.display().to_string())
    }

    /// A key has a prefix and a checksum, so it is safe to ignore whatever surrounds it.
    fn parse(mut bytes: Vec<u8>) -> anyhow::Result<Self> {
        // Keys are ASCII, so dropping NULs is enough to read UTF-16.
        bytes.retain(|byte| *byte != 0);
        let text = String::from_utf8_lossy(&bytes).to_ascii_uppercase();
        let mut keys = Vec::new();
        for (number, line) in (1u32..).zip(text.lines()) {
            // Search comments too: pasting the file into a single-line field joins the key to them.
            for (start, _) in line.match_indices(SECRET) {
                let key = line.get(start..).and_then(|rest| words(rest).next()).unwrap_or_default();
                match IdentityFile::from_buffer(key.as_bytes()) {
                    Ok(file) => keys.extend(file.into_identities()?),
                    Err(_) if line.starts_with('#') => {}
                    Err(_) => bail!("line {number}: the secret key is incomplete or mistyped"),
                }
            }
        }
        let is_encrypted =
            text.starts_with("AGE-ENCRYPTION.ORG") || text.contains("BEGIN AGE ENCRYPTED FILE");
        let found = match (is_encrypted, text.contains("AGE1")) {
            (true, _) => "an encrypted file: decrypt it with age -d",
            (_, true) => "only a public key",
            _ => "none",
        };
        ensure!(!keys.is_empty(), "expected a secret key of age, found {found}");
        Ok(Self(keys))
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

/// Splits a list of keys. `#` stays part of a word, so that a recipient which was commented out is not accepted.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !it.is_ascii_alphanumeric() && !"-#".contains(it)).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{Decrypt, Encrypt, Identities, Recipients, SECRET};

    const FILE: &str = include_str!("../recorded/key");

    fn key(prefix: &str) -> &'static str {
        FILE.split_whitespace().find(|word| word.starts_with(prefix)).unwrap()
    }

    #[test]
    fn a_secret_key_is_read_as_people_save_it() {
        let encrypted = Recipients::parse(key("age1")).unwrap().encrypt(b"x").unwrap();
        let secret = key(SECRET);
        let marked = format!("\u{feff}{FILE}");
        let utf16 =
            [u16::to_le_bytes, u16::to_be_bytes].map(|unit| marked.encode_utf16().flat_map(unit).collect());
        let line_ends =
            ["\r\n", "\r", " \n\t", "\u{a0}\n", " ", "", "\\n"].map(|end| FILE.replace('\n', end));
        let others =
            [marked, format!("KEY=\"{secret}\""), secret.to_lowercase(), format!("# {SECRET}1...\n{FILE}")];
        for bytes in line_ends.into_iter().chain(others).map(String::into_bytes).chain(utf16) {
            assert_eq!(Identities::parse(bytes).unwrap().decrypt(&encrypted).unwrap(), b"x");
        }
    }

    #[test]
    fn a_public_key_is_the_same_however_it_was_pasted() {
        let parse =
            |form: &str| Recipients::parse(&form.replace('K', key("age1"))).map(|it| it.fingerprint());
        for form in ["K\r\n", "\u{feff}K", "[\"K\"]", "Public key: K", "# public key: K"] {
            assert_eq!(parse(form).unwrap(), parse("K").unwrap(), "{form}");
        }
        assert!(parse("K\n#K").is_err() && parse("K\n# K").is_err());
    }

    #[test]
    fn an_error_names_the_mistake_and_never_the_secret() {
        let secret = key(SECRET);
        for (error, expected) in [
            (Identities::read(secret.as_ref()).err(), "found a secret key"),
            (Identities::read(FILE.as_ref()).err(), "found a secret key"),
            (Recipients::parse(FILE).err(), "found a secret key"),
            (Identities::parse(secret[..60].into()).err(), "line 1: the secret key is incomplete"),
            (Identities::parse(key("age1").into()).err(), "only a public key"),
            (Identities::parse("age-encryption.org/v1\n".into()).err(), "age -d"),
        ] {
            let found = format!("{:#}", error.unwrap());
            assert!(found.contains(expected) && !found.contains(&secret[20..40]), "{found}");
        }
    }
}
