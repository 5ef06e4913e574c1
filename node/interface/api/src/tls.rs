//! The API's TLS identity: the operator's certificate, or a self-signed one that clients pin by its fingerprint.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_os::file::WriteOptions;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};
use tokio_rustls::TlsAcceptor;

/// A certificate chain with its key. Clones share its renewals.
#[derive(Clone)]
pub struct Identity {
    served: Arc<Mutex<Served>>,
    /// The SHA-256 fingerprint of the certificate that was read first.
    pub fingerprint: String,
}

/// The certificate chain that new connections get.
struct Served {
    acceptor: TlsAcceptor,
    chain: Vec<CertificateDer<'static>>,
    fingerprint: String,
    /// The [`Files::digest`] of its files.
    digest: [u8; 32],
}

/// The paths and the contents of a certificate's file and of its key's.
struct Files<'a>([(&'a Path, Vec<u8>); 2]);

impl<'a> Files<'a> {
    fn read(certificate: &'a Path, key: &'a Path) -> Result<Self, BadIdentity> {
        let read = |path: &'a Path| std::fs::read(path).map(|bytes| (path, bytes)).map_err(bad(path));
        Ok(Self([read(certificate)?, read(key)?]))
    }

    fn digest(&self) -> [u8; 32] {
        self.0.iter().fold(Sha256::new(), |all, (_, bytes)| all.chain_update(Sha256::digest(bytes))).finalize().into()
    }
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

impl Served {
    fn parse(files: Files<'_>) -> Result<Self, BadIdentity> {
        let digest = files.digest();
        let [(certificate, certificate_pem), (key, key_pem)] = files.0;
        let chain = CertificateDer::pem_slice_iter(&certificate_pem).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(bad(certificate))?;
        let fingerprint = fingerprint(chain.first().ok_or("it holds no certificate").map_err(bad(certificate))?);
        let secret = PrivateKeyDer::from_pem_slice(&key_pem).map_err(bad(key))?;
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.clone(), secret))
            .map_err(bad(key))?;
        Ok(Self { acceptor: TlsAcceptor::from(Arc::new(config)), chain, fingerprint, digest })
    }
}

impl Identity {
    /// Reads a certificate chain and its key, which may be in one file.
    ///
    /// # Errors
    /// [`BadIdentity`] names the file.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, BadIdentity> {
        let served = Served::parse(Files::read(certificate, key)?)?;
        Ok(Self { fingerprint: served.fingerprint.clone(), served: Arc::new(Mutex::new(served)) })
    }

    /// Reads the files again, for new connections. Returns the new fingerprint if the chain has changed.
    ///
    /// # Errors
    /// [`BadIdentity`] if a file is incomplete, or the key is another certificate's. The former chain stays in use.
    pub fn renew(&self, certificate: &Path, key: &Path) -> Result<Option<String>, BadIdentity> {
        let files = Files::read(certificate, key)?;
        if files.digest() == self.served.lock().digest {
            return Ok(None);
        }
        let (read, mut served) = (Served::parse(files)?, self.served.lock());
        let renewed = (read.chain != served.chain).then(|| read.fingerprint.clone());
        *served = read;
        Ok(renewed)
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.served.lock().acceptor.clone()
    }

    pub(super) fn served_fingerprint(&self) -> String {
        self.served.lock().fingerprint.clone()
    }

    /// Reads a self-signed certificate and its key from a file, which is created for these host names if it is absent.
    ///
    /// # Errors
    /// [`BadIdentity`] names the file.
    pub fn self_signed(file: &Path, names: Vec<String>) -> Result<Self, BadIdentity> {
        if !file.exists() {
            let made = rcgen::generate_simple_self_signed(names).map_err(bad(file))?;
            let pem = made.cert.pem() + &made.signing_key.serialize_pem();
            godwit_os::file::write(file, pem, WriteOptions::DURABLE.mode(0o600)).map_err(bad(file))?;
        }
        Self::read(file, file)
    }
}

/// Whether a URL names this machine, and so needs no TLS.
pub fn is_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_certificate_with_its_own_key_replaces_the_served_one() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new, half] = ["old", "new", "half"].map(|name| dir.path().join(name));
        let [identity, renewed] = [&old, &new].map(|file| Identity::self_signed(file, vec!["a".to_owned()]).unwrap());
        std::fs::write(&half, &std::fs::read(&new).unwrap()[..200]).unwrap();
        for (certificate, key) in [(&half, &new), (&new, &half), (&new, &old), (&dir.path().join("absent"), &new)] {
            assert!(identity.renew(certificate, key).is_err());
        }
        assert_eq!(identity.renew(&old, &old).unwrap(), None);
        assert_eq!(identity.renew(&new, &new).unwrap(), Some(renewed.fingerprint));
    }
}
