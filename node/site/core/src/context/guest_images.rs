//! Decides which of this site's images a tenant or another operator may run.
//!
//! By name, a guest gets an image that a registry gives without a login, or that the setting `shared_images` names. By id, another
//! operator gets an image only after it has sent that image's configuration. The id is in the ledger, but the configuration, which
//! names the layers, is known only to those who have the image.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_config::storage::json;
use godwit_config::storage::layout::GUEST_IMAGES;
use godwit_containers::admission::Policy;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::traits::{ImageOps, LifecycleOps};
use godwit_ledger::state::State;
use godwit_protocol::container::Image;
use godwit_protocol::operator::Home;
use godwit_protocol::{ImageId, SiteId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::SiteContext;
use crate::disk::GuestDisk;
use crate::problem::engine;

/// The most findings that are kept. One that is forgotten costs a request to a registry, or an export at another site.
const FINDINGS_MAX: usize = 4_096;

const SHARE: &str = "load a copy of your own with `godwit load`, or ask the site's operator to add the name to the setting `shared_images`";

/// A reason for which a guest may run an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Finding {
    /// A registry gives the image without a login.
    Public(ImageId),
    /// The image's configuration has come with a container or a fleet of this home.
    Shown(SiteId, ImageId),
}

/// The images that guests may run here.
pub struct GuestImages {
    runtime: Arc<LazyRuntime>,
    policy: Policy,
    file: PathBuf,
    /// The oldest first.
    findings: Mutex<VecDeque<Finding>>,
    saving: Mutex<()>,
}

/// The proof that a guest's site still owes for an image that it names by its id.
pub struct OwedProof {
    images: Arc<GuestImages>,
    finding: Finding,
}

impl GuestImages {
    pub fn open(runtime: Arc<LazyRuntime>, config: &godwit_config::Config) -> Arc<Self> {
        let file = config.data_dir.join(GUEST_IMAGES);
        let findings = json::read(&file).unwrap_or_else(|error| {
            warn!(%error, "cannot read which images guests may run: each is checked again");
            None
        });
        let (policy, findings) = (config.admission.clone(), Mutex::new(findings.unwrap_or_default()));
        Arc::new(Self { runtime, policy, file, findings, saving: Mutex::default() })
    }

    /// Whether a guest gets the image of this name only if it is public.
    pub fn must_be_public(&self, reference: &str) -> bool {
        !self.policy.shares(reference)
    }

    pub fn is_known_public(&self, image: ImageId) -> bool {
        self.has(Finding::Public(image))
    }

    /// Refuses a name that stands for a private image at this site. Returns whether the site has an image of that name.
    pub async fn check_present(self: &Arc<Self>, reference: &str) -> Result<bool, ApiProblem> {
        let Some(image) = self.runtime.image_named(reference.to_owned()).await.map_err(engine)? else {
            return Ok(false);
        };
        if self.must_be_public(reference) && !self.has(Finding::Public(image)) {
            if !self.runtime.is_public(reference.to_owned(), image).await.unwrap_or(false) {
                let error =
                    format!("the site does not share the image {reference}, and no registry gives it without a login");
                return Err(ApiProblem::new(Kind::Forbidden, error).remedy(SHARE));
            }
            self.note(Finding::Public(image)).await;
        }
        Ok(true)
    }

    /// Checks this site's image of a name that is not shared, or pulls it without a login.
    pub async fn obtain_public(self: &Arc<Self>, reference: &str, disk: Option<&GuestDisk>) -> Result<(), ApiProblem> {
        if !self.check_present(reference).await? {
            let named = self.runtime.named_images().await.map_err(engine)?;
            let image = self.pull_anonymously(reference, disk).await?;
            // Docker takes a registry's word for an id that it has, so such a pull proves nothing.
            if named.iter().any(|other| other.image == image) || self.runtime.image_book.was_nameless(image) {
                return self.check_present(reference).await.map(drop);
            }
            self.note(Finding::Public(image)).await;
        }
        Ok(())
    }

