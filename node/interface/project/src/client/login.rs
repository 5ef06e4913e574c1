//! The login that `godwit login` saves, and the check of a site's certificate by its fingerprint.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use godwit_api::tls::fingerprint;
use godwit_config::storage::json;
use godwit_os::file::WriteOptions;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use serde::{Deserialize, Serialize};

use crate::terminal::error::CliError;

/// The site that commands go to, and the credential for it.
#[derive(Serialize, Deserialize)]
pub struct SavedLogin {
    pub url: String,
    pub token: String,
    pub token_id: String,
    /// None if the system's authorities vouch for the certificate, or the site is on loopback.
    pub fingerprint: Option<String>,
}

impl SavedLogin {
    pub fn path() -> Option<PathBuf> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        Some(variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?.join("godwit/login.json"))
    }

    pub fn load() -> Result<Option<Self>, CliError> {
        let Some(path) = Self::path().filter(|path| path.exists()) else { return Ok(None) };
        json::read(&path).map_err(|error| CliError::Input {
            what: format!("read {}", path.display()),
            reason: error.to_string(),
            remedy: "remove the file, and run `godwit login` again".to_owned(),
        })
    }

    /// Writes the file, which only its owner can read.
    pub fn save(&self) -> Result<PathBuf, CliError> {
        let path =
            Self::path().ok_or_else(|| CliError::Verdict("cannot save the login: HOME is not set".to_owned()))?;
        let write = || {
            let directory = path.parent().unwrap_or(&path);
            std::fs::create_dir_all(directory)?;
            godwit_os::file::write(&path, serde_json::to_vec(self)?, WriteOptions::ATOMIC.mode(0o600).concurrent())
        };
        write().map_err(CliError::file("write", &path))?;
        Ok(path)
    }
}

/// Accepts one certificate, whatever its names and its issuer.
#[derive(Debug)]
pub struct Pin {
    expected: String,
    /// The fingerprint of another certificate that a site has presented.
    pub other: OnceLock<String>,
    provider: Arc<CryptoProvider>,
}

impl Pin {
    pub fn new(expected: &str) -> Arc<Self> {
        Arc::new(Self {
            expected: digits(expected),
            other: OnceLock::new(),
            provider: Arc::new(aws_lc_rs::default_provider()),
        })
    }

    pub fn config(self: &Arc<Self>) -> Result<ClientConfig, rustls::Error> {
        let builder =
            ClientConfig::builder_with_provider(Arc::clone(&self.provider)).with_safe_default_protocol_versions()?;
        Ok(builder.dangerous().with_custom_certificate_verifier(self.clone()).with_no_client_auth())
    }
}

/// Browsers and OpenSSL print fingerprints with different separators and cases.
fn digits(fingerprint: &str) -> String {
    let lower = fingerprint.to_lowercase();
    let value = lower.rsplit('=').next().unwrap_or_default().trim().trim_start_matches("sha256:");
    value.chars().filter(char::is_ascii_hexdigit).collect()
}

impl ServerCertVerifier for Pin {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let found = fingerprint(certificate);
        if digits(&found) == self.expected {
            return Ok(ServerCertVerified::assertion());
        }
        let other = self.other.get_or_init(|| found);
        Err(rustls::Error::General(format!("the site's certificate has another fingerprint, {other}")))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
