//! Decides whether a container is a `MobilePod`'s, by the object that the container's own specification names.
//!
//! Names and labels only point at a candidate: `redis.prod` in `default` and `redis` in `prod` have one name in the mesh, and
//! an object's author chooses its labels.

use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::{ContainerView, SpecView};
use godwit_kube::MobilePod;
use godwit_options::PodOptions;
use godwit_protocol::ContainerId;

use super::Controller;

/// The time that a container's site gets to send its specification.
const INSPECTING: Duration = Duration::from_secs(5);

/// After a failed inspection the next waits this many times as long as it took, so that a dead site does not hold up each round.
const BACKOFF: u32 = 20;

/// The relation of a container to an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    Own,
    Other,
    /// The container's site has not sent its specification.
    Unknown,
}

/// The last inspection for an object.
pub(super) struct Inspection {
    /// The container, its epoch, and whether the object was a guest's.
    subject: (ContainerId, u64, bool),
    binding: Binding,
    retry_at: Instant,
}

/// A guest's object has another uid than the one at home, and the same namespace and name.
fn names(pod: &PodOptions, object: &MobilePod) -> bool {
    match object.guest() {
        Some(_) => pod.namespace == object.namespace() && pod.name == object.name(),
        None => pod.uid == object.uid(),
    }
}

impl Controller {
    pub(super) async fn binding(
        &self,
        object: &MobilePod,
        view: &ContainerView,
        last: &mut Option<Inspection>,
    ) -> Binding {
        let (subject, began) = ((view.container, view.epoch.0, object.guest().is_some()), Instant::now());
        let holds = |last: &&Inspection| match last.binding {
            // A later owner cannot take the container from its object.
            Binding::Own => (last.subject.0, last.subject.2) == (subject.0, subject.2),
            Binding::Other => last.subject == subject,
            Binding::Unknown => last.subject == subject && began < last.retry_at,
        };
        if let Some(last) = last.as_ref().filter(holds) {
            return last.binding;
        }
        let spec = self.site.command::<SpecView>(INSPECTING, Target::Container(view.container), Operation::Inspect);
        let binding = match spec.await.map(|spec| spec.options.pod) {
            Ok(Some(pod)) if names(&pod, object) => Binding::Own,
            Ok(_) => Binding::Other,
            Err(_) => Binding::Unknown,
        };
        *last = Some(Inspection { subject, binding, retry_at: began + began.elapsed() * BACKOFF });
        binding
    }
}
