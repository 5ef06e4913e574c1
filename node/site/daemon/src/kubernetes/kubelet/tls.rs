//! The endpoint's TLS: it presents the serving certificate of this node's kubelet, and requires a client certificate of the cluster.
//!
//! An API server that verifies kubelets trusts that certificate for this node's address. To get one of its own, a site would need
//! the right to approve certificates for any name.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

/// Serving certificates, of which the first that exists counts. The key of `NAME.crt` is in `NAME.key`.
const CERTIFICATES: [&str; 7] = [
    "/etc/godwit/kubelet.crt",
    "/var/lib/rancher/k3s/agent/serving-kubelet.crt",
    "/var/lib/rancher/rke2/agent/serving-kubelet.crt",
    "/var/snap/microk8s/current/certs/kubelet.crt",
    "/var/lib/kubelet/pki/kubelet-server-current.pem",
    "/etc/kubernetes/pki/kubelet.crt",
    "/var/lib/kubelet/pki/kubelet.crt",
];

/// The subject of a verified client certificate, as Kubernetes reads it.
#[derive(Clone)]
pub(super) struct ClusterUser {
    pub name: String,
    pub groups: Vec<String>,
}

impl ClusterUser {
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let subject = certificate.subject();
        let name = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
        let groups = subject.iter_organization().filter_map(|group| group.as_str().ok());
        let groups = groups.chain(["system:authenticated"]).map(str::to_owned).collect();
        Some(Self { name, groups })
    }
}

/// An acceptor for clients of these authorities, which are PEM.
pub(super) fn acceptor(authorities: &str) -> Result<TlsAcceptor> {
    let (provider, mut roots) = (Arc::new(rustls::crypto::aws_lc_rs::default_provider()), RootCertStore::empty());
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build()?;
    let (chain, key) = identity()?;
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(TlsAcceptor::from(Arc::new(builder.with_client_cert_verifier(clients).with_single_cert(chain, key)?)))
}

/// The kubelet's certificate and key, or else self-signed ones, which an API server that does not verify accepts.
fn identity() -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let Some(path) = CERTIFICATES.into_iter().find(|path| Path::new(path).exists()) else {
        let made = rcgen::generate_simple_self_signed(vec![godwit_kube::VIRTUAL_NODE.to_owned()])?;
        return Ok((vec![made.cert.der().clone()], PrivatePkcs8KeyDer::from(made.signing_key.serialize_der()).into()));
    };
    let chain = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let key_path = path.replace(".crt", ".key");
    let key = PrivateKeyDer::from_pem_file(&key_path).with_context(|| format!("read {key_path}"))?;
    Ok((chain.with_context(|| format!("read {path}"))?, key))
}
