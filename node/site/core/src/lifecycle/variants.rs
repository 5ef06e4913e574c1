//! Finds a container's image for the mesh's other architectures, by asking one site of each to resolve its reference.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::operation::{Operation, Target};
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::Image;
use godwit_protocol::policy::facts::{ImageVariants, MAX_VARIANTS};
use godwit_protocol::{ImageId, SiteId};
use tracing::info;

use crate::context::SiteContext;
use crate::loop_core::LoopCore;
use crate::remote::Remote;

/// The maximum number of sites asked per architecture. They share the timeout [`RESOLVE_WAIT`].
const ASKED_MAX: usize = 3;
const RESOLVE_WAIT: Duration = Duration::from_secs(120);

type Architecture = Text<16>;

/// The search for one container's images.
pub(super) struct VariantSearch {
    context: Arc<SiteContext>,
    remote: Arc<Remote>,
    /// The other sites use no login for a caller that has a tenant.
    caller: Caller,
    own: Architecture,
    others: BTreeMap<Architecture, Vec<SiteId>>,
}

impl VariantSearch {
    /// Prepares a search; `None` if no site of another architecture answers and accepts containers. `tenant` is that of the user
    /// who has named the image.
    pub fn new(core: &LoopCore, remote: &Arc<Remote>, tenant: Option<String>) -> Option<Self> {
        let own = core.site.platform().architecture.clone();
        let mut others: BTreeMap<Architecture, Vec<SiteId>> = BTreeMap::new();
        for (site, capacity) in
            core.site.heard(now()).filter(|(_, has)| has.accepting && has.platform.architecture != own)
        {
            if !core.context.net.is_silent(site) {
                others.entry(capacity.platform.architecture.clone()).or_default().push(*site);
            }
        }
        (!others.is_empty()).then(|| Self {
            context: Arc::clone(&core.context),
            remote: Arc::clone(remote),
            caller: Caller { tenant, ..Caller::local() },
            own,
            others,
        })
    }

    /// Resolves an image reference for each of the other architectures.
    pub async fn resolve(&self, reference: &Text<255>) -> Vec<(Architecture, ImageId)> {
        let resolve = async |(architecture, sites): (&Architecture, &Vec<SiteId>)| {
            let found = tokio::time::timeout(scaled(RESOLVE_WAIT), self.ask(sites, reference)).await.ok().flatten();
            Some((architecture.clone(), found?))
        };
        join_all(self.others.iter().take(MAX_VARIANTS - 1).map(resolve)).await.into_iter().flatten().collect()
    }

    /// Builds the `ImageVariants` attribute of a container that runs `image` here. A result with the same id is
    /// dropped, because an engine may pull a single-architecture image on any architecture.
    pub fn variants(&self, image: &Image, found: Vec<(Architecture, ImageId)>) -> Option<ImageVariants> {
        let others = found.into_iter().filter(|(_, id)| *id != image.id);
        let mut all: Vec<_> = others.map(|(architecture, id)| (architecture, Image { id, ..image.clone() })).collect();
        all.push((self.own.clone(), image.clone()));
        (all.len() > 1).then(|| ImageVariants(List::first(all)))
    }

    async fn ask(&self, sites: &[SiteId], reference: &Text<255>) -> Option<ImageId> {
        for site in sites.iter().take(ASKED_MAX) {
            match self.remote.ask(Target::Site(*site), &self.caller, Operation::Resolve(reference.clone())).await {
                Ok(image) => return Some(image),
                Err(problem) => {
                    info!(site = self.context.name_of(site), %reference, %problem, "no image for its architecture")
                }
            }
        }
        None
    }
}
