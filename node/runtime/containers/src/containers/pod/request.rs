//! The TCP, HTTP and gRPC requests of probes and hooks.
//!
//! Invariant: every connection goes to the Pod's address through the site's bridge, whatever a path, header or redirect says.

use std::net::Ipv4Addr;

use bytes::Bytes;
use godwit_options::error::chain;
use reqwest::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue, TE, USER_AGENT};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use tokio::net::{TcpSocket, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::Verdict;

/// Applications recognize a probe by this prefix, for example to keep it out of their logs.
const AGENT: &str = "kube-probe/godwit";

const REDIRECTS_MAX: usize = 10;

/// The most bytes that are read of an answer's body.
const BODY_MAX: usize = 10 << 10;

/// An uncompressed gRPC message of two bytes: a `HealthCheckResponse` with the status `SERVING`.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];

/// A Pod as its site reaches it.
#[derive(Clone, Copy)]
pub(super) struct PodEndpoint {
    pub address: Ipv4Addr,
    pub device: &'static str,
}

fn why(error: impl std::error::Error + 'static) -> String {
    chain(&error)
}

impl PodEndpoint {
    pub async fn connect(self, port: u16) -> Result<TcpStream, String> {
        let socket = TcpSocket::new_v4().map_err(why)?;
        socket.bind_device(Some(self.device.as_bytes())).map_err(why)?;
        socket.connect((self.address, port).into()).await.map_err(|error| format!("port {port}: {error}"))
    }

    /// Passes with a status from 200 to 399. A redirect to another host is not followed, and so passes.
    pub async fn get(self, port: u16, path: &str, is_tls: bool, headers: Vec<(String, String)>) -> Verdict {
        let (host, scheme) = (self.address.to_string(), if is_tls { "https" } else { "http" });
        let url = Url::parse(&format!("{scheme}://{host}:{port}/{}", path.strip_prefix('/').unwrap_or(path)));
        let redirects = Policy::custom(move |next| match next.url().host_str() == Some(host.as_str()) {
            true if next.previous().len() >= REDIRECTS_MAX => next.error("too many redirects"),
            true => next.follow(),
            false => next.stop(),
        });
        let usual = [(USER_AGENT, AGENT), (ACCEPT, "*/*"), (CONNECTION, "close")];
        let client = Client::builder()
            .no_proxy()
            .interface(self.device)
            .redirect(redirects)
            .tls_danger_accept_invalid_certs(true)
            .default_headers(HeaderMap::from_iter(usual.map(|(name, value)| (name, HeaderValue::from_static(value)))));
        let request = client.build().map_err(why)?.get(url.map_err(why)?);
        let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let failed = |error: reqwest::Error| why(error.without_url());
        let (mut answer, mut read) = (request.send().await.map_err(failed)?, 0);
        // An unread body would reset the connection, which servers log as an error.
        while read < BODY_MAX
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            read += chunk.len();
        }
        match answer.status().as_u16() {
            200..400 => Ok(()),
            status => Err(format!("HTTP status {status}")),
        }
    }

    /// Calls `grpc.health.v1.Health/Check` without TLS.
    pub async fn check_grpc(self, port: u16, service: &str) -> Verdict {
        let (client, connection) = h2::client::handshake(self.connect(port).await?).await.map_err(why)?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = hyper::Request::post(format!("http://{}:{port}/grpc.health.v1.Health/Check", self.address))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .header(USER_AGENT, AGENT)
            .body(())
            .map_err(why)?;
        let mut client = client.ready().await.map_err(why)?;
        let (answer, mut stream) = client.send_request(request, false).map_err(why)?;
        stream.send_data(health_request(service), true).map_err(why)?;
        let ((head, mut body), mut message) = (answer.await.map_err(why)?.into_parts(), Vec::new());
        // The window of HTTP/2, which is never reopened, bounds the message.
        while let Some(chunk) = body.data().await {
            message.extend_from_slice(&chunk.map_err(why)?);
        }
        let trailers = body.trailers().await.map_err(why)?.unwrap_or(head.headers);
        match trailers.get("grpc-status").and_then(|status| status.to_str().ok()?.parse::<u8>().ok()) {
            Some(0) if message == SERVING => Ok(()),
            Some(0) => Err("the gRPC service is not serving".to_owned()),
            Some(status) => Err(format!("gRPC status {status}")),
            None => Err("the answer is not gRPC".to_owned()),
        }
    }
}

