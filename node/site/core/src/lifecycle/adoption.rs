//! Checks that a container which is about to take this site's kept volumes gets the files that the ledger puts here.

use godwit_api::error::{ApiProblem, Kind};
use godwit_containers::Deploy;
use godwit_containers::tree_move::rename_synced;
use godwit_ledger::state::{KeptVolume, VolumeStatus};
use godwit_options::is_unnamed_of;
use godwit_protocol::operator::Home;
use godwit_protocol::volume::VolumeId;

use crate::context::SiteContext;
use crate::problem::unsaved;

/// Refuses a volume whose files here are not to be used or changed.
pub(crate) fn check_at_rest(context: &SiteContext, kept: &KeptVolume) -> Result<(), ApiProblem> {
    let doing = match kept.status {
        VolumeStatus::Kept | VolumeStatus::Lost => return Ok(()),
        VolumeStatus::Yielded(target) => format!("moving to {}", context.name_of(&target)),
        VolumeStatus::Moved | VolumeStatus::GivenUp => "being taken from this site".to_owned(),
    };
    Err(ApiProblem::new(Kind::Conflict, format!("the volume `{}` is {doing}", kept.name()))
        .remedy("that ends by itself while this site has the ledger: see `godwit volume list`, and try again"))
}

pub(crate) fn missing_files(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, format!("the ledger puts the volume `{name}` at this site, which lacks its files")).remedy(
        format!("check that the data directory's disk is mounted, or run `godwit backup restore`; `godwit volume give-up {name}` frees the name"),
    )
}

/// Gives a received volume its name, unless it has that already. The caller has locked it.
pub(crate) fn place_arrival(context: &SiteContext, kept: &KeptVolume) -> Result<(), ApiProblem> {
    let (store, id) = (context.volume_store(), &kept.entry.id);
    let Some(arrival) = kept.came_from.as_ref().map(|from| store.arrival(from)).filter(|path| path.exists()) else {
        return Ok(());
    };
    report_aside(context, kept.name(), store.make_room(id).map_err(unsaved)?);
    rename_synced(&arrival, &store.directory(id)).map_err(unsaved)?;
    context.carry_kept_volumes(kept.tenant())
}

pub(crate) fn report_aside(context: &SiteContext, name: &str, aside: Option<String>) {
    if let Some(aside) = aside {
        context.alert(
            format!("this site's volume {name} was given up or superseded, and is kept as {aside}"),
            format!("`godwit volume export {aside}` fetches its files, and `godwit volume rm {aside}` deletes it"),
        );
    }
}

/// Precedes the creation of a container or a revision. The caller has locked the volumes that are new to it.
pub fn prepare(context: &SiteContext, home: Option<&Home>, deploy: &Deploy) -> Result<(), ApiProblem> {
    context.carry_kept_volumes(home.and_then(|home| home.tenant.as_ref()))?;
    let (state, store) = (context.ledger.borrow().clone(), context.volume_store());
    let present = context.kept_scope(home);
    let scopes = [deploy.volume_scope.unwrap_or(present), present];
    for name in deploy.options.named_volumes.keys() {
        let ids = scopes.map(|scope| VolumeId::new(scope, name));
        if state.volume_users(&ids[0]).next().is_some() {
            continue;
        }
        let has_files = || ids.iter().any(|id| store.has(id));
        for kept in context.entries_here(&state, home, name) {
            check_at_rest(context, kept)?;
            place_arrival(context, kept)?;
            if !has_files() && !store.has_tombstone(&kept.entry.id) {
                return Err(missing_files(name));
            }
        }
        // A trial that fails early leaves an entry for a new volume, and no directory.
        if !has_files() && state.container(&deploy.container).is_some() {
            store.set_tombstone(&ids[1]).map_err(unsaved)?;
        }
    }
    // The ledger does not know which volumes without a name a container takes.
    let prefix = deploy.options.unnamed_prefix(&deploy.name, deploy.container);
    let here = state.volumes_kept_at(&context.me).filter(|kept| scopes.contains(&kept.entry.id.scope));
    here.filter(|kept| is_unnamed_of(&prefix, kept.name())).try_for_each(|kept| place_arrival(context, kept))?;
    let kept = scopes.into_iter().flat_map(|scope| store.in_scope(scope));
    kept.filter(|id| is_unnamed_of(&prefix, id.name.as_str()))
        .try_for_each(|id| store.set_tombstone(&id))
        .map_err(unsaved)
}
