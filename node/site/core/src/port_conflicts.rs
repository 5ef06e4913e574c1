//! Refuses a deployment, an update or an offer that wants a port which another container has at that site, and names the holder.
//!
//! These checks read the ledger and the sites' reports, so they work for any site. Only a site's own book of ports knows the
//! programs of its host.

use std::collections::BTreeSet;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::Port;
use godwit_containers::admission::PortRefusal;
use godwit_containers::containers::port_book::{PortConflict, Reason};
use godwit_ledger::state::State;
use godwit_options::ALL_SITES;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::operator::Home;
use godwit_protocol::record::membership::Member;
use godwit_protocol::site::Input;
use godwit_protocol::{ContainerId, Event, FleetId, SiteId};

use crate::context::SiteContext;
use crate::loop_core::LoopCore;
use crate::ports::{PublishedPort, PublishedPorts, entry_holder, home_site, is_orphaned, unknown_site};
use crate::states::StateTable;

/// Checks the ports of a new or revised container with these attributes.
pub fn check(core: &LoopCore, attributes: &Attributes, deploy: &Deploy) -> Result<(), ApiProblem> {
    let state = core.ledger.state();
    // `apply` checks a fleet while the containers that it replaces still run.
    let Some(wish) = Wish::of(state, attributes, deploy, attributes.has::<FleetSlot>()) else { return Ok(()) };
    let sites = match wish.itself.and_then(|id| state.container(&id)) {
        _ if attributes.has::<FleetSlot>() => Vec::new(),
        Some(known) => [known.owner].into_iter().chain(home_site(state, attributes).map(|home| home.site)).collect(),
        None => vec![core.context.me],
    };
    wish.check_entries().and_then(|()| wish.check_ordinary(&core.states.table(), &sites))
}

/// Checks the ports of a deployment at this site, ahead of time. Its sender answers for conflicts within its project.
pub fn check_planned(core: &LoopCore, deploy: &Deploy) -> Result<(), ApiProblem> {
    let attributes = Attributes::default().with(&core.context.home(deploy.tenant.clone()));
    let Some(wish) = Wish::of(core.ledger.state(), &attributes, deploy, true) else { return Ok(()) };
    wish.check_entries().and_then(|()| wish.check_ordinary(&core.states.table(), &[core.context.me]))
}

/// Has this site decline the offer in an input if another container has one of its ports here.
pub fn note_offer(core: &mut LoopCore, input: &Input) {
    let (Input::HeardTagged { body, .. } | Input::Ledger { event: Event::Opened { body, .. }, .. }) = input else {
        return;
    };
    let conflict = against_arrival(core.ledger.state(), &core.states.table(), &body.container, &core.context.me);
    core.site.set_port_conflict(body.container, conflict.map(|reason| Text::clipped(&reason)));
}

/// The reason why a container cannot come to a site with the ports of its group, and the remedy.
pub fn against_arrival(state: &State, table: &StateTable, container: &ContainerId, site: &SiteId) -> Option<String> {
    let (members, site) = (state.group_members(container), state.member(site)?);
    let ordinary =
        |its: PublishedPorts| Vec::from_iter(its.ports.iter().filter(|port| !its.is_entry(port)).map(|port| port.port));
    let wanted: Vec<Port> = members.iter().filter_map(|id| PublishedPorts::of(state, id)).flat_map(ordinary).collect();
    if wanted.is_empty() {
        return None;
    }
    let reported = table.ports_at(&site.site).iter().map(|status| member_for(state, status.container));
    let others: BTreeSet<_> = state.containers_of(&site.site).map(|(id, _)| *id).chain(reported).collect();
    let (holder, port) = others.into_iter().filter(|id| !members.contains(id)).find_map(|id| {
        let theirs = PublishedPorts::of(state, &id)?;
        let is_held = |port: &&Port| has_port(state, table, (&id, &theirs), site, port);
        wanted.iter().find(is_held).map(|port| (id, *port))
    })?;
    let ApiProblem { error, remedy, .. } = held(state, &holder, &port, site, state.home(container).as_ref());
    Some(format!("{error}; {}", remedy.unwrap_or_default()))
}

