//! The middleware around every request: authenticates the caller, checks the route's permissions, and logs the action.

mod entry;

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, COOKIE, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use cookie::time::Duration;
use cookie::{Cookie, SameSite};
use entry::Entry;
use futures::StreamExt;
use godwit_options::clock::now;
use godwit_protocol::Time;
use godwit_protocol::actor::Via;
use godwit_protocol::bounded::Text;
use http_body_util::BodyExt;
use tokio_util::task::AbortOnDropHandle;

use super::auth::Token;
use super::caller::{CALLER, Caller};
use super::connections::{Connection, InProgress};
use super::error::{ApiProblem, Kind};
use super::permissions::Access;
use super::shares::{Place, Shares};
use super::users::provided::is_provided;
use super::users::{DelegatedRights, SESSION_JOINT, SESSION_LIFETIME, Users};
use super::{acting, dashboard};

/// A page of another origin cannot send this header, because the API answers no preflight request.
const CSRF_HEADER: &str = "x-godwit-csrf";

/// Carries the half of a session's secret that is not in its cookie. A browser sends a cookie to every port of a host, also to a
/// container's, but keeps this half in the storage of the dashboard's origin.
const SESSION_HEADER: &str = "x-godwit-session";

/// The site's time in ms since 1970, with which a command compares the times in a response.
pub const TIME_HEADER: &str = "x-godwit-time";

/// The UI library writes its theme into a style element, so styles may be inline. Scripts may not.
const POLICY: &str = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; object-src 'none'; \
    base-uri 'none'; form-action 'self'; frame-ancestors 'none'";

const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// Requests that change nothing, or are too frequent for the log of actions.
const UNLOGGED: [&str; 6] = [
    "/v1/assignments",
    "/v1/auth/invitation",
    "/v1/auth/oidc/begin",
    "/v1/auth/oidc/device",
    "/v1/proofs/check",
    "/v1/terminals/{terminal}",
];

/// Exports, and reads that show the inside of a container, which are logged like changes. Backups and exec sessions are `POST`s.
const LOGGED_READS: [&str; 6] = [
    "/v1/export/containers.csv",
    "/v1/export/handoffs.csv",
    "/v1/export/records.csv",
    "/v1/containers/{container}/check",
    "/v1/containers/{container}/spec",
    "/v1/projects/{project}/file",
];

/// Reads of logs and positions that the dashboard polls. A user's repetitions are not logged.
const POLLED_READS: [&str; 4] =
    ["/v1/containers/{container}/logs", "/v1/fleets/{fleet}/failures", "/v1/vehicles", "/v1/vehicles/{client}"];

/// How long a request may go on after its credential has ended, so that a sign-out gets its response.
const LAST_RESPONSE: std::time::Duration = std::time::Duration::from_secs(2);

/// The TCP listener. All requests know it, also those on the socket.
#[derive(Clone)]
pub(super) struct TcpEntrance {
    pub token: Option<Token>,
    /// Its address for people, with the scheme.
    pub url: String,
    pub port: u16,
    pub tls: Option<super::tls::Identity>,
}

/// The source of a request over TCP. Requests on the socket have none.
#[derive(Clone, Copy)]
pub(crate) struct Peer(pub IpAddr);

/// The user id of the process at the other end of a UNIX socket.
#[derive(Clone, Copy)]
pub(super) struct PeerUid(pub u32);

/// The user for whom a project's run makes its requests, on a socket of its own.
#[derive(Clone)]
pub(super) struct Delegation {
    pub caller: Caller,
    /// None for the owners of the UNIX socket and of the token file.
    pub rights: Option<DelegatedRights>,
    pub via: Option<Via>,
    pub from: Option<IpAddr>,
}

/// What the guard knows of a request, for its route.
#[derive(Clone, Default)]
pub(super) struct Visit {
    pub from: Option<IpAddr>,
    pub entrance: Option<TcpEntrance>,
    /// The key and the expiry of the caller's session or token.
    pub credential: Option<(String, Option<Time>)>,
    /// None on a public route.
    pub via: Option<Via>,
    /// The secret of a session that the identity provider must confirm again and again.
    provided_secret: Option<String>,
    is_session: bool,
    notes: Arc<Notes>,
}

/// A route's additions to the log of actions.
#[derive(Default)]
struct Notes {
    user: OnceLock<String>,
    detail: OnceLock<String>,
    is_omitted: AtomicBool,
}

impl Visit {
    /// Names the subject of the request in the log of actions.
    pub fn describe(&self, detail: &str) {
        drop(self.notes.detail.set(Text::<256>::clipped(detail).to_string()));
    }

    /// Names the user that an unauthenticated request has proved to be.
    pub fn identify(&self, user: &str) {
        drop(self.notes.user.set(user.to_owned()));
    }

    /// Leaves an unauthenticated request that has done nothing out of the log of actions.
    pub fn omit(&self) {
        self.notes.is_omitted.store(true, Ordering::Relaxed);
    }

