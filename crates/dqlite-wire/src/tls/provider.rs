//! The crypto provider: ring, and RustCrypto for the ECDSA that Go has and ring lacks, which is P-521 and SHA-512.
//!
//! aws-lc-rs has both, but takes minutes to compile.

use std::fmt;
use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::{PrehashSigner, PrehashVerifier};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm as Algorithm,
    SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

pub fn provider() -> CryptoProvider {
    let signature_verification_algorithms = WebPkiSupportedAlgorithms { all: &ALL, mapping: &MAPPING };
    CryptoProvider { signature_verification_algorithms, key_provider: &Keys, ..ring() }
}

#[expect(deprecated, reason = "the one with post-quantum algorithms is aws-lc-rs")]
fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

type Algorithms = &'static [&'static dyn Algorithm];

static WITH_SHA512: Algorithms = &[
    &Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA512, hash: &SHA512, verify: verify_p521 },
    &Ecdsa { curve: ECDSA_P384, id: ECDSA_SHA512, hash: &SHA512, verify: verify_p384 },
    &Ecdsa { curve: ECDSA_P256, id: ECDSA_SHA512, hash: &SHA512, verify: verify_p256 },
];

/// OpenSSL signs with SHA-256 by default, whatever the curve.
static P521_WITH_OTHERS: Algorithms = &[
    &Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA384, hash: &SHA384, verify: verify_p521 },
    &Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA256, hash: &SHA256, verify: verify_p521 },
];

static ALL: LazyLock<Vec<&dyn Algorithm>> =
    LazyLock::new(|| [ring().signature_verification_algorithms.all, WITH_SHA512, P521_WITH_OTHERS].concat());

/// The algorithms of each scheme of a handshake. TLS 1.3 takes the first; in TLS 1.2 a scheme stands for any curve.
static MAPPING: LazyLock<Vec<(SignatureScheme, Algorithms)>> = LazyLock::new(|| {
    let with_p521 = |&(scheme, own): &(SignatureScheme, Algorithms)| {
        let fits =
            |other: &&&dyn Algorithm| own.iter().any(|it| it.signature_alg_id() == other.signature_alg_id());
        let all: Vec<_> = own.iter().chain(P521_WITH_OTHERS.iter().filter(fits)).copied().collect();
        (scheme, &*all.leak())
    };
    let of_ring = ring().signature_verification_algorithms.mapping;
    of_ring.iter().map(with_p521).chain([(P521_SCHEME, WITH_SHA512)]).collect()
});

const P521_SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// ECDSA with one curve and one hash.
#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    id: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
    verify: Verify,
}

/// Checks a public key's signature of a hash.
type Verify = fn(key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p521::ecdsa::Error>;

impl Algorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        (self.verify)(key, digest::digest(self.hash, message).as_ref(), signature)
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

macro_rules! verifiers {
    ($($name:ident: $curve:ident),*) => {$(
        fn $name(key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p521::ecdsa::Error> {
            let signature = $curve::ecdsa::Signature::from_der(signature)?;
            $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
        }
    )*};
}

verifiers!(verify_p256: p256, verify_p384: p384, verify_p521: p521);

/// Loads private keys.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        let load = |key| ring().key_provider.load_private_key(key);
        load(key.clone_key()).or_else(|error| match with_public_part(key.secret_der()) {
            Some(whole) => load(whole),
            // Try P-521 last, since a SEC1 key that names no curve would be mistaken for a P-521 key.
            None => {
                let key = p521::SecretKey::from_der(key.secret_der()).map_err(|_| error)?;
                Ok(Arc::new(P521Key(key.into())) as _)
            }
        })
    }
}

/// A P-256 or P-384 key with its public part, which ring requires. RFC 5915 makes it optional, and Java leaves it out.
fn with_public_part(der: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let whole = match p256::SecretKey::from_der(der) {
        Ok(key) => key.to_sec1_der(),
        Err(_) => p384::SecretKey::from_der(der).ok()?.to_sec1_der(),
    };
    Some(PrivateKeyDer::Sec1(whole.ok()?.to_vec().into()))
}

#[derive(Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl fmt::Debug for P521Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P521Key")
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&P521_SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<p521::ecdsa::Signature, _> =
            self.0.sign_prehash(digest::digest(&SHA512, message).as_ref());
        Ok(signed.map_err(|error| Error::General(error.to_string()))?.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        P521_SCHEME
    }
}