    async fn pull_anonymously(&self, reference: &str, disk: Option<&GuestDisk>) -> Result<ImageId, ApiProblem> {
        let pulled = match disk {
            Some(disk) => disk.pull_anonymously(reference.to_owned()).await,
            None => self.runtime.obtain_anonymously(reference.to_owned()).await.map_err(engine),
        };
        // The engine's remedy is a login, which would not be used.
        pulled.map_err(|problem| match problem.code {
            Some(Code::PullFailed) => problem.remedy(format!("check the name, {SHARE}")),
            _ => problem,
        })
    }

    fn has(&self, finding: Finding) -> bool {
        self.findings.lock().contains(&finding)
    }

    /// A failure to save is only logged, because the site can make a finding again.
    async fn note(self: &Arc<Self>, finding: Finding) {
        {
            let mut findings = self.findings.lock();
            findings.retain(|other| *other != finding);
            findings.push_back(finding);
            if findings.len() > FINDINGS_MAX {
                findings.pop_front();
            }
        }
        let this = Arc::clone(self);
        let save = move || {
            let _turn = this.saving.lock();
            let findings = this.findings.lock().clone();
            json::write(&this.file, &findings)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            warn!(%error, "cannot save which images guests may run");
        }
    }
}

impl OwedProof {
    /// Notes that the guest's site has sent the image's configuration, or may look the image up by its name.
    pub async fn settle(&self) {
        self.images.note(self.finding).await;
    }

    /// Admits the image for this site's architecture, which a source of another architecture cannot send. A public one is pulled.
    pub async fn admit_variant(&self, variant: &Image, disk: Option<&GuestDisk>) -> Result<(), ApiProblem> {
        let (images, reference) = (&self.images, variant.reference.as_str());
        let is_present = images.runtime.image_present(variant.id).await.map_err(engine)?;
        let is_admitted = if is_present && images.has(Finding::Public(variant.id)) {
            true
        } else if !images.must_be_public(reference) {
            // The caller pulls an absent one, and compares its id.
            !is_present || images.runtime.image_named(reference.to_owned()).await.map_err(engine)? == Some(variant.id)
        } else if !is_present
            && images.pull_anonymously(reference, disk).await? == variant.id
            && !images.runtime.image_book.was_nameless(variant.id)
        {
            // Only a pull of an absent image proves that it is public: Docker takes a registry's word for an id that it has.
            images.note(Finding::Public(variant.id)).await;
            true
        } else {
            false
        };
        let error = "the site does not share the image for its architecture: add it to `shared_images` there";
        is_admitted.then_some(()).ok_or_else(|| ApiProblem::new(Kind::Forbidden, error))
    }
}

impl SiteContext {
    /// The proof that must come before a container or a fleet with this home gets an image by its id. `sender` is the site that
    /// names the id; none for a fleet's record.
    pub fn owed_proof(
        &self,
        state: &State,
        home: Option<&Home>,
        sender: Option<&SiteId>,
        image: ImageId,
    ) -> Option<OwedProof> {
        let home = home.filter(|home| state.has_operators() && home.site != self.me)?;
        let is_trusted = |site: &SiteId| {
            *site == self.me || state.are_of_one_operator(site, &self.me) && !state.caveats(site).lacks_commands
        };
        let is_ours = self.has_operator_of(home) && !state.caveats(&home.site).lacks_commands;
        let finding = Finding::Shown(home.site, image);
        let runs_it = || {
            let users = state.containers_of(&self.me).filter(|(_, known)| known.register.image.id == image);
            users.filter_map(|(id, _)| state.home(id)).any(|its| its.site == home.site)
        };
        let is_settled = is_ours || sender.is_some_and(is_trusted) || self.guest_images.has(finding) || runs_it();
        (!is_settled).then(|| OwedProof { images: Arc::clone(&self.guest_images), finding })
    }
}
