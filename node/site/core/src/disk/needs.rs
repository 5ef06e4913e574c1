//! Finds the reasons for which a site must keep an image, by the ledger and the site's warm copies.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::view::ImageNeedKind;
use godwit_ledger::state::State;
use godwit_protocol::operator::Home;
use godwit_protocol::policy::facts::ImageVariants;
use godwit_protocol::{ContainerId, ImageId, SiteId};

/// A reason to keep an image.
#[derive(Clone, Debug)]
pub struct Need {
    pub kind: ImageNeedKind,
    /// The name of the container or the service.
    pub name: Option<String>,
    /// The reference by which that names the image.
    pub reference: Option<String>,
    pub home: Option<Home>,
}

impl Need {
    pub const OPERATION: Self = Self { kind: ImageNeedKind::Operation, name: None, reference: None, home: None };
}

/// The needs of the mesh's containers at a site. Every site keeps the images of earlier revisions that it has: a move carries
/// only the present one, so the owner may lack them.
pub(super) fn of_containers(state: &State, me: SiteId, warm: &BTreeSet<ContainerId>) -> BTreeMap<ImageId, Vec<Need>> {
    let mut needs: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (id, known) in state.containers() {
        let (leader, home) = (state.leader(id), state.home(id));
        let is_arriving = known
            .open
            .and_then(|offer| state.offer(&offer))
            .is_some_and(|auction| auction.is_party(&me) || auction.bids.iter().any(|(bidder, _)| *bidder == me));
        let is_standby =
            state.keeps_checkpoint(&me, &leader) || state.standby(&leader).is_some_and(|standby| standby.site == me);
        let roles = [
            (known.owner == me, ImageNeedKind::Container),
            (is_arriving, ImageNeedKind::Handoff),
            (is_standby, ImageNeedKind::Standby),
            (home.as_ref().is_some_and(|home| home.site == me), ImageNeedKind::Home),
            (warm.contains(id), ImageNeedKind::WarmCopy),
        ];
        let role = roles.into_iter().find_map(|(holds, kind)| holds.then_some(kind));
        let (present, variants) = (&known.register.image, state.container_attributes(id).get::<ImageVariants>());
        for image in state.revision_images(id) {
            let is_present =
                image == present.id || variants.iter().flat_map(|all| all.0.iter()).any(|(_, one)| one.id == image);
            let (kind, named) = if is_present {
                (role, Some(present.clone()))
            } else {
                let mut earlier = state.revisions(id).into_iter().map(|revision| revision.image);
                (Some(ImageNeedKind::Revision), earlier.find(|one| one.id == image))
            };
            if let Some(kind) = kind {
                let (name, reference) = (known.register.name.to_string(), named.map(|one| one.reference.to_string()));
                needs.entry(image).or_default().push(Need { kind, name: Some(name), reference, home: home.clone() });
            }
        }
    }
    for fleet in state.fleets() {
        for revision in fleet.revisions.iter().filter(|its| its.failure.is_none() || its.number == fleet.rollout.target)
        {
            let (image, home) = (&revision.release.image, Some(revision.home.clone()));
            let (name, reference) = (Some(fleet.name.to_string()), Some(image.reference.to_string()));
            needs.entry(image.id).or_default().push(Need { kind: ImageNeedKind::Fleet, name, reference, home });
        }
    }
    needs
}

/// The needs of the mesh's services. Each names its image only by its reference.
pub(super) fn of_services(state: &State) -> Vec<Need> {
    let services = state.profiles().filter_map(|(_, stored)| {
        Some(Need {
            kind: ImageNeedKind::Service,
            name: Some(stored.profile.name.to_string()),
            reference: Some(stored.profile.service.as_ref()?.image.to_string()),
            home: Some(stored.home.clone()),
        })
    });
    services.collect()
}
