//! The API's TLS identity: the operator's certificate, or a self-signed one that clients pin by its fingerprint.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_file::WriteOptions;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};
use tokio_rustls::TlsAcceptor;

/// A certificate chain with its key.
#[derive(Clone)]
pub struct Identity {
    pub(super) acceptor: TlsAcceptor,
    /// The SHA-256 fingerprint of the certificate.
    pub fingerprint: String,
}

/// Why a certificate or key is of no use.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot use {path} for TLS; `api_tls_cert` and `api_tls_key` name PEM files of a certificate and its unencrypted key"
)]
pub struct BadIdentity {
    path: PathBuf,
    source: Box<dyn std::error::Error + Send + Sync>,
}

fn bad<E: Into<Box<dyn std::error::Error + Send + Sync>>>(path: &Path) -> impl FnOnce(E) -> BadIdentity {
    move |error| BadIdentity { path: path.to_owned(), source: error.into() }
}

/// A certificate's SHA-256 fingerprint, as browsers and `openssl x509 -fingerprint` show it.
#[must_use]
pub fn fingerprint(certificate: &[u8]) -> String {
    Sha256::digest(certificate).iter().map(|byte| format!("{byte:02X}")).collect::<Vec<_>>().join(":")
}

impl Identity {
    /// Reads a certificate chain and its key, which may be in one file.
    ///
    /// # Errors
    /// [`BadIdentity`] names the file.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, BadIdentity> {
        let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let chain = chain.map_err(bad(certificate))?;
        let fingerprint = fingerprint(chain.first().ok_or("it holds no certificate").map_err(bad(certificate))?);
        let secret = PrivateKeyDer::from_pem_file(key).map_err(bad(key))?;
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
            .map_err(bad(key))?;
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), fingerprint })
    }

    /// Reads a self-signed certificate and its key from a file, which is created for these host names if it is absent.
    ///
    /// # Errors
    /// [`BadIdentity`] names the file.
    pub fn self_signed(file: &Path, names: Vec<String>) -> Result<Self, BadIdentity> {
        if !file.exists() {
            let made = rcgen::generate_simple_self_signed(names).map_err(bad(file))?;
            let pem = made.cert.pem() + &made.key_pair.serialize_pem();
            godwit_file::write(file, pem, WriteOptions::DURABLE.mode(0o600)).map_err(bad(file))?;
        }
        Self::read(file, file)
    }
}

/// Whether a URL names this machine, and so needs no TLS.
pub fn is_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}
