//! HTTP client for a site's API, over its UNIX socket or over TCP with a bearer token.
//!
//! The submodules have the sequences of requests that several commands share.

pub mod containers;
pub mod first_second;
pub mod fleets;
pub mod images;
pub mod login;
pub mod profiles;
pub mod records;
pub mod vehicles;
pub mod volumes;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{Stream, StreamExt, TryStreamExt};
use godwit_api::TIME_HEADER;
use godwit_api::error::ApiProblem;
use godwit_api::request::Notice;
use godwit_api::view::HealthView;
use godwit_config::Config;
use godwit_os::deadline::scaled;
use godwit_protocol::Time;
use login::{Pin, SavedLogin};
use parking_lot::Mutex;
use reqwest::{Method, Response, Url};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::terminal::endpoint::Endpoint;
use crate::terminal::error::{ApiError, CliError};

/// A site that is alive accepts at once.
const CONNECT_WAIT: Duration = Duration::from_secs(5);

/// How long a waiting command repeats a request that keeps failing: a site has restarted by then.
const RETRY_WAIT: Duration = Duration::from_secs(30);

/// The pause before a request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A line of a stream is one event or one log line.
const LINE_MAX: usize = 4 * 1024 * 1024;

/// The lines of a streamed request that wait for the connection.
pub const LINES_MAX: usize = 4;

/// A site's API.
#[derive(Clone)]
pub struct ApiClient {
    http: reqwest::Client,
    endpoint: Endpoint,
    token: Option<String>,
    retries: bool,
    /// The site's time in its last response.
    site_time: Arc<Mutex<Option<Time>>>,
}

impl ApiClient {
    /// Connects to nothing yet. Without an endpoint it takes the saved login, or else the configured socket.
    pub fn new(endpoint: Option<Endpoint>, config: Option<&Path>, token: Option<&Path>) -> Result<Self, CliError> {
        let is_local = matches!(endpoint, Some(Endpoint::Socket(_))) || (endpoint.is_none() && config.is_some());
        let login = if is_local { None } else { SavedLogin::load()? };
        let login = login.filter(|login| endpoint.as_ref().is_none_or(|endpoint| endpoint.to_string() == login.url));
        let endpoint = match (endpoint, &login) {
            (Some(endpoint), _) => endpoint,
            (None, Some(login)) => Self::endpoint_of(login)?,
            // No fallback if the file cannot be read: the default socket may be another site's.
            (None, None) => Endpoint::Socket(Config::api_socket(config, std::env::vars())?),
        };
        let token = match token {
            Some(path) => {
                let text = godwit_os::text::read(path).map_err(CliError::file("read the token file", path))?;
                Some(text.trim().to_owned())
            }
            None => std::env::var("GODWIT_API_TOKEN").ok(),
        };
        let (saved_token, saved_pin) = login.map(|login| (Some(login.token), login.fingerprint)).unwrap_or_default();
        let pin = std::env::var("GODWIT_API_FINGERPRINT").ok().or(saved_pin).as_deref().map(Pin::new);
        Self::at(endpoint, token.or(saved_token), pin.as_ref())
    }

    /// The client for this machine's own site.
    pub fn local(config: &Config) -> Result<Self, CliError> {
        Self::at(Endpoint::Socket(config.api.socket.clone()), None, None)
    }

    /// The client for a saved login.
    pub fn logged_in(login: &SavedLogin) -> Result<Self, CliError> {
        Self::at(
            Self::endpoint_of(login)?,
            Some(login.token.clone()),
            login.fingerprint.as_deref().map(Pin::new).as_ref(),
        )
    }

    fn endpoint_of(login: &SavedLogin) -> Result<Endpoint, CliError> {
        login.url.parse().map_err(|reason| CliError::Input {
            what: "the saved login".to_owned(),
            reason,
            remedy: "run `godwit login` again".to_owned(),
        })
    }

    /// Where the API is.
    pub const fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// A client that accepts only the pinned certificate, or without a pin those of the system's authorities.
    pub fn at(endpoint: Endpoint, token: Option<String>, pin: Option<&Arc<Pin>>) -> Result<Self, CliError> {
        let failed = |source| CliError::Part { what: "set up the HTTP client", source, remedy: None };
        let builder = reqwest::Client::builder().connect_timeout(scaled(CONNECT_WAIT)).no_proxy();
        let builder = match (&endpoint, pin) {
            (_, Some(pin)) => builder.tls_backend_preconfigured(pin.config().map_err(|error| failed(error.into()))?),
            (Endpoint::Http(url), None) if url.scheme() == "https" => builder,
            _ => builder.tls_certs_only([]),
        };
        let builder = match &endpoint {
            Endpoint::Socket(path) => builder.unix_socket(path.as_path()),
            Endpoint::Http(_) => builder,
        };
        let http = builder.build().map_err(|error| failed(error.into()))?;
        Ok(Self { http, endpoint, token, retries: false, site_time: Arc::default() })
    }