/// The refusal of a port that this site's book denies to a container with this home.
pub fn denied(context: &SiteContext, asker: Option<&Home>, port: &Port, conflict: PortConflict) -> ApiProblem {
    let state = context.ledger.borrow().clone();
    let used = |by: &str, remedy: &str| {
        ApiProblem::new(Kind::Conflict, format!("port {} is already used on this site, by {by}", port.site))
            .remedy(remedy)
    };
    match (conflict, state.member(&context.me)) {
        (PortConflict::Container { reason: Reason::Standby, .. }, _) => {
            used("a protected container, whose standby this site is", "choose another host port, or another site")
        }
        (PortConflict::Container { reason: Reason::Left, .. }, _) => {
            used("another tenant's or operator's container that has left", "choose another host port, or another site")
        }
        (PortConflict::Container { holder, .. }, Some(me)) => {
            held(&state, &member_for(&state, holder), port, me, asker)
        }
        (PortConflict::Container { .. }, None) => used("another container", "choose another host port"),
        (PortConflict::HostProgram, _) => {
            used("a program of the host", "choose another host port, or stop that program; `ss -tulpn` names it")
        }
        (PortConflict::Godwit, _) => used("Godwit", "choose another host port"),
        (PortConflict::Failed(why), _) => ApiProblem::new(Kind::Conflict, why),
    }
}

/// The container that stands for the holder of a port: a member of the fleet, or the holder itself.
pub fn member_for(state: &State, holder: ContainerId) -> ContainerId {
    state.fleet(&FleetId(holder.0)).and_then(|fleet| fleet.members.keys().next().copied()).unwrap_or(holder)
}

/// Whether a container with these ports has a port at a site. An entry port counts only once the site has opened it.
fn has_port(
    state: &State,
    table: &StateTable,
    (id, theirs): (&ContainerId, &PublishedPorts),
    site: &Member,
    port: &Port,
) -> bool {
    let Some(its) = theirs.at(port) else { return false };
    let (attributes, holder) = (state.container_attributes(id), entry_holder(state, id));
    let status = table.ports_of(&site.site, &holder).find(|status| status.port.port.is_at(port));
    // Docker has lent the ports of stopped containers, and such a container of an earlier release still waits for its port.
    if status.is_some_and(|status| status.refusal == Some(PortRefusal::OtherContainer)) {
        return false;
    }
    let is_open = status.is_some_and(|status| status.refusal.is_none());
    if theirs.is_entry(its) {
        return is_open && theirs.entry_test(state, attributes)(site);
    }
    let is_home = match home_site(state, attributes) {
        Some(home) => home.site == site.site && (is_open || status.is_none()),
        None => is_orphaned(state, attributes) && status.is_some_and(|status| status.is_kept()),
    };
    state.container(id).is_some_and(|known| known.owner == site.site) || is_home && theirs.stays(its)
}

/// The refusal of a port that a container has at a site. Only its own tenant and its operator learn its name.
fn held(state: &State, holder: &ContainerId, port: &Port, site: &Member, asker: Option<&Home>) -> ApiProblem {
    let home = state.home(holder);
    let is_known = State::name_scope(home.as_ref()) == State::name_scope(asker)
        || home.zip(asker).is_some_and(|(home, asker)| asker.tenant.is_none() && asker.realm() == home.realm());
    let refusal = |holder: &str| {
        ApiProblem::new(Kind::Conflict, format!("{holder} has the port {} at {}", port.key(), site.name))
    };
    let Some(known) = state.container(holder).filter(|_| is_known) else {
        return refusal("another container").remedy("choose another host port, or another site");
    };
    let name = state.fleet_of(holder).map_or_else(|| known.register.name.to_string(), |fleet| fleet.name.to_string());
    let theirs = PublishedPorts::of(state, holder).unwrap_or_default();
    let freeing = if theirs.at(port).is_some_and(|its| theirs.is_entry(its)) {
        format!("update {name} --publish-at SITES")
    } else if known.owner != site.site {
        format!("update {name} --port-home SITE")
    } else if home_site(state, state.container_attributes(holder)).is_some_and(|home| home.site != site.site) {
        format!("migrate {name}")
    } else {
        format!("rm --force {name}")
    };
    refusal(&name).remedy(format!("choose another host port, or free this one: `godwit {freeing}`"))
}

/// The ports that a deployment or a revision asks for.
struct Wish<'a> {
    state: &'a State,
    attributes: &'a Attributes,
    home: Home,
    wanted: PublishedPorts,
    /// The container that it revises or replaces.
    itself: Option<ContainerId>,
    /// The project whose containers are no rivals.
    project: Option<&'a Deploy>,
}

