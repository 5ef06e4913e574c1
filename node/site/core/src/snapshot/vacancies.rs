//! The empty slots of fleets: which clients wait for a member, and where a slot's volumes are. The keeper acts on the same
//! answers that the views show.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::refusal::VolumeObstacle;
use godwit_ledger::state::{KeptVolume, State, VolumeOrigin};
use godwit_options::is_unnamed_of;
use godwit_protocol::attributes::Tag;
use godwit_protocol::bounded::List;
use godwit_protocol::fleet::{Rule, Slot};
use godwit_protocol::volume::names_in;
use godwit_protocol::{ClientId, Hash, SiteId};
use serde::{Deserialize, Serialize};

use crate::volume_names::refused;

/// The most empty slots in an announcement, which has little room.
const ANNOUNCED_MAX: usize = 16;

/// The attribute by which a site announces the empty slots of the clients that are attached to it.
///
/// Each is a short hash of the fleet and the client, because vehicles get announcements too.
#[derive(Serialize, Deserialize)]
pub struct EmptySlots(List<[u8; 4], ANNOUNCED_MAX>);

// Asserted by any site, about the clients that are attached to it.
// Checked by the reader: the site may read the fleet, and the slot is empty. A lie can start that client's member early.
impl Tag for EmptySlots {
    const TAG: u16 = 171;
    const CRITICAL: bool = false;
}

fn key(fleet: &Fleet, client: &ClientId) -> [u8; 4] {
    let hash = Hash::of_parts("godwit/empty-slot", &[&fleet.id.0, &client.0]);
    std::array::from_fn(|index| hash.0[index])
}

fn lacks_member(state: &State, fleet: &Fleet, client: &ClientId) -> bool {
    fleet.is_for(state, client) && fleet.members_in(&Slot::Client(*client)).next().is_none()
}

impl EmptySlots {
    /// The empty slots of a site's clients, if there are any.
    pub fn of(state: &State, site: &SiteId, served: &[ClientId]) -> Option<Self> {
        let fleets = state.fleets().filter(|fleet| !fleet.terms.is_stopped && state.may_read_fleet(site, fleet));
        let slots = fleets.flat_map(|fleet| served.iter().map(move |client| (fleet, client)));
        let empty = slots.filter(|(fleet, client)| lacks_member(state, fleet, client));
        Some(Self(List::first(empty.map(|(fleet, client)| key(fleet, client))))).filter(|all| !all.0.is_empty())
    }
}

/// The clients that wait for a fleet's member, each with its site. Sites that have no part in the fleet are not believed.
pub fn waiting_clients(
    state: &State,
    fleet: &Fleet,
    announced: impl Fn(&SiteId) -> Option<EmptySlots>,
) -> Vec<(ClientId, SiteId)> {
    let mut sites = BTreeMap::new();
    for site in state.members().map(|member| member.site).filter(|_| fleet.terms.rule == Rule::EachClient) {
        if let Some(EmptySlots(keys)) = announced(&site).filter(|_| state.may_read_fleet(&site, fleet)) {
            sites.extend(keys.iter().map(|key| (*key, site)));
        }
    }
    let clients = state.clients().take_while(|_| !sites.is_empty());
    let named = clients.filter_map(|(client, _)| Some((*client, *sites.get(&key(fleet, client))?)));
    named.filter(|(client, _)| lacks_member(state, fleet, client)).collect()
}

/// The named volumes of a slot's member at one revision, and the anonymous ones that wait for an empty slot's.
pub struct SlotVolumes<'a> {
    state: &'a State,
    fleet: &'a Fleet,
    pub names: Vec<String>,
    anonymous: BTreeSet<String>,
}

impl<'a> SlotVolumes<'a> {
    pub fn of(state: &'a State, fleet: &'a Fleet, slot: &Slot, revision: u32) -> Self {
        let common = fleet.revision(revision).map(|its| names_in(&its.release.attributes)).unwrap_or_default();
        let (prefix, mut anonymous) = (slot.name(fleet.name.as_str()), BTreeSet::new());
        if fleet.members_in(slot).next().is_none() {
            // A further suffix marks a volume that is set aside.
            let is_slots = |name: &str| is_unnamed_of(&prefix, name) && name[prefix.len()..].matches('.').count() == 1;
            let kept = state.volumes_kept_in(&state.volume_scopes(Some(fleet.home())), None).into_iter();
            anonymous.extend(kept.filter(|one| one.is_live() && is_slots(one.name())).map(|one| one.name().to_owned()));
        }
        let names = common.iter().map(|name| slot.name(name)).chain(anonymous.iter().cloned()).collect();
        Self { state, fleet, names, anonymous }
    }

    /// The entries of those that no container uses.
    pub fn kept(&self) -> Vec<&'a KeptVolume> {
        let (state, scopes) = (self.state, self.state.volume_scopes(Some(self.fleet.home())));
        let entries = self.names.iter().flat_map(|name| state.volumes_kept_in(&scopes, Some(name)));
        entries.filter(|kept| kept.is_live()).collect()
    }

    /// The volumes that a site has to fetch before it can run the member, or the reason why it cannot have all.
    pub fn to_fetch(
        &self,
        site: &SiteId,
        is_heard: impl Fn(&SiteId) -> bool,
    ) -> Result<Vec<&'a KeptVolume>, ApiProblem> {
        let (state, all, mut wanted) = (self.state, self.kept(), Vec::new());
        for name in &self.names {
            let entries: Vec<&KeptVolume> = all.iter().copied().filter(|kept| kept.name() == name).collect();
            match (state.check_volume(site, Some(self.fleet.home()), None, name), &entries[..]) {
                (Ok(()), _) => {}
                // Earlier members may have left one at each of their sites.
                (Err(VolumeObstacle::AlsoAt(_)), _) if self.anonymous.contains(name) => {}
                (Err(VolumeObstacle::UsedBy(user)), _) if self.fleet.members.contains_key(&user) => {}
                (Err(VolumeObstacle::KeptAt(keeper)), _) if !is_heard(&keeper) => {
                    return Err(silent(state, name, &keeper));
                }
                (Err(VolumeObstacle::KeptAt(_)), [kept]) if self.may_fetch(site, kept) => wanted.push(*kept),
                (Err(VolumeObstacle::KeptAt(_)), [one, other, ..]) => {
                    return Err(refused(state, &one.entry.site, name, VolumeObstacle::AlsoAt(other.entry.site)));
                }
                (Err(obstacle), _) => return Err(refused(state, site, name, obstacle)),
            }
        }
        Ok(wanted)
    }

    /// Whether the fleet's user could run `volume move` at the site. A tenant is held to the last container's constraints.
    fn may_fetch(&self, site: &SiteId, kept: &KeptVolume) -> bool {
        self.state.commands_fleet(site, self.fleet)
            && match &kept.origin {
                VolumeOrigin::Container(Some(_), last) => self.state.check_constraints(last, site, site).is_ok(),
                _ => true,
            }
    }
}

fn silent(state: &State, name: &str, keeper: &SiteId) -> ApiProblem {
    let keeper = state.member(keeper).map_or_else(|| keeper.short(), |member| member.name.to_string());
    ApiProblem::new(Kind::Conflict, format!("the volume `{name}` is at {keeper}, which is silent"))
        .remedy(format!("start that site, or start without its data: `godwit volume give-up {name}`"))
}