    /// The time of the last response by the site's clock, which may differ from this machine's.
    pub fn answered_at(&self) -> Time {
        self.site_time.lock().unwrap_or_else(godwit_options::clock::now)
    }

    /// The client for a command that waits. Its `get`, `notices` and `idempotent` outlast a site that is busy or restarts.
    pub fn retrying(&self) -> Self {
        Self { retries: true, ..self.clone() }
    }

    /// Makes a request that is safe to repeat. A [retrying](Self::retrying) client repeats it after a transient error.
    pub async fn idempotent<T, F>(&self, request: impl Fn() -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let until = Instant::now() + scaled(RETRY_WAIT);
        loop {
            match request().await {
                Err(error) if self.retries && error.is_transient() && Instant::now() < until => {}
                answer => return answer,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Asks for what is at a path.
    pub async fn get<T: DeserializeOwned>(&self, path: &[&str], query: &[(&str, String)]) -> Result<T, ApiError> {
        self.idempotent(|| async { read(self.send(Method::GET, path, query, None::<&()>).await?, path).await }).await
    }

    /// The site's health. An unhealthy site sends the same body with status 503.
    pub async fn health(&self) -> Result<HealthView, ApiError> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum HealthReply {
            Health(HealthView),
            ApiProblem(ApiProblem),
        }
        let path = ["v1", "health"];
        let reply: HealthReply = read(self.request(Method::GET, &path, &[], None::<&()>).await?, &path).await?;
        match reply {
            HealthReply::Health(health) => Ok(health),
            HealthReply::ApiProblem(problem) => Err(ApiError::Refused(problem)),
        }
    }

    /// Asks for bytes that are at a path.
    pub async fn bytes(&self, path: &[&str], query: &[(&str, String)]) -> Result<Vec<u8>, ApiError> {
        let response = self.send(Method::GET, path, query, None::<&()>).await?;
        let bytes = response.bytes().await.map_err(|source| ApiError::Answer { what: path.join("/"), source })?;
        Ok(bytes.into())
    }

    /// Sends a body and reads the answer.
    pub async fn post<B: Serialize, T: DeserializeOwned>(&self, path: &[&str], body: &B) -> Result<T, ApiError> {
        self.post_with(path, &[], body).await
    }

    /// A `POST` with query parameters.
    pub async fn post_with<B: Serialize, T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, String)],
        body: &B,
    ) -> Result<T, ApiError> {
        let response = self.send(Method::POST, path, query, Some(body)).await?;
        read(response, path).await
    }

    /// Posts a body and expects an empty answer.
    pub async fn post_empty<B: Serialize>(&self, path: &[&str], body: &B) -> Result<(), ApiError> {
        self.post_empty_with(path, &[], body).await
    }

    /// The same with query parameters.
    pub async fn post_empty_with<B: Serialize>(
        &self,
        path: &[&str],
        query: &[(&str, String)],
        body: &B,
    ) -> Result<(), ApiError> {
        self.send(Method::POST, path, query, Some(body)).await.map(drop)
    }

    /// A request whose answer is empty.
    pub async fn act(&self, method: Method, path: &[&str], query: &[(&str, String)]) -> Result<(), ApiError> {
        self.send(method, path, query, None::<&()>).await.map(drop)
    }

    /// Subscribes to the site's events; none after the return is missed.
    pub async fn notices(&self) -> Result<impl Stream<Item = Result<Notice, ApiError>> + Unpin + use<>, ApiError> {
        let query = [("endings", "true".to_owned())];
        let response = self.idempotent(|| self.send(Method::GET, &["v1", "events"], &query, None::<&()>)).await?;
        let data = |line: Result<String, ApiError>| async move {
            match line {
                // An event is the line `event: KIND` and the line `data: JSON`; comments keep the stream alive.
                Ok(line) => line.strip_prefix("data:").map(|json| parse_line("events", json)),
                Err(error) => Some(Err(error)),
            }
        };
        Ok(Box::pin(lines(response, "events").filter_map(data)))
    }

    /// JSON lines at a path.
    pub async fn json_lines<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, String)],
        what: &'static str,
    ) -> Result<impl Stream<Item = Result<T, ApiError>> + Unpin + use<T>, ApiError> {
        let response = self.send(Method::GET, path, query, None::<&()>).await?;
        Ok(Box::pin(lines(response, what).map(move |line| parse_line(what, &line?))))
    }

    /// Streams a body of JSON lines, and returns those of the response while it does.
    pub async fn exchange_lines<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, String)],
        body: reqwest::Body,
        what: &'static str,
    ) -> Result<impl Stream<Item = Result<T, ApiError>> + Unpin + use<T>, ApiError> {
        let request =
            self.http.post(self.url(path)).query(query).header("content-type", "application/x-ndjson").body(body);
        let response = Self::accepted(self.execute(request).await?, path).await?;
        Ok(Box::pin(lines(response, what).map(move |line| parse_line(what, &line?))))
    }

    async fn send<B: Serialize>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        body: Option<&B>,
    ) -> Result<Response, ApiError> {
        Self::accepted(self.request(method, path, query, body).await?, path).await
    }

    /// Posts without a body, and returns a response that is still to be read.
    pub async fn download(&self, path: &[&str], query: &[(&str, String)]) -> Result<Response, ApiError> {
        self.send(Method::POST, path, query, None::<&()>).await
    }

    /// Streams a body of a known length, and reads the answer.
    pub async fn upload<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, String)],
        length: u64,
        body: reqwest::Body,
    ) -> Result<T, ApiError> {
        let request = self.http.post(self.url(path)).query(query).header("content-length", length).body(body);
        read(Self::accepted(self.execute(request).await?, path).await?, path).await
    }

    /// Whether the API is a URL.
    pub fn is_url(&self) -> bool {
        !matches!(self.endpoint, Endpoint::Socket(_))
    }

    /// Whether the API is a URL on loopback.
    pub fn is_loopback(&self) -> bool {
        matches!(&self.endpoint, Endpoint::Http(url) if godwit_api::tls::is_loopback(url))
    }

    /// The response, or the site's refusal.
    async fn accepted(response: Response, path: &[&str]) -> Result<Response, ApiError> {
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let what = format!("/{} (status {status})", path.join("/"));
        let problem = response.json().await.map_err(|source| ApiError::Answer { what, source })?;
        Err(ApiError::Refused(problem))
    }

    /// The answer, whatever its status.
    async fn request<B: Serialize>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, String)],
        body: Option<&B>,
    ) -> Result<Response, ApiError> {
        let mut request = self.http.request(method, self.url(path)).query(query);
        if let Some(body) = body {
            request = request.json(body);
        }
        self.execute(request).await
    }

    async fn execute(&self, mut request: reqwest::RequestBuilder) -> Result<Response, ApiError> {
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        let response = request.header("x-godwit-csrf", "1").send().await.map_err(|source| ApiError::Unreachable {
            endpoint: self.endpoint.clone(),
            io: io_kind(&source),
            source,
        })?;
        let time = response.headers().get(TIME_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        *self.site_time.lock() = time.map(Time);
        Ok(response)
    }

    fn url(&self, path: &[&str]) -> Url {
        let mut url = match &self.endpoint {
            Endpoint::Socket(_) => Url::parse("http://localhost/").expect("a constant"),
            Endpoint::Http(url) => url.clone(),
        };
        // Each segment is escaped: a container may be named `a/b`.
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.clear().extend(path);
        }
        url
    }
}