    /// The key of the caller's session or token.
    pub fn credential_key(&self) -> Option<String> {
        self.credential.as_ref().map(|(key, _)| key.clone())
    }

    /// The key of the caller's token, with which the tokens, links and invitations of this request end.
    pub fn token_key(&self) -> Option<String> {
        self.credential_key().filter(|_| !self.is_session)
    }

    /// Cookies ignore ports, so two sites on one host need two names.
    fn cookie_name(&self) -> String {
        let prefix = if self.is_tls() { "__Host-" } else { "" };
        format!("{prefix}godwit-{}", self.entrance.as_ref().map_or(0, |entrance| entrance.port))
    }

    fn is_tls(&self) -> bool {
        self.entrance.as_ref().is_some_and(|entrance| entrance.tls.is_some())
    }

    /// The headers that give a browser the two halves of a session's secret, or without a secret take them away.
    pub fn session_headers(&self, secret: Option<&str>) -> [(HeaderName, String); 2] {
        let lifetime = secret.map_or(0, |_| SESSION_LIFETIME.0.cast_signed());
        let (in_cookie, in_header) = secret.and_then(|secret| secret.split_once(SESSION_JOINT)).unwrap_or_default();
        let cookie = Cookie::build((self.cookie_name(), in_cookie)).path("/").secure(self.is_tls());
        let cookie = cookie.http_only(true).same_site(SameSite::Strict).max_age(Duration::milliseconds(lifetime));
        [(SET_COOKIE, cookie.to_string()), (HeaderName::from_static(SESSION_HEADER), in_header.to_owned())]
    }
}

impl<S: Sync> FromRequestParts<S> for Visit {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}

