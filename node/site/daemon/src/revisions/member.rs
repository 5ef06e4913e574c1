//! Gives a fleet's member a revision of its fleet in place. Its owner signs that itself, and the ledger holds it to the fleet's.

use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_api::operation::revision::{ImageChoice, RevisionOrder, TrialOptions};
use godwit_api::revision::RevisionDraft;
use godwit_api::view::{Deploy, Revise, Revised};
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::problem::unknown;
use godwit_daemon_core::spec::{Assigned, split};
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::container::Image;
use godwit_protocol::record::revision::Revision;
use godwit_protocol::{ContainerId, Hash, ImageId, Signed};
use tokio::sync::mpsc;

use super::changes::Changes;
use super::{Revisions, SIGNATURE_LIFE};

/// A member's next revision, before it is signed.
pub(crate) struct MemberDraft {
    draft: RevisionDraft,
    image: ImageId,
    pub changes: Changes,
}

impl Revisions {
    pub async fn draft_member(
        &self,
        container: ContainerId,
        wanted: Deploy,
        image: ImageId,
    ) -> Result<MemberDraft, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let (spec, base) = (self.specification(container, None, self.context.me).await?, state.revision(&container));
        let has_new_image = spec.image.id != image;
        let mut draft = RevisionDraft::of(container, base, self.deployment_of(&state, &container, base, spec)?);
        draft.edit(Revise { deploy: Some(Box::new(wanted)), ..Revise::default() })?;
        if state.protected(&container).is_some() {
            (draft.deploy.mode, draft.deploy.max_dependency_ms) = (draft.present.mode, draft.present.max_dependency_ms);
        }
        draft.deploy = self.fit_revision(&draft.present, draft.deploy).await?;
        Ok(MemberDraft { changes: Changes::between(&draft.present, &draft.deploy, has_new_image), draft, image })
    }

    pub async fn revise_member(
        self: &Arc<Self>,
        MemberDraft { draft, image, changes }: MemberDraft,
        attributes: Attributes,
        (way, trial): (Way, TrialOptions),
    ) -> Result<Revised, ApiProblem> {
        let (RevisionDraft { container, base, deploy, .. }, state) = (draft, self.context.ledger.borrow().clone());
        let revision = Revision {
            image: Image { id: image, reference: deploy.image.clone() },
            profile: split(deploy.clone(), Assigned::placeholder()).1.profile,
            attributes,
            changed: List::first(changes.public()),
            restarts: changes.restarts,
            ..state.next_revision(&container, now().after(SIGNATURE_LIFE)).ok_or_else(|| unknown(&container))?
        };
        let signed =
            Signed::sign(&state.mesh(), &self.context.key, revision).map_err(|bad| ApiProblem::failed(&bad))?;
        let order = RevisionOrder {
            deploy,
            base,
            image: ImageChoice::Exact(image),
            offered: None,
            trial,
            signed: Some(signed.into_signed()),
        };
        let (out, _) = mpsc::channel(1);
        let answer = Box::pin(self.revise_here(container, order, way, (self.context.me, Hash::ZERO, &out))).await?;
        self.remote.answer_in(answer).await
    }
}