fn io_kind(error: &reqwest::Error) -> Option<std::io::ErrorKind> {
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        if let Some(io) = inner.downcast_ref::<std::io::Error>() {
            return Some(io.kind());
        }
        cause = inner.source();
    }
    None
}

async fn read<T: DeserializeOwned>(response: Response, path: &[&str]) -> Result<T, ApiError> {
    response.json().await.map_err(|source| ApiError::Answer { what: path.join("/"), source })
}

fn parse_line<T: DeserializeOwned>(what: &'static str, json: &str) -> Result<T, ApiError> {
    serde_json::from_str(json).map_err(|error| ApiError::Stream { what, reason: error.to_string() })
}

/// The body's lines, each without its end.
fn lines(response: Response, what: &'static str) -> impl Stream<Item = Result<String, ApiError>> {
    let bytes = response.bytes_stream().map_err(std::io::Error::other);
    let reader = tokio_util::io::StreamReader::new(bytes);
    let lines =
        tokio_util::codec::FramedRead::new(reader, tokio_util::codec::LinesCodec::new_with_max_length(LINE_MAX));
    lines.map_err(move |error| ApiError::Stream { what, reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_that_cannot_be_read_leads_to_no_other_site() {
        let refused = ApiClient::new(None, Some(Path::new("/nonexistent/godwit.toml")), None).err();
        assert!(matches!(refused, Some(CliError::Config(_))), "{refused:?}");
    }

    #[test]
    fn a_name_cannot_leave_its_place_in_the_path() {
        let client = ApiClient::new(Some("http://127.0.0.1:4180".parse().unwrap()), None, None).unwrap();
        let url = client.url(&["v1", "containers", "a/b?c#d"]);
        assert_eq!(url.as_str(), "http://127.0.0.1:4180/v1/containers/a%2Fb%3Fc%23d");
    }
}
