//! The HTTP client for a provider: only with TLS, without redirects, and bounded in time and size.

use std::time::Duration;

use futures::future::BoxFuture;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};
use reqwest::{Certificate, StatusCode, Url};

/// Below the 10 s after which a caller takes the site for stuck.
const ANSWER_WAIT: Duration = Duration::from_secs(8);
const BODY_MAX: usize = 1 << 20;

pub struct Http(reqwest::Client);

/// The reason why a provider has given no answer that counts.
#[derive(Debug, thiserror::Error)]
pub enum Silence {
    #[error(transparent)]
    Request(#[from] reqwest::Error),
    #[error("{0} does not use https")]
    Unencrypted(Url),
    #[error("it answers with status {0}")]
    Status(StatusCode),
    #[error("its answer has more than {BODY_MAX} bytes")]
    TooLarge,
}

/// Whether a URL has TLS, or stays on this machine.
pub fn is_secure(url: &Url) -> bool {
    url.scheme() == "https" || url.scheme() == "http" && crate::tls::is_loopback(url)
}

impl Http {
    pub fn new(ca_pem: Option<&str>) -> reqwest::Result<Self> {
        let builder = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
        let builder =
            builder.timeout(godwit_os::deadline::scaled(ANSWER_WAIT)).user_agent("godwit").pool_max_idle_per_host(0);
        match ca_pem {
            Some(pem) => builder.tls_certs_only(Certificate::from_pem_bundle(pem.as_bytes())?).build().map(Self),
            None => builder.build().map(Self),
        }
    }

    /// The absolute URL to which a page redirects; none for any other answer, or for no answer.
    pub async fn redirect_of(&self, page: Url) -> Option<Url> {
        if !is_secure(&page) {
            return None;
        }
        let response = self.0.get(page).send().await.ok()?;
        Url::parse(response.headers().get(reqwest::header::LOCATION)?.to_str().ok()?).ok()
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Silence> {
        let request = reqwest::Request::try_from(request)?;
        if !is_secure(request.url()) {
            return Err(Silence::Unencrypted(request.url().clone()));
        }
        let (mut received, mut response) = (self.0.execute(request).await?, HttpResponse::default());
        if received.status().is_server_error() || received.status() == StatusCode::TOO_MANY_REQUESTS {
            return Err(Silence::Status(received.status()));
        }
        (*response.status_mut(), *response.headers_mut()) = (received.status(), received.headers().clone());
        while let Some(chunk) = received.chunk().await? {
            if response.body().len() + chunk.len() > BODY_MAX {
                return Err(Silence::TooLarge);
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = Silence;
    type Future = BoxFuture<'c, Result<HttpResponse, Silence>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}
