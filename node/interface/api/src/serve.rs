//! Binds and serves the API's listeners: a UNIX socket of mode 0600 and, if configured, TCP.

use std::fs::Permissions;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::serve::Listener;
use axum::{Extension, Router};
use futures::future::{OptionFuture, ready};
use godwit_os::deadline::scaled;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::time::timeout;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;
use tracing::debug;

use super::auth::{BadToken, Token};
use super::connections::Connections;
use super::guard::{Peer, PeerUid, TcpEntrance};
use super::project_runs::ProjectRuns;
use super::routes::{Api, router};
use super::shares::Shares;
use super::tls::Identity;
use super::users::Users;

/// The buffer of one connection, which bounds a request's head.
const BUFFER_BYTES: usize = 128 << 10;

/// How long a client may take to send a request's head.
const HEAD_WAIT: Duration = Duration::from_secs(10);

/// How long open requests may go on after the site was told to stop.
const DRAIN_WAIT: Duration = Duration::from_secs(3);

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 22;

const USE_TLS: &str = "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n\
    {\"kind\":\"invalid\",\"error\":\"this port speaks only TLS\",\"remedy\":\"use https:// in the address\"}\n";

/// Why the API cannot listen.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The socket's directory cannot be created.
    #[error("create the directory of the API socket {path}")]
    Folder {
        /// The socket.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Another site uses the socket.
    #[error("another godwit is listening on {0}: stop it, or set another `api_socket`")]
    InUse(PathBuf),
    /// Something else is in the socket's place.
    #[error("{0} exists and is not a socket: remove it, or set another `api_socket`")]
    NoSocket(PathBuf),
    /// The socket itself.
    #[error("listen on the API socket {path}")]
    Socket {
        /// The socket.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// An address that other machines can reach.
    #[error("the API must not listen on {0} without TLS, because other machines can reach it")]
    NotLoopback(SocketAddr),
    /// The token for loopback.
    #[error(transparent)]
    Token(#[from] BadToken),
    /// The TCP listener.
    #[error("listen for the API on {address}")]
    Loopback {
        /// Where.
        address: SocketAddr,
        /// Why.
        #[source]
        source: io::Error,
    },
}

/// How the API listens on TCP.
pub struct Tcp<'a> {
    /// The address to bind.
    pub address: SocketAddr,
    /// The address for links, if `address` is unspecified.
    pub public: IpAddr,
    /// The file with a bearer token that has an admin's rights.
    pub token_file: Option<&'a Path>,
    /// Required unless the address is loopback.
    pub tls: Option<Identity>,
}

/// Bound listeners, so that a site knows before it starts that its API will answer.
pub struct Listeners {
    socket: UnixListener,
    path: PathBuf,
    tcp: Option<(TcpListener, TcpEntrance)>,
    users: Option<Users>,
    project_files: Option<PathBuf>,
}

impl std::fmt::Debug for Listeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listeners").field("path", &self.path).field("url", &self.url()).finish_non_exhaustive()
    }
}

impl Listeners {
    /// Binds the UNIX socket, and loopback with its token file if given.
    ///
    /// # Errors
    /// [`ServeError`] says what cannot be bound and what to do.
    pub async fn bind(path: &Path, loopback: Option<(SocketAddr, &Path)>) -> Result<Self, ServeError> {
        let tcp =
            loopback.map(|(address, token)| Tcp { address, public: address.ip(), token_file: Some(token), tls: None });
        Self::bind_with(path, tcp).await
    }

    /// Binds the UNIX socket, and TCP if given.
    ///
    /// # Errors
    /// [`ServeError`] says what cannot be bound and what to do.
    pub async fn bind_with(path: &Path, tcp: Option<Tcp<'_>>) -> Result<Self, ServeError> {
        let tcp = OptionFuture::from(tcp.map(bind_tcp)).await.transpose()?;
        Ok(Self { socket: bind_socket(path).await?, path: path.to_owned(), tcp, users: None, project_files: None })
    }

    /// Lets these users call the API, and logs all actions in their store.
    #[must_use]
    pub fn with_users(mut self, users: Users) -> Self {
        self.users = Some(users);
        self
    }

    /// Keeps the Compose files that callers apply in this directory.
    pub fn with_project_files(self, directory: PathBuf) -> Self {
        Self { project_files: Some(directory), ..self }
    }

    /// Where it listens on TCP.
    #[must_use]
    pub fn loopback_address(&self) -> Option<SocketAddr> {
        self.tcp.as_ref().and_then(|(listener, ..)| listener.local_addr().ok())
    }

    /// The dashboard's address.
    #[must_use]
    pub fn url(&self) -> Option<&str> {
        self.tcp.as_ref().map(|(_, entrance)| entrance.url.as_str())
    }

    /// The identity with which it speaks TLS.
    #[must_use]
    pub fn identity(&self) -> Option<Identity> {
        self.tcp.as_ref()?.1.tls.clone()
    }

    /// Answers on the UNIX socket with other routes than a running site's, until `stopping` is cancelled.
    pub async fn serve_on_socket(self, routes: Router, stopping: CancellationToken) {
        accept(self.socket, routes, stopping, |_| None, |stream| ready(Ok(stream))).await;
        drop(std::fs::remove_file(&self.path));
    }

