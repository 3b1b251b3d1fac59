//! The check that a peer has the key of its certificate, which all of rustls's verifiers must implement.

/// The methods for handshake signatures, in a verifier with a field `algorithms`. The expression gives the peer's
/// certificate in a form that webpki parses.
#[doc(hidden)]
#[macro_export]
macro_rules! handshake_signatures {
    ($certificate:ident => $parsable:expr) => {
        $crate::handshake_signatures!(verify_tls12_signature, $certificate => $parsable);
        $crate::handshake_signatures!(verify_tls13_signature, $certificate => $parsable);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
    ($method:ident, $certificate:ident => $parsable:expr) => {
        fn $method(
            &self,
            message: &[u8],
            $certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::$method(message, $parsable, signature, &self.algorithms)
        }
    };
}
