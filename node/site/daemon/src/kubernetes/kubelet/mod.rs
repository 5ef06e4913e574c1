//! The virtual Node's kubelet endpoint, to which the API server passes `kubectl logs` and `kubectl exec` for a stand-in.
//!
//! Invariant: a caller needs a client certificate of the cluster and the right to `nodes/proxy`, as at a kubelet. It reaches only the
//! containers of this cluster's stand-ins.

mod exec;
mod logs;
mod spdy;
mod tls;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use godwit_api::connections::{Connection, Connections};
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{ContainerView, SpecView};
use godwit_api::{ApiProblem, Kind};
use godwit_kube::template::short_name;
use godwit_os::deadline::scaled;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use self::tls::ClusterUser;
use super::deploy::member_names;
use super::{ANSWER, Controller, Failure, RESYNC, invalid};

/// Interval for reading the port, the authorities and the certificate again. Each of them can change.
const REFRESH: Duration = Duration::from_secs(30);

/// Timeout for a TLS handshake, and for a request's head.
const HEAD_WAIT: Duration = Duration::from_secs(10);

/// Open logs and exec sessions. Each takes a descriptor, and a session with the container's site.
static SESSIONS: Semaphore = Semaphore::const_new(256);

struct Endpoint {
    address: SocketAddr,
    listener: TcpListener,
    acceptor: TlsAcceptor,
}

/// The parameters of a request's query, in their order.
struct Parameters(Vec<(String, String)>);

impl Parameters {
    fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn is_set(&self, name: &str) -> bool {
        self.all(name).any(|value| value == "1" || value == "true")
    }

    fn number(&self, name: &str) -> Result<Option<usize>, ApiProblem> {
        self.all(name).next().map(str::parse).transpose().map_err(|_| invalid(format!("`{name}` is no number")))
    }
}

/// The API server shows the user a response's text only if its status is 400 or 500.
fn refusal(failure: Failure) -> Response {
    let status = match &failure {
        Failure::Site(ApiProblem { kind: Kind::Unauthorized, .. }) => StatusCode::FORBIDDEN,
        Failure::Site(problem) if problem.kind.status().is_client_error() => StatusCode::BAD_REQUEST,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, failure.to_string()).into_response()
}

impl Controller {
    /// Serves the endpoint while the chart names a port. Never returns.
    pub(super) async fn serve_kubelet(self: &Arc<Self>) {
        let (connections, mut endpoint, mut reported) = (Connections::new(), None, String::new());
        loop {
            let problem = self.refresh_endpoint(&mut endpoint).await.err().map(|cause| format!("{cause:#}"));
            if let Some(cause) = problem.as_ref().filter(|cause| **cause != reported) {
                warn!(%cause, "`kubectl logs` and `kubectl exec` may not reach this site");
            }
            reported = problem.unwrap_or_default();
            match &endpoint {
                Some(endpoint) => drop(timeout(REFRESH, self.accept_callers(endpoint, &connections)).await),
                None => sleep(RESYNC).await,
            }
        }
    }

    async fn refresh_endpoint(&self, endpoint: &mut Option<Endpoint>) -> anyhow::Result<()> {
        let Some(address) = self.cluster.kubelet_address().await? else {
            *endpoint = None;
            return Ok(());
        };
        let acceptor = tls::acceptor(&self.cluster.client_authorities().await?)?;
        let listener = match endpoint.take().filter(|present| present.address == address) {
            Some(present) => present.listener,
            None => TcpListener::bind(address)
                .await
                .with_context(|| format!("listen on {address}, whose port is the chart's `kubeletPort`"))?,
        };
        *endpoint = Some(Endpoint { address, listener, acceptor });
        Ok(())
    }

    async fn accept_callers(self: &Arc<Self>, endpoint: &Endpoint, connections: &Connections) {
        loop {
            let Ok((stream, from)) = endpoint.listener.accept().await else {
                sleep(Duration::from_secs(1)).await;
                continue;
            };
            let (this, acceptor) = (Arc::clone(self), endpoint.acceptor.clone());
            let connection = connections.add(Some(from.ip()));
            tokio::spawn(connection.closing().run_until_cancelled_owned(async move {
                let _closed = connection.closing().drop_guard();
                if let Err(cause) = this.serve_caller(stream, acceptor, connection).await {
                    debug!(%from, %cause, "kubernetes.kubelet");
                }
            }));
            tokio::task::yield_now().await;
        }
    }

