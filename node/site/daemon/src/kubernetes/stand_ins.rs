//! The Lease holder's part in a round: gives each stand-in its `MobilePod`, and lets a deleted one go once that object is gone.
//!
//! Invariant: a stand-in has its finalizer for as long as its `MobilePod` exists, which has its own for as long as the ledger has
//! its containers. So not even a forced deletion frees the name of a StatefulSet's member while that may run.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_kube::{Error, MobilePod, StandIn, StandInStatus};
use tracing::debug;

use super::status::event;
use super::{Controller, REMINDING};

/// The age at which a `MobilePod` without a keeper is reported.
const UNCLAIMED: Duration = Duration::from_secs(30);

const STRAY: &str = "the Node godwit is virtual, and runs only Pods with `runtimeClassName: godwit-mobile`: keep this one \
    off it by a required node affinity with the key godwit.io/virtual-node and the operator DoesNotExist";

const BOUND: &str =
    "assigned to the virtual Node godwit, which is closed to the scheduler: its FailedScheduling is expected";

/// The last refusal that was recorded for each Pod's uid.
#[derive(Default)]
pub(super) struct Refusals(HashMap<String, (String, Instant)>);

/// The message for an error that the Pod's author or the chart's must fix.
fn refusal(pod: &StandIn, error: Error) -> Result<String, Error> {
    match error {
        Error::Refused(message) | Error::Api { code: 400 | 422, message } => Ok(message),
        Error::Api { code: 403, .. } if !pod.is_mobile() => Ok(STRAY.to_owned()),
        Error::Api { code: 403, message } => {
            Ok(format!("the value `namespaces` of Godwit's chart must list `{}`: {message}", pod.namespace()))
        }
        other => Err(other),
    }
}

impl Controller {
    pub(super) async fn keep_stand_ins(&self, pods: &mut [StandIn], objects: &[MobilePod], refusals: &mut Refusals) {
        refusals.0.retain(|_, (_, at)| at.elapsed() < REMINDING);
        for pod in pods {
            let object = objects.iter().find(|object| pod.is_named_like(object));
            let done = self.keep_stand_in(pod, object).await;
            let shows = pod.is_mobile() && !object.is_some_and(|object| pod.owns(object));
            self.conclude(pod, done, shows, refusals).await;
        }
        if self.election.borrow().is_cordoned {
            return;
        }
        for mut pod in self.cluster.unschedulable_stand_ins().await.unwrap_or_default() {
            let done = self.bind(&pod).await;
            self.conclude(&mut pod, done, false, refusals).await;
        }
    }

    async fn bind(&self, pod: &StandIn) -> Result<(), Error> {
        if !pod.is_mobile() {
            return Err(Error::Refused(STRAY.to_owned()));
        }
        self.cluster.bind_stand_in(pod).await?;
        self.cluster.record_for_stand_in(pod, &event("Scheduled", BOUND, false)).await
    }

    async fn keep_stand_in(&self, pod: &mut StandIn, object: Option<&MobilePod>) -> Result<(), Error> {
        let cluster = &self.cluster;
        match object.filter(|object| pod.owns(object)) {
            Some(own) if own.is_deleted() => Ok(()),
            Some(own) if pod.is_deleted() => cluster.delete_mobile_pod(own).await,
            Some(own) if own.status.container.is_none() && !pod.has_spec_of(own) => cluster.delete_mobile_pod(own).await,
            Some(own) => {
                cluster.copy_settings(pod, own).await?;
                if own.status.keeper.is_none() && own.age() > UNCLAIMED {
                    let why = "no site of this cluster takes it: see `godwit sites`, and its annotation godwit.io/node";
                    return Err(Error::Refused(why.to_owned()));
                }
                let why = "its spec has changed, and its containers run on with the former one: replace the Pod";
                if pod.has_spec_of(own) { Ok(()) } else { Err(Error::Refused(why.to_owned())) }
            }
            None if pod.is_deleted() => {
                // A Job may wait for a terminal phase. A closed namespace allows no change of the status.
                match cluster.set_stand_in_status(pod, StandInStatus::Removed).await {
                    Ok(()) | Err(Error::Api { code: 403, .. }) => cluster.release_stand_in(pod).await,
                    failed => failed,
                }
            }
            None if !pod.is_mobile() => Err(Error::Refused(STRAY.to_owned())),
            None if pod.has_ended() || pod.was_deployed() => cluster.set_stand_in_status(pod, StandInStatus::Removed).await,
            None if object.is_some() => Err(Error::Refused(
                "it waits until the MobilePod of its name is gone, which is not its own: see `kubectl get mobilepods -o wide`"
                    .to_owned(),
            )),
            None => {
                for note in cluster.adopt_stand_in(pod).await? {
                    cluster.record_for_stand_in(pod, &event("NotEnforced", &note, false)).await?;
                }
                Ok(())
            }
        }
    }

    /// Records a refusal as an Event, and with `shows` in the status too.
    async fn conclude(&self, pod: &mut StandIn, done: Result<(), Error>, shows: bool, refusals: &mut Refusals) {
        let Err(error) = done else { return };
        let recorded: Result<(), Error> = async {
            let message = refusal(pod, error)?;
            if refusals.0.get(pod.uid()).is_none_or(|(last, _)| *last != message) {
                self.cluster.record_for_stand_in(pod, &event("Refused", &message, true)).await?;
                refusals.0.insert(pod.uid().to_owned(), (message.clone(), Instant::now()));
            }
            if shows {
                self.cluster.set_stand_in_status(pod, StandInStatus::Waiting(Some(&message))).await?;
            }
            Ok(())
        }
        .await;
        if let Err(cause) = recorded {
            debug!(pod = pod.name(), %cause, "kubernetes.stand_in");
        }
    }
}