impl<'a> Wish<'a> {
    /// None if there is nothing to check.
    fn of(state: &'a State, attributes: &'a Attributes, deploy: &'a Deploy, skips_project: bool) -> Option<Self> {
        let (home, wanted) = (attributes.get::<Home>()?, PublishedPorts::wanted_by(deploy));
        if wanted.ports.is_empty() && wanted.entry_sites.is_empty() {
            return None;
        }
        let project = Some(deploy).filter(|deploy| skips_project && deploy.project.is_some());
        let mut this = Self { state, attributes, home, wanted, itself: None, project };
        let namesakes = state.containers().filter(|(_, known)| deploy.name.as_ref() == Some(&known.register.name));
        this.itself = namesakes.map(|(id, _)| *id).find(|id| this.is_kin(id));
        Some(this)
    }

    fn is_kin(&self, id: &ContainerId) -> bool {
        State::name_scope(self.state.home(id).as_ref()) == State::name_scope(Some(&self.home))
    }

    /// The other containers that publish one of the wanted ports, anywhere.
    fn rivals(&self) -> Vec<(ContainerId, PublishedPorts)> {
        let (state, fleet) = (self.state, self.attributes.get().map(|its: FleetSlot| its.fleet.port_holder()));
        let is_own = |id: &ContainerId| {
            let project = state.container_attributes(id).get::<Naming>().and_then(|naming| naming.project);
            Some(*id) == self.itself
                || fleet == Some(entry_holder(state, id))
                || self.project.is_some_and(|deploy| deploy.project == project) && self.is_kin(id)
        };
        let all = state.containers().filter_map(|(id, _)| Some((*id, PublishedPorts::of(state, id)?)));
        all.filter(|(id, theirs)| self.wanted.ports.iter().any(|it| theirs.at(&it.port).is_some()) && !is_own(id))
            .collect()
    }

    /// Checks the ports that are no entry ports, at the site that runs the container and at their home.
    fn check_ordinary(&self, table: &StateTable, sites: &[SiteId]) -> Result<(), ApiProblem> {
        let (state, rivals) = (self.state, self.rivals());
        for site in sites.iter().filter_map(|site| state.member(site)) {
            let ordinary = self.wanted.ports.iter().filter(|port| !self.wanted.is_entry(port));
            for PublishedPort { port, .. } in ordinary.filter(|port| !self.wants_already(&port.port, site)) {
                if let Some((id, _)) =
                    rivals.iter().find(|(id, theirs)| has_port(state, table, (id, theirs), site, port))
                {
                    return Err(held(state, id, port, site, Some(&self.home)));
                }
            }
        }
        Ok(())
    }

    /// Whether the present revision has an ordinary port at a site. A rival for that does not block an update of something else.
    fn wants_already(&self, port: &Port, site: &Member) -> bool {
        let Some((id, known)) = self.itself.and_then(|id| Some((id, self.state.container(&id)?))) else { return false };
        let (present, attributes) = (PublishedPorts::of(self.state, &id), self.state.container_attributes(&id));
        present.is_some_and(|present| present.at(port).is_some_and(|its| !present.is_entry(its)))
            && (known.owner == site.site
                || home_site(self.state, attributes).is_some_and(|home| home.site == site.site))
    }

    fn check_entries(&self) -> Result<(), ApiProblem> {
        let Self { state, home, wanted, .. } = self;
        // A later rival, or an entry site that has left the mesh, does not block an update of something else.
        let is_unchanged = self.itself.and_then(|id| PublishedPorts::of(state, &id)).as_ref() == Some(wanted);
        if wanted.entry_sites.is_empty() || is_unchanged {
            return Ok(());
        }
        let enters_at = wanted.entry_test(state, self.attributes);
        let sites: Vec<&Member> = state.members().filter(|member| enters_at(member)).collect();
        for (id, theirs) in self.rivals() {
            let Some((their_home, other)) = state.home(&id).zip(state.container(&id)) else { continue };
            let attributes = state.container_attributes(&id);
            let enters_at = theirs.entry_test(state, attributes);
            let is_wanted = |its: &&PublishedPort| wanted.at(&its.port).is_some_and(|it| wanted.is_entry(it));
            for port in theirs.ports.iter().filter(is_wanted) {
                let has_it = |site: &&&Member| {
                    if theirs.is_entry(port) {
                        // A tenant's mere wish must not keep the operator from a port.
                        let counts = their_home.realm() == home.realm()
                            && (their_home.tenant.is_none() || home.tenant.is_some());
                        counts && enters_at(site)
                    } else {
                        // The ledger does not check another operator's claim. The entry site reports a port that is really taken.
                        let operator = |home: &Home| home.mandate.as_ref().map(|mandate| mandate.author);
                        let is_home =
                            theirs.stays(port) && home_site(state, attributes).is_some_and(|its| its.site == site.site);
                        (site.site == other.owner || is_home) && operator(&their_home) == operator(home)
                    }
                };
                if let Some(site) = sites.iter().find(has_it) {
                    return Err(held(state, &id, &port.port, site, Some(home)));
                }
            }
        }
        let is_known = |name: &&Text<63>| name.as_str() == ALL_SITES || sites.iter().any(|site| site.name == **name);
        wanted.entry_sites.iter().find(|name| !is_known(name)).map_or(Ok(()), |name| Err(unknown_site(name.as_str())))
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, bid, container, key, offer, ready, register, site};
    use godwit_protocol::operator::Mandate;
    use godwit_protocol::record::register::Register;
    use godwit_protocol::{Bytes, Message, MilliCpu, Millis, Signed};