/// A `HealthCheckRequest` as an uncompressed gRPC message.
fn health_request(service: &str) -> Bytes {
    let (mut message, mut length) = (vec![0x0a], service.len());
    while length > 0x7f {
        message.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    message.push(length.to_le_bytes()[0]);
    message.extend_from_slice(service.as_bytes());
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes()[..], &message[..]].concat().into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::Router;
    use axum::response::Redirect;
    use axum::routing::get;
    use rustls::pki_types::PrivateKeyDer;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const POD: PodEndpoint = PodEndpoint { address: Ipv4Addr::LOCALHOST, device: "lo" };

    async fn listen() -> (u16, TcpListener) {
        let listener = TcpListener::bind((POD.address, 0)).await.unwrap();
        (listener.local_addr().unwrap().port(), listener)
    }

    #[tokio::test]
    async fn neither_a_path_nor_a_redirect_leads_to_another_host() {
        let ((port, listener), other) = (listen().await, std::net::TcpListener::bind("127.0.0.2:0").unwrap());
        let elsewhere = other.local_addr().unwrap();
        let routes = Router::new()
            .route("/near", get(|| async { Redirect::to("/absent") }))
            .route("/far", get(move || async move { Redirect::to(&format!("http://{elsewhere}/")) }));
        tokio::spawn(axum::serve(listener, routes).into_future());
        for path in ["/near".to_owned(), format!("@{elsewhere}/"), format!("//{elsewhere}/")] {
            let host = vec![("Host".to_owned(), elsewhere.to_string())];
            assert_eq!(POD.get(port, &path, false, host).await.unwrap_err(), "HTTP status 404");
        }
        assert_eq!(POD.get(port, "far?full=1", false, Vec::new()).await, Ok(()));
        other.set_nonblocking(true).unwrap();
        assert!(other.accept().is_err());
    }

    #[tokio::test]
    async fn https_accepts_a_self_signed_certificate() {
        let ((port, listener), made) =
            (listen().await, rcgen::generate_simple_self_signed(["app".to_owned()]).unwrap());
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = Arc::new(config.with_single_cert(vec![made.cert.der().clone()], key).unwrap());
        tokio::spawn(async move {
            let stream = listener.accept().await.unwrap().0;
            let mut stream = tokio_rustls::TlsAcceptor::from(config).accept(stream).await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            stream.shutdown().await.unwrap();
        });
        assert_eq!(POD.get(port, "", true, Vec::new()).await, Ok(()));
    }

    #[tokio::test]
    async fn a_grpc_check_passes_only_if_the_service_is_serving() {
        assert_eq!(&health_request("db")[..], b"\0\0\0\0\x04\x0a\x02db");
        assert_eq!(health_request(&"a".repeat(300))[3..8], [1, 47, 0x0a, 0xac, 2]);
        for (health, status, passes) in [(1, 0, true), (2, 0, false), (1, 5, false)] {
            let (port, listener) = listen().await;
            tokio::spawn(async move {
                let mut server = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
                let (_request, mut respond) = server.accept().await.unwrap().unwrap();
                let mut stream = respond.send_response(hyper::Response::new(()), false).unwrap();
                stream.send_data(vec![0_u8, 0, 0, 0, 2, 8, health].into(), false).unwrap();
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", HeaderValue::from(status));
                stream.send_trailers(trailers).unwrap();
                drop(server.accept().await);
            });
            assert_eq!(POD.check_grpc(port, "db").await.is_ok(), passes);
        }
    }
}