    /// Answers requests until `api.stopping` is cancelled.
    pub async fn serve(self, api: Api) {
        let (stopping, site) = (api.stopping.clone(), api.site.clone());
        let mut routes = router(api);
        if let Some(users) = self.users {
            tokio::spawn(
                stopping.clone().run_until_cancelled_owned(users.clone().follow_site_invitations(site.clone())),
            );
            routes = routes.layer(Extension(users));
        }
        if let Some((_, entrance)) = &self.tcp {
            routes = routes.layer(Extension(entrance.clone()));
        }
        // A run holds one share for all its requests, so that none is refused half-way.
        let runs = ProjectRuns::new(routes.clone(), site, self.project_files, stopping.clone());
        let routes = routes.layer(Extension(runs)).layer(Extension(Shares::default()));
        let tcp = self.tcp.map(|(listener, TcpEntrance { tls, .. })| {
            accept(
                listener,
                routes.clone(),
                stopping.clone(),
                |from| Some(from.ip()),
                move |stream| open_tcp(stream, tls.clone()),
            )
        });
        let socket = accept(self.socket, routes, stopping, |_| None, |stream| ready(Ok(stream)));
        tokio::join!(socket, OptionFuture::from(tcp));
        drop(std::fs::remove_file(&self.path));
    }
}

async fn bind_tcp(tcp: Tcp<'_>) -> Result<(TcpListener, TcpEntrance), ServeError> {
    let Tcp { address, public, token_file, tls } = tcp;
    if !address.ip().is_loopback() && tls.is_none() {
        return Err(ServeError::NotLoopback(address));
    }
    let token = token_file.map(Token::read).transpose()?;
    let failed = |source| ServeError::Loopback { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let port = listener.local_addr().map_err(failed)?.port();
    let shown = SocketAddr::new(if address.ip().is_unspecified() { public } else { address.ip() }, port);
    let url = format!("{}://{shown}", if tls.is_some() { "https" } else { "http" });
    Ok((listener, TcpEntrance { token, url, port, tls }))
}

/// Completes the TLS handshake, if the listener has an identity.
async fn open_tcp(mut stream: TcpStream, tls: Option<Identity>) -> io::Result<impl AsyncRead + AsyncWrite + Unpin> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    let Some(tls) = tls else { return Ok(Either::Left(stream)) };
    if stream.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE {
        stream.write_all(USE_TLS.as_bytes()).await?;
        stream.shutdown().await?;
        // Closing with the request unread would reset the connection, and discard the response.
        tokio::io::copy(&mut stream.take(1 << 16), &mut tokio::io::sink()).await?;
        return Err(io::Error::other("the client does not speak TLS"));
    }
    Ok(Either::Right(tls.acceptor().accept(stream).await?))
}

/// Binds beside the final path and renames, so that nobody can connect before the mode is 0600 and a stale socket of a
/// killed site is replaced.
async fn bind_socket(path: &Path) -> Result<UnixListener, ServeError> {
    let failed = |source| ServeError::Socket { path: path.to_owned(), source };
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(|source| ServeError::Folder { path: path.to_owned(), source })?;
    }
    match std::fs::symlink_metadata(path) {
        Ok(there) if !there.file_type().is_socket() => return Err(ServeError::NoSocket(path.to_owned())),
        Ok(_) if UnixStream::connect(path).await.is_ok() => return Err(ServeError::InUse(path.to_owned())),
        _ => {}
    }
    let mut beside = path.as_os_str().to_owned();
    beside.push(format!(".{}", std::process::id()));
    let beside = PathBuf::from(beside);
    drop(std::fs::remove_file(&beside));
    let listener = UnixListener::bind(&beside).map_err(failed)?;
    std::fs::set_permissions(&beside, Permissions::from_mode(0o600)).map_err(failed)?;
    std::fs::rename(&beside, path).map_err(failed)?;
    Ok(listener)
}

/// Serves what the listener accepts until told to stop, then lets open requests end. `begin` prepares each connection.
/// `peer` gives a client's address, and none only for the owner of the UNIX socket.
pub async fn accept<L, S, F>(
    mut listener: L,
    router: Router,
    stopping: CancellationToken,
    peer: fn(L::Addr) -> Option<IpAddr>,
    begin: impl Fn(L::Io) -> F,
) where
    L: Listener,
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    let connections = Connections::new();
    let open = GracefulShutdown::new();
    loop {
        // Axum's listener logs what goes wrong and tries again.
        let (stream, from) = tokio::select! {
            () = stopping.cancelled() => break,
            accepted = listener.accept() => accepted,
        };
        let socket = (&stream as &dyn std::any::Any).downcast_ref::<UnixStream>();
        let uid = socket.and_then(|socket| socket.peer_cred().ok()).map(|credentials| PeerUid(credentials.uid()));
        let (begun, router, watcher) = (timeout(scaled(HEAD_WAIT), begin(stream)), router.clone(), open.watcher());
        let peer = peer(from);
        let handle = connections.add(peer);
        tokio::spawn(handle.closing().run_until_cancelled_owned(async move {
            let _closed = handle.closing().drop_guard();
            let Ok(Ok(stream)) = begun.await else { return };
            let service = router.map_request(move |mut request: hyper::Request<hyper::body::Incoming>| {
                if let Some(peer) = peer {
                    request.extensions_mut().insert(Peer(peer));
                }
                if let Some(uid) = uid {
                    request.extensions_mut().insert(uid);
                }
                request.extensions_mut().insert(handle.clone());
                request
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .max_buf_size(BUFFER_BYTES)
                .header_read_timeout(scaled(HEAD_WAIT))
                .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service));
            if let Err(error) = watcher.watch(connection).await {
                debug!(%error, "api.connection ended");
            }
        }));
        // Lets a displaced connection close, and a new one read its request, before a burst displaces more.
        tokio::task::yield_now().await;
    }
    drop(timeout(DRAIN_WAIT, open.shutdown()).await);
}