    use super::*;
    use crate::ports::PortHome;

    fn deploy() -> Deploy {
        let mut deploy = Deploy::new(Text::clipped("image"), MilliCpu(0), Bytes(0), Millis(100));
        deploy.ports = serde_json::from_str(r#"[{ "host": 9000, "container": 80 }]"#).unwrap();
        deploy
    }

    fn from(n: u8) -> Attributes {
        Attributes::default().with(&Home { site: site(n), mandate: None, tenant: None })
    }

    fn publish(mesh: &mut Mesh, by: u8, n: u8, attributes: Attributes) {
        let attributes = attributes.with(&PublishedPorts::wanted_by(&deploy()));
        let register = Register { name: Text::clipped(&format!("web-{n}")), ..register(n) };
        mesh.say(by, Message::Register(register).with_attributes(attributes));
    }

    #[test]
    fn a_port_that_another_operators_container_claims_does_not_block_an_entry_port() {
        for (operator, is_refused) in [(20, true), (21, false)] {
            let mut mesh = Mesh::new();
            let [own, other] = [20, operator].map(|n| {
                let mandate = Signed::sign(&mesh.state.mesh(), &key(n), Mandate { site: site(0), commands: true });
                let home = Home { site: site(0), mandate: Some(mandate.unwrap().into_signed()), tenant: None };
                Attributes::default().with(&home)
            });
            publish(&mut mesh, 0, 1, other);
            let mut deploy = deploy();
            deploy.options.network.entry_sites = vec!["site-0".to_owned()];
            assert_eq!(Wish::of(&mesh.state, &own, &deploy, false).unwrap().check_entries().is_err(), is_refused);
        }
    }

    #[test]
    fn a_port_is_refused_by_its_holders_name_only_where_that_has_it() {
        let (mut mesh, table, deploy, attributes) = (Mesh::new(), StateTable::default(), deploy(), from(2));
        publish(&mut mesh, 0, 1, from(0));
        publish(&mut mesh, 1, 2, from(1));
        let wish = Wish::of(&mesh.state, &attributes, &deploy, false).unwrap();
        let expected = "web-1 has the port 9000/tcp at site-0";
        assert_eq!(wish.check_ordinary(&table, &[site(0)]).unwrap_err().error, expected);
        wish.check_ordinary(&table, &[site(2)]).unwrap();

        let against = |n| against_arrival(&mesh.state, &table, &container(2), &site(n));
        assert!(against(0).unwrap().starts_with(expected));
        assert_eq!((against(1), against(2)), (None, None));
    }

    #[test]
    fn the_remedy_for_a_taken_port_removes_its_holder_only_at_the_home() {
        let (mut mesh, port) = (Mesh::new(), PublishedPorts::wanted_by(&deploy()).ports[0].port);
        let remedy = |state: &State, at| {
            let home = from(0).get::<Home>();
            held(state, &container(1), &port, state.member(&site(at)).unwrap(), home.as_ref()).remedy.unwrap()
        };
        publish(&mut mesh, 0, 1, from(0));
        assert!(remedy(&mesh.state, 0).contains("rm --force web-1"));

        let offer = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2, 3])));
        for by in 1..=3 {
            mesh.say(by, bid(offer, u16::from(by) * 100));
        }
        mesh.say(1, ready(offer, 1));
        mesh.say(1, mesh.receipt(offer, 1, 1));
        assert!(remedy(&mesh.state, 0).contains("update web-1 --port-home"));
        assert!(remedy(&mesh.state, 1).contains("migrate web-1"));
    }

    #[test]
    fn ports_have_no_home_once_that_is_no_member_and_none_at_another_operators_site() {
        let state = Mesh::new().state;
        assert_eq!(home_site(&state, &from(1)).map(|home| home.site), Some(site(1)));
        assert!(is_orphaned(&state, &from(9)));
        assert!(is_orphaned(&state, &from(1).with(&PortHome(Text::clipped("site-0")))));
    }
}
