//! libp2p's TLS, with AES-GCM where both ends have instructions for it.
//!
//! libp2p offers ChaCha20 first, which is the faster cipher only without such instructions. A server takes the first cipher that its
//! client offers, unless it lacks them itself. rustls cannot reorder the ciphers of a finished configuration, and libp2p keeps its
//! verifier private, so the client's configuration is built here from libp2p's public parts.

use std::io;
use std::sync::Arc;

use libp2p::identity::Keypair;
use libp2p_tls::certificate;
use quinn::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use quinn::rustls::crypto::CryptoProvider;
use quinn::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use quinn::rustls::version::TLS13;
use quinn::rustls::{
    CertificateError, CipherSuite, ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
};

/// Whether this processor has instructions for AES-GCM.
pub(super) fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    let has_aes = is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    let has_aes = std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let has_aes = false;
    has_aes
}

pub(super) fn client(keys: &Keypair, has_aes: bool) -> io::Result<ClientConfig> {
    let usual = libp2p_tls::make_client_config(keys, None).map_err(io::Error::other)?;
    let mut provider = CryptoProvider::clone(usual.crypto_provider());
    provider
        .cipher_suites
        .sort_by_key(|suite| (suite.suite() == CipherSuite::TLS13_CHACHA20_POLY1305_SHA256) == has_aes);
    let verifier = Arc::new(AnyPeer(provider.signature_verification_algorithms.supported_schemes()));
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(usual.client_auth_cert_resolver);
    config.alpn_protocols = usual.alpn_protocols;
    config.key_log = usual.key_log;
    Ok(config)
}

pub(super) fn server(keys: &Keypair, has_aes: bool) -> io::Result<ServerConfig> {
    let mut config = libp2p_tls::make_server_config(keys).map_err(io::Error::other)?;
    config.ignore_client_order = !has_aes;
    Ok(config)
}

/// Accepts a server that proves the key in its one libp2p certificate. The swarm then decides whether that key is a member's.
#[derive(Debug)]
struct AnyPeer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyPeer {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_valid = intermediates.is_empty() && certificate::parse(presented).is_ok();
        is_valid.then(ServerCertVerified::assertion).ok_or(Error::InvalidCertificate(CertificateError::BadEncoding))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("QUIC needs TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let is_valid = certificate::parse(presented)
            .is_ok_and(|parsed| parsed.verify_signature(signed.scheme, message, signed.signature()).is_ok());
        is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or(Error::InvalidCertificate(CertificateError::BadSignature))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use quinn::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use quinn::rustls::{ClientConnection, Connection, ServerConnection};

    use super::*;

    /// The cipher on which a handshake in memory agrees.
    fn handshake(client: ClientConfig, server: ServerConfig) -> Result<CipherSuite, Error> {
        let client = ClientConnection::new(Arc::new(client), ServerName::try_from("godwit").unwrap())?;
        let (mut from, mut to) = (Connection::from(client), Connection::from(ServerConnection::new(Arc::new(server))?));
        while from.is_handshaking() || to.is_handshaking() {
            let mut flight = Vec::new();
            while from.wants_write() {
                from.write_tls(&mut flight).unwrap();
            }
            let mut rest = &flight[..];
            while !rest.is_empty() {
                to.read_tls(&mut rest).unwrap();
                to.process_new_packets()?;
            }
            std::mem::swap(&mut from, &mut to);
        }
        Ok(from.negotiated_cipher_suite().unwrap().suite())
    }

    #[test]
    fn aes_is_chosen_only_if_both_ends_have_instructions_for_it() {
        let keys = Keypair::generate_ed25519();
        for (at_client, at_server) in [(true, true), (true, false), (false, true), (false, false)] {
            let chosen = handshake(client(&keys, at_client).unwrap(), server(&keys, at_server).unwrap()).unwrap();
            assert_eq!(chosen != CipherSuite::TLS13_CHACHA20_POLY1305_SHA256, at_client && at_server, "{chosen:?}");
        }
    }

    #[test]
    fn a_server_that_shows_the_certificate_of_another_is_refused() {
        let [own, other] = [(); 2].map(|()| Keypair::generate_ed25519());
        let mut impostor = server(&own, true).unwrap();
        let key = impostor.crypto_provider().key_provider.load_private_key(certificate::generate(&own).unwrap().1);
        let shown = CertifiedKey::new(vec![certificate::generate(&other).unwrap().0], key.unwrap());
        impostor.cert_resolver = Arc::new(SingleCertAndKey::from(shown));
        let refusal = handshake(client(&own, true).unwrap(), impostor);
        assert_eq!(refusal, Err(Error::InvalidCertificate(CertificateError::BadSignature)));
    }
}
