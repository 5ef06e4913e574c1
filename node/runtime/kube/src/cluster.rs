//! The connection to a cluster's API server.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use kube::api::{WatchEvent, WatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Api, Client, Config};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;

/// The time in which the API server must answer a request.
const ANSWER: Duration = Duration::from_secs(10);

/// The pause before a watch that has ended is opened again.
const REWATCH: Duration = Duration::from_secs(2);

/// A request has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The credentials cannot be used.
    #[error("the kubeconfig {path}: {reason}")]
    Credentials {
        /// The file.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The API server has refused.
    #[error("{message}")]
    Api {
        /// The HTTP status.
        code: u16,
        /// Its reason.
        message: String,
    },
    /// The API server cannot be reached.
    #[error("the API server does not answer: {0}")]
    Unreachable(String),
    /// This cluster cannot take the Pod.
    #[error("{0}")]
    Refused(String),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Api { code: status.code, message: status.message },
            other => {
                let causes = std::iter::successors(Some(&other as &dyn std::error::Error), |error| error.source());
                Self::Unreachable(causes.last().map(ToString::to_string).unwrap_or_default())
            }
        }
    }
}

/// One node's connection to its cluster. It is cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) client: Client,
    pub(crate) node: String,
}

impl Cluster {
    /// Reads the credentials. The first request connects.
    ///
    /// # Errors
    /// [`Error::Credentials`].
    pub async fn open(kubeconfig: &Path, node: &str) -> Result<Self, Error> {
        let client = Client::try_from(configure(kubeconfig).await?).map_err(bad_credentials(kubeconfig))?;
        Ok(Self { client, node: node.to_owned() })
    }

    /// The name of this site's node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Notifies whenever a `MobilePod` or this node changes. Never returns.
    pub async fn watch(&self, changed: &Notify) {
        let node = WatchParams::default().fields(&format!("metadata.name={}", self.node));
        tokio::join!(
            notify(self.mobile_pods_in(None), WatchParams::default(), changed, |_| true),
            notify(self.nodes(), node, changed, |_| true)
        );
    }
}

pub(crate) async fn configure(kubeconfig: &Path) -> Result<Config, Error> {
    let file = Kubeconfig::read_from(kubeconfig).map_err(bad_credentials(kubeconfig))?;
    let config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await;
    let mut config = config.map_err(bad_credentials(kubeconfig))?;
    crate::credentials::follow_k3s(&mut config);
    config.connect_timeout = Some(ANSWER);
    Ok(config)
}

pub(crate) fn bad_credentials<E: ToString>(path: &Path) -> impl FnOnce(E) -> Error {
    move |error| {
        let mut reason = error.to_string();
        if reason.contains("UnsupportedCertVersion") {
            reason = "its certificate is of X.509 version 1: set KUBECONFIG to a file with a token, or with a certificate of version 3".into();
        }
        Error::Credentials { path: path.display().to_string(), reason }
    }
}

/// The answer to a request, within [`ANSWER`].
pub(crate) async fn answer<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, Error> {
    let late = |_| Error::Unreachable(format!("no answer within {} s", ANSWER.as_secs()));
    Ok(tokio::time::timeout(ANSWER, Box::pin(request)).await.map_err(late)??)
}

/// As [`answer`], for a request whose work is done already if it fails with this HTTP status.
pub(crate) async fn unless<T>(done: u16, request: impl Future<Output = kube::Result<T>>) -> Result<(), Error> {
    match answer(request).await {
        Err(Error::Api { code, .. }) if code == done => Ok(()),
        answered => answered.map(drop),
    }
}

/// Reads JSON as one of the API's types.
pub(crate) fn typed<T: DeserializeOwned>(json: serde_json::Value) -> Result<T, Error> {
    serde_json::from_value(json).map_err(|error| Error::Refused(error.to_string()))
}

pub(crate) async fn notify<K: kube::Resource + Clone + DeserializeOwned + Debug>(
    api: Api<K>,
    params: WatchParams,
    changed: &Notify,
    matters: fn(&K) -> bool,
) {
    loop {
        // From version 0 it begins with every object, so a change between two watches is not missed.
        if let Ok(events) = api.watch(&params, "0").await {
            let mut events = std::pin::pin!(events.into_stream());
            while let Some(Ok(event)) = events.next().await {
                if let WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) = event
                    && matters(&object)
                {
                    changed.notify_one();
                }
            }
        }
        tokio::time::sleep(REWATCH).await;
    }
}