pub(super) async fn guard(request: Request, next: Next) -> Response {
    let mut response = match request.extensions().get::<MatchedPath>().cloned() {
        None if dashboard::is_page(request.method(), request.uri().path()) => next.run(request).await,
        route => serve(route.as_ref().map(MatchedPath::as_str), request, next).await,
    };
    let headers = response.headers_mut();
    HEADERS.into_iter().for_each(|(name, value)| drop(headers.insert(name, HeaderValue::from_static(value))));
    headers.insert(TIME_HEADER, HeaderValue::from(now().0));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn serve(route: Option<&str>, mut request: Request, next: Next) -> Response {
    let (users, extensions) = (request.extensions().get::<Users>().cloned(), request.extensions());
    let from = extensions.get::<Peer>().map(|peer| peer.0);
    let mut visit = Visit { from, entrance: extensions.get().cloned(), ..Visit::default() };
    let access = route.map(|route| Access::of(request.method(), route));
    let identified = match identify(&request, access, &mut visit) {
        Ok(Presented::Caller(caller)) => Ok(caller),
        Ok(Presented::Secret(secret)) => Box::pin(authenticate(users.as_ref(), secret, &mut visit)).await.map(Some),
        Err(problem) => Err(problem),
    };
    let caller = match identified {
        Ok(caller) => caller,
        Err(problem) => return problem.into_response(),
    };
    let changes = !is_safe(request.method());
    let logged =
        users.as_ref().filter(|users| route.is_some_and(|route| is_logged(users, route, &request, caller.as_ref())));
    let mut entry = logged.map(|users| Entry::begin(users, &request, &visit, caller.as_ref()));
    request.extensions_mut().insert(visit.clone());
    let response = match &caller {
        Some(caller) => match access
            .map_or(Ok(()), |access| access.check(caller))
            .and_then(|()| Admitted::new(&request, route, caller, &visit))
        {
            Ok(admitted) => {
                request.extensions_mut().insert(caller.clone());
                if let Some(users) = logged.filter(|_| changes) {
                    users.clone().sync_actions().await;
                }
                let answering = acting::scope(entry.as_ref().and_then(|entry| entry.actor.clone()), next.run(request));
                admitted.until_sent(CALLER.scope(caller.clone(), answering).await)
            }
            Err(problem) => problem.into_response(),
        },
        None => next.run(request).await,
    };
    if let Some(entry) = &mut entry {
        entry.action.status = Some(response.status().as_u16());
    }
    match (users, visit.credential, caller) {
        // A stream ends with the credential that opened it.
        (Some(users), Some((key, _)), Some(caller)) if response.body().size_hint().exact().is_none() => {
            response.map(|body| Body::from_stream(body.into_data_stream().take_until(users.ended(key, caller))))
        }
        _ => response,
    }
}

fn is_logged(users: &Users, route: &str, request: &Request, caller: Option<&Caller>) -> bool {
    let is_first = |caller: &Caller| users.is_first_poll(&caller.name, request.uri().path(), now());
    (!is_safe(request.method()) && !UNLOGGED.contains(&route))
        || LOGGED_READS.contains(&route)
        || (POLLED_READS.contains(&route) && caller.is_none_or(is_first))
}

/// The resources of an authenticated request.
struct Admitted {
    _places: Option<Vec<Place>>,
    _in_progress: Option<InProgress>,
    /// Closes the connection when the credential ends. That also stops an upload, and an exec session whose output is not read.
    _revocation: Option<AbortOnDropHandle<()>>,
}

impl Admitted {
    /// The owner of the UNIX socket is always admitted.
    fn new(request: &Request, route: Option<&str>, caller: &Caller, visit: &Visit) -> Result<Self, ApiProblem> {
        let extensions = request.extensions();
        let (connection, shares) = (extensions.get::<Connection>(), visit.from.and(extensions.get::<Shares>()));
        let places =
            shares.map(|shares| shares.take(caller, request.method(), route.unwrap_or_default())).transpose()?;
        let credential = extensions.get::<Users>().cloned().zip(visit.credential_key());
        let revocation = credential.zip(connection).map(|((users, key), connection)| {
            let unconfirmed = users.clone().unconfirmed(visit.provided_secret.clone());
            let (ended, closing) = (users.ended(key, caller.clone()), connection.closing());
            AbortOnDropHandle::new(tokio::spawn(async move {
                tokio::select! {
                    () = ended => {}
                    () = unconfirmed => {}
                }
                tokio::time::sleep(godwit_os::deadline::scaled(LAST_RESPONSE)).await;
                closing.cancel();
            }))
        });
        Ok(Self { _places: places, _in_progress: connection.map(Connection::authenticated), _revocation: revocation })
    }

    /// Moves the resources into the response's body. Unlike a stream, `map_err` keeps the body's length.
    fn until_sent(self, response: Response) -> Response {
        let keep = move |error: axum::Error| {
            let _held = &self;
            error
        };
        response.map(|body| Body::new(body.map_err(keep)))
    }
}

fn is_safe(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

/// The caller, or the secret by which the store finds it.
enum Presented {
    /// None on a public route.
    Caller(Option<Caller>),
    Secret(Option<String>),
}

fn identify(request: &Request, access: Option<Access>, visit: &mut Visit) -> Result<Presented, ApiProblem> {
    let (headers, is_public) = (request.headers(), access == Some(Access::Public));
    if let Some(Delegation { caller, rights, via, from }) = request.extensions().get() {
        rights.iter().try_for_each(DelegatedRights::check)?;
        (visit.from, visit.via) = (*from, *via);
        return Ok(Presented::Caller(Some(caller.clone())));
    }
    if visit.from.is_none() {
        visit.via = request.extensions().get().filter(|_| !is_public).map(|PeerUid(uid)| Via::Socket(*uid));
        return Ok(Presented::Caller((!is_public).then(Caller::local)));
    }
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let cookies = headers.get_all(COOKIE).iter().filter_map(|value| value.to_str().ok()).flat_map(Cookie::split_parse);
    let cookie = cookies.flatten().find(|cookie| cookie.name() == visit.cookie_name());
    let halves = cookie.zip(headers.get(SESSION_HEADER).and_then(|value| value.to_str().ok()));
    let session = halves.map(|(cookie, in_header)| format!("{}{SESSION_JOINT}{in_header}", cookie.value()));
    // All other routes need a secret in a header, which a page of another origin does not have.
    if is_public && !is_safe(request.method()) && !headers.contains_key(CSRF_HEADER) {
        return Err(ApiProblem::new(Kind::Forbidden, format!("the request lacks the header `{CSRF_HEADER}`"))
            .remedy(format!("send `{CSRF_HEADER}: 1`; it keeps other web pages from acting for you")));
    }
    if is_public {
        return Ok(Presented::Caller(None));
    }
    if visit.entrance.as_ref().and_then(|entrance| entrance.token).is_some_and(|token| token.admits(request)) {
        visit.via = Some(Via::Token);
        return Ok(Presented::Caller(Some(Caller { name: "(token file)".to_owned(), ..Caller::local() })));
    }
    Ok(Presented::Secret(bearer.map(str::to_owned).or(session)))
}

async fn authenticate(users: Option<&Users>, secret: Option<String>, visit: &mut Visit) -> Result<Caller, ApiProblem> {
    let mut found = None;
    if let Some((users, secret)) = users.zip(secret.as_deref()) {
        users.ask_provider(secret).await?;
        found = users.authenticate(secret)?;
    }
    let Some((key, credential, caller)) = found else {
        return Err(ApiProblem::new(Kind::Unauthorized, "the token or session is missing, wrong, expired or revoked")
            .remedy("sign in, run `godwit login URL`, or send the header `authorization: Bearer TOKEN`"));
    };
    (visit.credential, visit.is_session) = (Some((key, credential.expires)), credential.is_browsers());
    visit.via = Some(via_of(&caller.name, visit.is_session));
    visit.provided_secret = secret.filter(|_| credential.provided.is_some());
    Ok(caller)
}

fn via_of(user: &str, has_given_password: bool) -> Via {
    match (is_provided(user), has_given_password) {
        (true, _) => Via::Oidc,
        (_, true) => Via::Password,
        _ => Via::Token,
    }
}