    async fn serve_caller(
        self: Arc<Self>,
        stream: TcpStream,
        acceptor: TlsAcceptor,
        connection: Connection,
    ) -> anyhow::Result<()> {
        stream.set_nodelay(true)?;
        let stream = timeout(scaled(HEAD_WAIT), acceptor.accept(stream)).await??;
        let user = stream.get_ref().1.peer_certificates().and_then(|chain| ClusterUser::of(chain.first()?));
        let user = user.context("the client's certificate names no user")?;
        let service = service_fn(move |request: Request<Incoming>| {
            let (this, user, connection) = (Arc::clone(&self), user.clone(), connection.clone());
            async move { Ok::<_, Infallible>(this.answer_caller(user, connection, request).await.unwrap_or_else(refusal)) }
        });
        let served = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(scaled(HEAD_WAIT))
            .serve_connection(TokioIo::new(stream), service);
        Ok(served.with_upgrades().await?)
    }

    async fn answer_caller(
        &self,
        user: ClusterUser,
        connection: Connection,
        request: Request<Incoming>,
    ) -> Result<Response, Failure> {
        let uri = request.uri().clone();
        let path: Vec<&str> = uri.path().split('/').skip(1).collect();
        // The verb does not follow the method, because an exec session can begin with GET.
        let verb = if path.first() == Some(&"exec") { "create" } else { "get" };
        if !self.cluster.may_use_kubelet(&user.name, &user.groups, verb).await? {
            return Err(ApiProblem::new(Kind::Unauthorized, format!("{} may not {verb} nodes/proxy", user.name)).into());
        }
        let busy = |_| invalid("too many logs and exec sessions are open").remedy("end one of them");
        let held = (connection.authenticated(), SESSIONS.try_acquire().map_err(busy)?);
        let parameters = Parameters(Query::try_from_uri(&uri).map_err(|error| invalid(error.body_text()))?.0);
        let answer = match path[..] {
            ["containerLogs", namespace, pod, container] => {
                let container = self.container_of_stand_in(namespace, pod, container).await?;
                logs::answer(&self.site, &container, &parameters, held).await
            }
            ["exec", namespace, pod, container] => {
                let container = self.container_of_stand_in(namespace, pod, container).await?;
                exec::answer(&self.site, &container, &parameters, request, held).await
            }
            ["portForward", ..] => Err(invalid("a Pod that moves has no port forwarding")
                .remedy("connect to its Service, or to its address from a node")),
            _ => Err(invalid("Godwit's virtual Node serves only `kubectl logs` and `kubectl exec`")),
        };
        Ok(answer?)
    }

    /// The mesh's container for one container of a stand-in. Its own specification must name the stand-in's `MobilePod`.
    async fn container_of_stand_in(&self, namespace: &str, pod: &str, name: &str) -> Result<ContainerView, Failure> {
        let absent = || {
            invalid(format!("the container {name} of {pod} has not started, or was removed"))
                .remedy(format!("`kubectl describe pod -n {namespace} {pod}` says why"))
        };
        let stand_in = self.cluster.stand_in(namespace, pod).await?.ok_or_else(absent)?;
        let object = self.cluster.mobile_pod(namespace, &short_name(pod)).await?;
        let object = object.filter(|object| object.stand_in() == Some(stand_in.uid())).ok_or_else(absent)?;
        let (_, mesh_name) = member_names(&object).into_iter().find(|(its, _)| its == name).ok_or_else(absent)?;
        let all = self.site.reads.containers().within(ANSWER).await?;
        let first = all.iter().find(|one| Some(one.container.to_string()) == object.status.container);
        let home = first.ok_or_else(absent)?.home;
        let view = all.into_iter().find(|one| one.name == mesh_name && one.home == home && one.tenant.is_none());
        let view = view.ok_or_else(absent)?;
        let spec: SpecView = self.site.command(ANSWER, Target::Container(view.container), Operation::Inspect).await?;
        if spec.options.pod.is_some_and(|pod| pod.uid == object.uid()) { Ok(view) } else { Err(absent().into()) }
    }
}
