//! Plans a restore that creates no container: that of one volume, or of the volumes of a fleet's slot.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{BackupView, RestoreBackup};
use godwit_daemon_core::backups::lineage::FleetPlace;
use godwit_daemon_core::backups::manifest::{Manifest, Member};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_options::{is_path_volume, is_volume_name};
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::Slot;
use godwit_protocol::operator::Home;
use godwit_protocol::volume::names_in;
use godwit_protocol::{ContainerId, SiteId};

use super::restore_plan::conflict;

/// The volumes that a restore installs.
pub(crate) struct VolumePlan {
    pub home: Home,
    /// Each volume's name, with its directory in the backup's `volumes/`.
    pub trees: BTreeMap<String, String>,
    /// The slot that gets them.
    pub place: Option<FleetPlace>,
}

impl VolumePlan {
    /// None if the request is to create the backup's containers.
    pub fn of(
        state: &State,
        home: Home,
        (manifest, view): (&Manifest, &BackupView),
        request: &RestoreBackup,
    ) -> Result<Option<Self>, ApiProblem> {
        if request.slot.is_some() && (request.name.is_some() || request.volume.is_some()) {
            return Err(ApiProblem::new(Kind::Invalid, "`--slot` goes with neither `--name` nor `--volume`"));
        }
        let from = manifest.containers.first().and_then(|member| place_of(state, &home, member, view));
        if request.slot.is_some() && from.is_none() {
            return Err(conflict("the backup is not of a fleet's member".to_owned(), "leave `--slot` out"));
        }
        if let Some(name) = request.volume.as_ref().or(manifest.volume.as_ref().map(|its| &its.name)) {
            return Ok(Some(Self { home, trees: [one_volume(manifest, name, request)?].into(), place: None }));
        }
        let Some(from) = from.filter(|_| request.name.is_none()) else { return Ok(None) };
        let (fleet, volumes) = (live_fleet(state, &home, &from), manifest.data_volumes());
        if volumes.is_empty() && request.slot.is_none() {
            if fleet.is_some() {
                let error = "of a fleet's member only named volumes of its own are restored in place";
                let without_fleet = if view.project.is_none() { ", or remove the fleet first" } else { "" };
                return Err(conflict(error.to_owned(), format!("restore a copy with `--name`{without_fleet}")));
            } else if view.project.is_none() {
                return Ok(None);
            }
        }
        let slot = request.slot.as_ref().map_or(Ok(from.slot.clone()), |name| slot_named(state, fleet, &from, name))?;
        let common = fleet.map(|its| names_in(&its.target().release.attributes)).unwrap_or_default();
        let rename = |(name, tree): (String, String)| match in_slot(&name, (&from.slot, &slot), &common) {
            Some(renamed) => Ok((renamed, tree)),
            None => Err(conflict(
                format!("the name of the volume `{name}` in the other slot is not known"),
                format!("restore it alone: `--volume {name} --name NAME`"),
            )),
        };
        let trees = volumes.into_iter().map(rename).collect::<Result<_, _>>()?;
        Ok(Some(Self { home, trees, place: Some(FleetPlace { fleet: from.fleet, slot }) }))
    }

    /// The slot, if its fleet exists.
    pub fn slot<'a>(&'a self, state: &'a State) -> Option<(&'a Fleet, &'a Slot)> {
        self.place.as_ref().and_then(|place| Some((live_fleet(state, &self.home, place)?, &place.slot)))
    }

    /// The containers that use the volumes. The ledger does not list a member's anonymous ones.
    pub fn users(&self, state: &State) -> Vec<ContainerId> {
        let in_use = state.volumes_in_use(State::name_scope(Some(&self.home)));
        let mut users: BTreeSet<_> =
            in_use.filter(|(name, _)| self.trees.contains_key(name)).map(|(_, id)| id).collect();
        if let Some((fleet, slot)) = self.slot(state).filter(|_| !self.trees.is_empty()) {
            users.extend(fleet.members_in(slot).map(|(id, _)| id));
        }
        let mut users = Vec::from_iter(users);
        users.sort_by_key(|id| state.network_provider(id).is_some());
        users
    }

    /// The sites at which unused volumes belong, the best first: that of the slot, and those that keep one now.
    pub fn sites(&self, state: &State) -> Vec<SiteId> {
        let is_slots = |name: &Text<63>| self.place.as_ref().is_some_and(|its| its.slot == Slot::Site(name.clone()));
        let named = state.members().filter(|member| is_slots(&member.name)).map(|member| member.site);
        let scopes = state.volume_scopes(Some(&self.home));
        let kept = self.trees.keys().flat_map(|name| state.volumes_kept_in(&scopes, Some(name)));
        let keepers = kept.filter(|one| one.is_live() && !state.is_volume_lost(one)).map(|one| one.entry.site);
        named.chain(keepers).filter(|site| state.is_eligible(site)).collect()
    }
}

