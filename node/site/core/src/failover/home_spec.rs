//! Keeps a container's specification at its home site, so that `godwit abandon --restart` can recreate it.
//!
//! `homes/ID` has the first revision. After an update, `homes/ID.revised` has the last one that the home could get from the owner.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use futures::{StreamExt, stream};
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target};
use godwit_api::view::Deploy;
use godwit_config::storage::layout::HOMES;
use godwit_containers::Spec;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::record::revision::FIRST_REVISION;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::Protector;
use super::recover::write_private;
use super::revisions::trials_begun;
use crate::activity::Request;
use crate::context::SiteContext;
use crate::handoff::Expected;
use crate::keeper::{Next, Outcome, Retry, changes};
use crate::loop_core::LoopCore;
use crate::problem::unknown;
use crate::remote::Remote;
use crate::spec::{Registered, request_of};

/// The least time between two searches for outdated specifications, and the longest wait after a request that has failed.
const PAUSE: Duration = Duration::from_secs(1);
const AGAIN: Duration = Duration::from_secs(10);

/// The most requests at a time, so that one silent owner does not delay the others.
const REQUESTS_MAX: usize = 8;

/// The lifecycle's test of whether a reported deployment has only the privileges, volumes and ports of these attributes.
type Covers = fn(&SiteContext, &State, &ContainerId, (&Attributes, &Deploy)) -> bool;

/// The files of a container's first revision and of a later one.
fn paths(data: &Path, container: ContainerId) -> [PathBuf; 2] {
    [container.to_string(), format!("{container}.revised")].map(|name| data.join(HOMES).join(name))
}

/// Saves a new container's specification.
pub fn remember_home(data: &Path, spec: &Spec) {
    let (container, json) = (spec.deploy.container, spec.to_json().map_err(io::Error::other));
    if let Err(error) = json.and_then(|json| write_private(&paths(data, container)[0], json.as_bytes())) {
        warn!(%container, %error, "cannot keep a specification: the container cannot be started anew if its site is lost");
    }
}

pub fn forget_home(data: &Path, container: ContainerId) {
    paths(data, container).iter().for_each(|path| drop(fs::remove_file(path)));
}

/// The containers that have a saved specification.
pub fn remembered_homes(data: &Path) -> Vec<ContainerId> {
    let entries = fs::read_dir(data.join(HOMES)).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.path().file_stem()?.to_str()?.parse().ok()).collect()
}

/// A container's saved specification, with the number of its revision.
pub(super) fn read(data: &Path, container: ContainerId) -> io::Result<(u32, Spec)> {
    let [first, revised] = paths(data, container);
    let (number, json) = match fs::read(revised) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (FIRST_REVISION, fs::read_to_string(first)?),
        found => serde_json::from_slice(&found?)?,
    };
    Ok((number, Spec::from_json(&json).map_err(io::Error::other)?))
}

fn replace(data: &Path, number: u32, spec: &Spec) -> io::Result<()> {
    let [first, revised] = paths(data, spec.deploy.container);
    write_private(&revised, &serde_json::to_vec(&(number, spec.to_json().map_err(io::Error::other)?))?)?;
    drop(fs::remove_file(first));
    Ok(())
}

impl Protector {
    /// Fetches each new revision of the containers whose home this site is. Any site of its operator may have made one.
    pub(crate) fn follow_revisions(self: Arc<Self>, remote: Arc<Remote>, covers: Covers) {
        let keeper = self.context.keepers.define("home-specifications", "fetch an updated container's specification");
        let keeper = keeper.woken_by(changes(&self.context.ledger)).paced(PAUSE).retrying(Retry::up_to(AGAIN));
        keeper.spawn((self, remote, covers, BTreeMap::new()), |(this, remote, covers, saved)| {
            Box::pin(this.refresh_homes(remote, *covers, saved))
        });
    }

    /// `saved` has the revision that this process has saved of each container.
    async fn refresh_homes(&self, remote: &Remote, covers: Covers, saved: &mut BTreeMap<ContainerId, u32>) -> Outcome {
        let (state, mut outcome) = (self.context.ledger.borrow().clone(), Ok(Next::Idle));
        saved.retain(|id, _| state.container(id).is_some());
        let is_outdated = |id: &ContainerId| {
            state.last_revision(id) > FIRST_REVISION
                && saved.get(id) != Some(&state.revision(id))
                && state.home(id).is_some_and(|home| home.site == self.context.me)
                && state.fleet_of(id).is_none()
                && self.context.allows_at(&state, id, Request::CopyToStandby)
                && state.recovery(&state.leader(id)).is_none()
        };
        let outdated: Vec<_> = state.revised_containers().filter(is_outdated).collect();
        let requests: Vec<_> = outdated.iter().map(|id| self.refresh_home(remote, &state, *id, covers)).collect();
        let results: Vec<_> = stream::iter(requests).buffered(REQUESTS_MAX).collect().await;
        for (container, result) in outdated.into_iter().zip(results) {
            match result {
                Ok(()) => drop(saved.insert(container, state.revision(&container))),
                Err(problem) => {
                    outcome = Err(ApiProblem { error: format!("{}: {problem}", container.short()), ..problem })
                }
            }
        }
        outcome
    }

    async fn refresh_home(
        &self,
        remote: &Remote,
        state: &State,
        id: ContainerId,
        covers: Covers,
    ) -> Result<(), ApiProblem> {
        let (data, number) = (self.context.config.data_dir.clone(), state.revision(&id));
        if read(&data, id).is_ok_and(|(saved, _)| saved == number) {
            return Ok(());
        }
        let owner = Target::Site(state.container(&id).ok_or_else(|| unknown(&id))?.owner);
        let spec: Spec = remote.ask(owner, &Caller::local(), Operation::Specification(id, None)).await?;
        let asked = (number, trials_begun(state, &id));
        let checked = move |core: &mut LoopCore| {
            // The owner may run the image of another architecture.
            let (state, spec) = (core.ledger.state(), Spec { image: core.site.image_of(&id)?, ..spec });
            let is_current = asked == (state.revision(&id), trials_begun(state, &id)) && spec.deploy.container == id;
            let deploy = request_of(spec.deploy.clone(), Registered::of(state, &id)?);
            let is_covered = covers(&core.context, state, &id, (state.container_attributes(&id), &deploy));
            (is_current && is_covered && Expected::of(state, &id, spec.image.id).mismatch(&spec).is_none())
                .then_some(spec)
        };
        let spec = self.event_loop.core(checked).await?;
        let spec = spec.ok_or_else(|| ApiProblem::new(Kind::Conflict, "its owner has sent another revision"))?;
        let written = spawn_blocking(move || replace(&data, number, &spec)).await;
        written.map_err(|error| ApiProblem::failed(&error))?.map_err(|error| ApiProblem::failed(&error))
    }
}
