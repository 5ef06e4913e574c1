//! Remembers the protection, constraints and schedule of backups of each removed container, for the next container on its volumes.
//!
//! Each of an operator's sites takes them from its ledger at the removal, so they outlast a move of the volumes and the loss of
//! a site. A site that has missed the removal asks the sites that keep the volumes.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_api::view::{Predecessor, VolumeList, VolumeView};
use godwit_config::storage::json;
use godwit_config::storage::layout::PREDECESSORS;
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_os::file::{self, WriteOptions};
use godwit_protocol::application::Naming;
use godwit_protocol::operator::TenantName;
use godwit_protocol::volume::is_read_only_copy;
use godwit_protocol::{ContainerId, Hash, SiteId};
use tokio::time::timeout;
use tracing::warn;

use super::Volumes;
use super::list::LISTING;
use crate::backups::lasting::of_container;
use crate::constraints::make_portable;
use crate::context::SiteContext;

/// A note without a kept volume stays for this long, because a volume without a name is declared only after the removal.
const GRACE: Duration = Duration::from_secs(3600);

/// The start of the names of a tenant's files. It is no scope, because a replaced operator key changes those.
fn file_prefix(tenant: Option<&TenantName>) -> String {
    Hash::of_parts("godwit/predecessors", &[tenant.map_or("", |name| name.as_str()).as_bytes()]).to_string()
}

/// A later container of the same name replaces a note only if it had the same volumes.
fn file_name(tenant: Option<&TenantName>, note: &Predecessor) -> String {
    let names = BTreeSet::from_iter(&note.volumes);
    let parts = Vec::from_iter([&note.container].into_iter().chain(names).map(String::as_bytes));
    format!("{}-{}.json", file_prefix(tenant), Hash::of_parts("godwit/predecessor", &parts))
}

/// Whether a site may decide the settings for a tenant's volumes: this one, and each that gives its operator's commands.
fn is_trusted(context: &SiteContext, state: &State, site: SiteId, tenant: Option<&TenantName>) -> bool {
    let scope = State::name_scope(Some(&context.home(tenant.cloned())));
    state.volume_user(site).may_use(&context.me, scope, tenant)
}

/// Notes the settings of a container of this operator that can leave volumes. `state` still has the container.
pub fn remember(context: &SiteContext, state: &State, id: &ContainerId) {
    let Some(known) = state.container(id) else { return };
    let volumes = Vec::from_iter(state.volumes_of(id).filter(|name| !is_read_only_copy(name)).cloned());
    let is_service = state.container_attributes(id).get::<Naming>().is_some_and(|its| its.project.is_some());
    let home = state.home(id);
    let tenant = home.as_ref().and_then(|home| home.tenant.clone());
    if volumes.is_empty() && !is_service
        || context.kept_scope(home.as_ref()) != State::name_scope(Some(&context.home(tenant.clone())))
        || !is_trusted(context, state, home.as_ref().map_or(known.owner, |home| home.site), tenant.as_ref())
    {
        return;
    }
    let mut settings = of_container(state, id, &Default::default());
    make_portable(context, &mut settings.constraints);
    let (container, fleet) = (known.register.name.to_string(), state.fleet_of(id).map(|its| its.name.to_string()));
    let directory = context.config.data_dir.join(PREDECESSORS);
    let (height, in_group) = (state.height().0, state.group(id).is_some());
    let note = Predecessor { fleet, height, in_group, ..Predecessor::new(container, volumes, settings) };
    // The caller may be the event loop. A site that loses its note with the power asks the owner, which has synced its own.
    let options = if known.owner == context.me { WriteOptions::DURABLE } else { WriteOptions::ATOMIC };
    let write = || -> io::Result<()> {
        fs::create_dir_all(&directory)?;
        file::write(&directory.join(file_name(tenant.as_ref(), &note)), serde_json::to_vec(&note)?, options)
    };
    if let Err(error) = write() {
        warn!(container = note.container, %error, "cannot keep the settings of a removed container");
    }
}

impl Volumes {
    fn notes(&self, of: &VolumeScope) -> Vec<(PathBuf, Predecessor)> {
        let prefix = file_prefix(of.tenant.as_ref());
        let files = fs::read_dir(self.context.config.data_dir.join(PREDECESSORS)).into_iter().flatten().flatten();
        let own = files.filter(|file| file.file_name().to_string_lossy().starts_with(&prefix));
        own.filter_map(|file| Some((file.path(), json::read(&file.path()).ok()??))).collect()
    }

    /// This site's notes for a tenant of its own operator.
    pub fn predecessors_here(&self, of: &VolumeScope) -> Vec<Predecessor> {
        let is_own = self.scope(of.tenant.clone()) == *of;
        self.notes(of).into_iter().filter(|_| is_own).map(|(_, note)| note).collect()
    }

    /// The containers that have left the kept volumes of a list, the latest first. Deletes the notes whose volumes are gone.
    pub(super) async fn predecessors(&self, list: &VolumeList, of: &VolumeScope, caller: &Caller) -> Vec<Predecessor> {
        let is_kept = |one: &&VolumeView| one.container.is_none() && !is_read_only_copy(&one.name);
        let kept = Vec::from_iter(list.volumes.iter().chain(&list.unreachable).filter(is_kept));
        let has_any = |note: &Predecessor| kept.iter().any(|one| note.has_left(&one.name));
        let mut found = Vec::new();
        for (path, note) in self.notes(of) {
            let age = || fs::metadata(&path).ok()?.modified().ok()?.elapsed().ok();
            if has_any(&note) {
                found.push(note);
            } else if list.complete && age() > Some(GRACE) {
                drop(fs::remove_file(&path));
            }
        }
        let unknown =
            list.volumes.iter().filter(is_kept).filter(|one| !found.iter().any(|its| its.has_left(&one.name)));
        let mut sites = BTreeSet::from_iter(unknown.map(|one| one.site));
        let state = self.state();
        sites.retain(|site| *site != self.context.me && is_trusted(&self.context, &state, *site, of.tenant.as_ref()));
        let ask = |site| {
            let operation = Operation::Predecessors(of.clone());
            timeout(scaled(LISTING), self.remote.ask::<Vec<Predecessor>>(Target::Site(site), caller, operation))
        };
        // A site of 0.4.0 refuses the question, and has no notes.
        let answers = join_all(sites.into_iter().map(ask)).await;
        found.extend(answers.into_iter().flatten().flatten().flatten().filter(has_any));
        found.sort_by_key(|note| std::cmp::Reverse(note.height));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_of_one_name_share_a_note_only_if_they_had_the_same_volumes() {
        let name = |volumes: [&str; 2]| {
            file_name(None, &Predecessor::new("db".into(), volumes.map(str::to_owned).into(), Default::default()))
        };
        assert_eq!(name(["pg15", "logs"]), name(["logs", "pg15"]));
        assert_ne!(name(["pg15", "logs"]), name(["pg16", "logs"]));
    }
}
