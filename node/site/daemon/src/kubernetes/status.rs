//! Mirrors a container in its `MobilePod`: its site and state as the status, and the steps of its handoffs as Kubernetes Events.

use std::collections::BTreeSet;

use godwit_api::caller::Caller;
use godwit_api::view::{ContainerView, Move, OfferState};
use godwit_kube::{MobilePod, MobilePodStatus, Step};
use godwit_options::clock::now;
use godwit_protocol::OfferId;

use super::reconcile::Mesh;
use super::{ANSWER, Controller, Failure};

/// Number of most recent handoffs whose steps are recorded as Events.
const MOVES_SHOWN: usize = 2;

/// The handoff steps that are already recorded as Events, by offer and step index.
#[derive(Default)]
pub(super) struct Shown(BTreeSet<(OfferId, usize)>);

/// Converts words to upper camel case: `take-over` becomes `TakeOver`.
fn camel_case(words: &str) -> String {
    let capitalize =
        |word: &str| word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)).collect::<String>();
    words.split(|c: char| !c.is_alphanumeric()).map(capitalize).collect()
}

/// An Event of this moment. The text may be another site's, so it is bounded.
pub(super) fn event(reason: &str, message: &str, is_warning: bool) -> Step {
    let (reason, message) = (format!("{reason:.64}"), format!("{message:.4096}"));
    Step { key: message.clone(), reason, message, at_ms: now().0, is_warning }
}

impl Controller {
    /// Sets the status of an object whose container is missing or cannot be removed. Records a warning Event if the
    /// message changes.
    pub(super) async fn report(&self, object: &mut MobilePod, state: &str, message: &str) -> Result<(), Failure> {
        if object.status.message.as_deref() != Some(message) {
            self.cluster.record(object, &event(state, message, true)).await?;
        }
        let status =
            MobilePodStatus { state: Some(state.into()), message: Some(message.into()), ..object.status.clone() };
        Ok(self.cluster.set_status(object, status).await?)
    }

    pub(super) async fn show(
        &self,
        object: &mut MobilePod,
        view: &ContainerView,
        mesh: &Mesh,
        problem: Option<String>,
        shown: &mut Shown,
    ) -> Result<(), Failure> {
        if let Some(problem) = &problem
            && object.status.message.as_ref() != Some(problem)
        {
            drop(self.cluster.record(object, &event("Refused", problem, true)).await);
        }
        let moves = self.site.reads.moves(Caller::local(), Some(view.container));
        let (moves, owner): (Vec<Move>, _) = (moves.within(ANSWER).await?, mesh.owner(view));
        let downtime = moves.iter().find_map(|one| one.downtime_ms).map(|downtime| format!("{}ms", downtime.0));
        let failed = moves.first().and_then(|last| Some(format!("its last move has failed: {}", last.ended.as_ref()?)));
        let status = MobilePodStatus {
            container: Some(view.container.to_string()),
            address: Some(view.address.to_string()),
            cluster: owner.and_then(|owner| owner.cluster.clone()),
            node: owner.and_then(|owner| owner.node.clone()),
            site: Some(view.owner_name.clone()),
            state: Some(camel_case(&format!("{:?}", view.state).to_lowercase())),
            moves: Some(view.epoch.0.saturating_sub(1)),
            last_downtime: downtime.or_else(|| object.status.last_downtime.clone()),
            message: problem.or_else(|| view.protection.as_ref()?.problem.clone()).or(failed),
            ..object.status.clone()
        };
        self.cluster.set_status(object, status).await?;

        let moves = &moves[..moves.len().min(MOVES_SHOWN)];
        shown.0.retain(|(offer, _)| moves.iter().any(|one| one.offer == *offer));
        for one in moves.iter().rev() {
            let timeline = self.site.reads.timeline(one.offer).within(ANSWER).await?;
            let last = timeline.steps.len();
            for (number, step) in timeline.steps.into_iter().enumerate() {
                if shown.0.contains(&(one.offer, number)) {
                    continue;
                }
                let step = Step {
                    key: format!("{} {} {}", one.offer, step.name, step.site),
                    reason: camel_case(&step.name),
                    message: [step.site, step.detail].join(": ").trim_matches([':', ' ']).to_owned(),
                    at_ms: step.at_ms.0,
                    is_warning: step.name == "decline" || (one.state == OfferState::Ended && number + 1 == last),
                };
                self.cluster.record(object, &step).await?;
                shown.0.insert((one.offer, number));
            }
        }
        Ok(())
    }
}
