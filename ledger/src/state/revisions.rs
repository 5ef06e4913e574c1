//! The last revisions of each container that has been updated. Rules 3.
//!
//! A checkpoint names its revision by its term: no checkpoint is taken during a trial, and a revision that is kept begins a new
//! term of the standby.
//!
//! Invariant: a container's image, profile and revisable attributes are those of the revision in force.
//! Invariant: the history has every revision of which a holder may have a copy.

use std::collections::BTreeSet;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::container::{Image, Profile};
use godwit_protocol::policy::facts::ImageVariants;
use godwit_protocol::record::revision::{ChangedFields, FIRST_REVISION, Revision, RevisionOutcome};
use godwit_protocol::{ContainerId, ImageId, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::State;
use crate::block::Height;

/// One revision in a container's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRevision {
    /// Its number.
    pub number: u32,
    /// Its image.
    pub image: Image,
    /// Its limits.
    pub profile: Profile,
    /// Its revisable attributes.
    pub attributes: Attributes,
    /// The block time at which its trial began; none for the first revision.
    pub at: Option<Time>,
    /// The site that signed it; none for the first revision.
    pub by: Option<SiteId>,
    /// The fields that it changed.
    pub changed: ChangedFields,
    /// Whether it replaced the container's process.
    pub restarts: bool,
    /// The earlier revision to which it returned.
    pub returns_to: Option<u32>,
    /// The result of its trial.
    pub outcome: RevisionOutcome,
}

/// The state's entry for a container that has been updated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevisionHistory {
    /// The oldest first. Only the last can be on trial.
    pub revisions: Vec<StoredRevision>,
    pub in_force: u32,
    /// The revisions that have been in force outside trials and recoveries, each from a height on. The oldest first.
    pub settled: Vec<(Height, u32)>,
}

impl RevisionHistory {
    pub fn get(&self, number: u32) -> Option<&StoredRevision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    /// The settled revisions from a standby's term on; without a term, the last.
    pub fn since(&self, term: Option<Height>) -> &[(Height, u32)] {
        let first = self.settled.iter().rposition(|(from, _)| term.is_none_or(|term| *from <= term));
        &self.settled[first.unwrap_or(0)..]
    }

    fn trial(&self) -> Option<u32> {
        self.revisions.last().filter(|last| last.outcome == RevisionOutcome::OnTrial).map(|last| last.number)
    }
}

impl State {
    /// The number of a container's revision in force, which may be on trial.
    #[must_use]
    pub fn revision(&self, id: &ContainerId) -> u32 {
        self.extensions.revisions.get(id).map_or(FIRST_REVISION, |history| history.in_force)
    }

    /// The highest number that a revision of a container has had.
    #[must_use]
    pub fn last_revision(&self, id: &ContainerId) -> u32 {
        let last = self.extensions.revisions.get(id).and_then(|history| history.revisions.last());
        last.map_or(FIRST_REVISION, |last| last.number)
    }

    /// The number of a container's revision on trial.
    #[must_use]
    pub fn trial(&self, id: &ContainerId) -> Option<u32> {
        self.extensions.revisions.get(id)?.trial()
    }

    /// The member of a container's group that has a revision on trial. It may be the container itself.
    #[must_use]
    pub fn member_on_trial(&self, id: &ContainerId) -> Option<ContainerId> {
        self.group_members(id).into_iter().find(|member| self.trial(member).is_some())
    }

    /// The containers that have a revision on trial.
    #[must_use]
    pub fn trials(&self) -> BTreeSet<ContainerId> {
        self.extensions.revisions.iter().filter(|(_, history)| history.trial().is_some()).map(|(id, _)| *id).collect()
    }

    /// A live container's last revisions, the oldest first.
    #[must_use]
    pub fn revisions(&self, id: &ContainerId) -> Vec<StoredRevision> {
        self.revision_history(id).map(|history| history.revisions).unwrap_or_default()
    }

    /// The last revision before the one in force that passed its trial.
    #[must_use]
    pub fn previous_revision(&self, id: &ContainerId) -> Option<u32> {
        let history = self.extensions.revisions.get(id)?;
        let kept = history.revisions.iter().filter(|revision| revision.outcome == RevisionOutcome::Kept);
        kept.map(|revision| revision.number).rfind(|number| *number < history.in_force)
    }

    /// The revision in a holder's checkpoints of a term; without a term, the revision of the last owner's own copy.
    #[must_use]
    pub fn revision_of_copy(&self, id: &ContainerId, term: Option<Height>) -> u32 {
        let settled = self.extensions.revisions.get(id).and_then(|history| history.since(term).first());
        settled.map_or(FIRST_REVISION, |(_, number)| *number)
    }

    /// The settled revisions of which the owner or a holder may have a copy.
    pub(crate) fn held_revisions(&self, id: &ContainerId) -> &[(Height, u32)] {
        let oldest = self.holders(&self.leader(id)).iter().filter_map(|holder| holder.term).min();
        self.extensions.revisions.get(id).map_or(&[], |history| history.since(oldest))
    }

    /// The images, for all architectures, of the revisions that are in force or may be again.
    #[must_use]
    pub fn revision_images(&self, id: &ContainerId) -> BTreeSet<ImageId> {
        let mut images = BTreeSet::new();
        for revision in self.revisions(id) {
            if !matches!(revision.outcome, RevisionOutcome::RolledBack(_)) {
                let variants = revision.attributes.get::<ImageVariants>();
                images.extend(variants.iter().flat_map(|variants| variants.0.iter()).map(|(_, image)| image.id));
                images.insert(revision.image.id);
            }
        }
        images
    }

    /// A draft of a live container's next revision, which changes nothing yet.
    #[must_use]
    pub fn next_revision(&self, id: &ContainerId, expires: Time) -> Option<Revision> {
        let known = self.container(id)?;
        Some(Revision {
            container: *id,
            epoch: known.epoch,
            number: self.last_revision(id).checked_add(1)?,
            expires,
            image: known.register.image.clone(),
            profile: known.register.profile,
            attributes: self.container_attributes(id).clone(),
            changed: ChangedFields::default(),
            restarts: false,
            returns_to: None,
        })
    }

    /// A live container's history. Until its first update that is derived from its registration.
    pub(crate) fn revision_history(&self, id: &ContainerId) -> Option<RevisionHistory> {
        if let Some(history) = self.extensions.revisions.get(id) {
            return Some(history.clone());
        }
        let register = &self.container(id)?.register;
        let first = StoredRevision {
            number: FIRST_REVISION,
            image: register.image.clone(),
            profile: register.profile,
            attributes: self.container_attributes(id).revisable(),
            at: None,
            by: None,
            changed: ChangedFields::default(),
            restarts: true,
            returns_to: None,
            outcome: RevisionOutcome::Kept,
        };
        let settled = vec![(Height(0), FIRST_REVISION)];
        Some(RevisionHistory { revisions: vec![first], in_force: FIRST_REVISION, settled })
    }
}