fn live_fleet<'a>(state: &'a State, home: &Home, place: &FleetPlace) -> Option<&'a Fleet> {
    state.fleet_named(home, &place.fleet).filter(|fleet| !fleet.is_removed)
}

/// The name that one of a backup's volumes gets, and its directory.
fn one_volume(manifest: &Manifest, name: &str, request: &RestoreBackup) -> Result<(String, String), ApiProblem> {
    let mut volumes = manifest.lasting_volumes();
    let Some(tree) = volumes.remove(name) else {
        let held = if volumes.is_empty() { "none".to_owned() } else { Vec::from_iter(volumes.into_keys()).join(", ") };
        return Err(ApiProblem::new(Kind::NotFound, format!("the backup has no volume `{name:.64}`"))
            .remedy(format!("its volumes: {held}")));
    };
    match &request.name {
        Some(copy) if request.verify_ms.is_some() => Ok((copy.clone(), tree)),
        Some(copy) if is_volume_name(copy) && is_path_volume(copy) == is_path_volume(name) => Ok((copy.clone(), tree)),
        Some(_) => Err(ApiProblem::new(Kind::Invalid, "the copy's name is not valid").remedy(
            "use at most 63 letters, digits, `_`, `.` and `-`, and a `+` exactly if the volume's name has one",
        )),
        // Only a named volume's directory has its name.
        None if tree != name => Err(conflict(
            format!("the volume `{name}` is anonymous"),
            "restore its container, or a copy of the volume with `--name`",
        )),
        None => Ok((name.to_owned(), tree)),
    }
}

/// The slot of a backup's container. For a backup of 0.3.0 it is the slot whose member has, or would have, the container's name.
fn place_of(state: &State, home: &Home, member: &Member, view: &BackupView) -> Option<FleetPlace> {
    if let Some(provenance) = &member.provenance {
        return provenance.place.clone();
    }
    let own = state
        .fleets()
        .filter(|fleet| state.fleet_named(home, fleet.name.as_str()).is_some_and(|its| its.id == fleet.id));
    let mut places = own.filter(|fleet| !fleet.is_removed).flat_map(|fleet| {
        let filled = fleet.members.values().map(|its| its.slot.clone());
        let clients = state.clients().map(|(id, _)| Slot::Client(*id));
        let slots = filled.chain([Slot::Site(Text::clipped(&view.site_name))]).chain(clients);
        slots.map(move |slot| FleetPlace { fleet: fleet.name.to_string(), slot })
    });
    places.find(|place| place.member() == member.name())
}

/// The slot that a user names by its site, its client or its number.
fn slot_named(state: &State, fleet: Option<&Fleet>, from: &FleetPlace, name: &str) -> Result<Slot, ApiProblem> {
    match from.slot {
        _ if name == from.label() => Ok(from.slot.clone()),
        Slot::Replica(_) => name
            .parse()
            .map(Slot::Replica)
            .map_err(|_| ApiProblem::new(Kind::Invalid, "a replica's slot is its number")),
        Slot::Client(_) => {
            let clients = state.clients().map(|(id, known)| Candidate { id: *id, name: known.name.to_string() });
            one("client", name, &clients.collect::<Vec<_>>()).map(Slot::Client)
        }
        Slot::Site(_) => {
            let sites = state.members().map(|member| Candidate { id: member.site, name: member.name.to_string() });
            let site = one("site", name, &sites.collect::<Vec<_>>())?;
            let named = Slot::Site(state.member(&site).map(|member| member.name.clone()).unwrap_or_default());
            Ok(fleet.and_then(|fleet| fleet.slot_of(state, &site)).unwrap_or(named))
        }
    }
}

/// The name that one slot's volume has in another. A shortened name is found among the fleet's `common` names.
fn in_slot(name: &str, (from, to): (&Slot, &Slot), common: &[String]) -> Option<String> {
    if from == to {
        return Some(name.to_owned());
    }
    if let Some(common) = common.iter().find(|common| from.name(common) == name) {
        return Some(to.name(common));
    }
    let anonymous = name.rsplit_once('.').filter(|(prefix, _)| godwit_options::is_unnamed_of(prefix, name));
    let (stem, hash) = name.split_at(anonymous.map_or(name.len(), |(prefix, _)| prefix.len()));
    Some(to.name(stem.strip_suffix(&from.name(""))?) + hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_gets_the_name_that_the_other_slots_member_mounts() {
        let [faro, porto, odd] = ["faro", "porto", "São Paulo"].map(|site| Slot::Site(Text::clipped(site)));
        let moved = |name: &str, from: &Slot, common: &[String]| in_slot(name, (from, &porto), common);
        assert_eq!(moved("sales-faro", &faro, &[]).unwrap(), "sales-porto");
        assert_eq!(moved("shop-till-faro.0123abcd", &faro, &[]).unwrap(), "shop-till-porto.0123abcd");
        assert_eq!(moved(&odd.name("sales"), &odd, &["sales".to_owned()]).unwrap(), "sales-porto");
        assert_eq!(moved(&odd.name("sales"), &odd, &[]), None);
    }
}
