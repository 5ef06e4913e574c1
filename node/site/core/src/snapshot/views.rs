//! Builds the lists of sites, members, containers and clients from a snapshot.

use std::collections::BTreeMap;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{
    AnnouncedView, AvailabilityView, CapacityView, ClientView, ContainerState, ContainerView, DeviceNeedsView,
    FailureView, GroupView, MembersView, OverviewLoad, PlacementView, RouteView, ShareView, SiteView, TimelineView,
    UsageView,
};
use godwit_ledger::state::Container;
use godwit_net::Endpoint;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::availability::Outlook;
use godwit_protocol::capacity::Share;
use godwit_protocol::cluster::{ClusterNode, PodHome};
use godwit_protocol::device::{DeviceNeeds, SiteDevices};
use godwit_protocol::policy::reservation::Reservation;
use godwit_protocol::profile::Urgency;
use godwit_protocol::record::client::ClientLabels;
use godwit_protocol::record::membership::Member;
use godwit_protocol::version::{RestoreHost, SiteStatus, Software, Streams};
use godwit_protocol::{Bytes, ClientId, ContainerId, MilliCpu, OfferId, PerMille, SiteId, Time};

use super::{Peer, Resources, Snapshot};
use crate::states::StateTable;

/// Maximum number of failures that the availability view lists for one site.
const FAILURES_SHOWN: usize = 20;

impl Snapshot {
    /// The members, with the connections that `net` has now. Membership changes are judged by them, so they must not be older
    /// than the count of peers in the status.
    pub fn sites(&self, now: Time, net: &Endpoint) -> Vec<SiteView> {
        let mut owned: BTreeMap<SiteId, u32> = BTreeMap::new();
        for (_, known) in self.state.containers() {
            *owned.entry(known.owner).or_default() += 1;
        }
        let view = |member: &Member| self.site(member, owned.get(&member.site).copied().unwrap_or(0), now, net);
        self.state.members().map(view).collect()
    }

    /// This site's architecture and the gossiped ones, by site id.
    pub fn architectures(&self) -> BTreeMap<String, String> {
        let sites = self.observed.sites.iter();
        sites
            .filter_map(|(site, peer)| Some((site.to_string(), peer.resources.as_ref()?.architecture.to_string())))
            .chain([(self.me.to_string(), self.architecture.to_string())])
            .collect()
    }

    fn site(&self, member: &Member, containers: u32, now: Time, net: &Endpoint) -> SiteView {
        let (local, unobserved) = (member.site == self.me, Peer::default());
        let peer = self.observed.sites.get(&member.site).unwrap_or(&unobserved);
        let attributes = peer.attributes.as_deref().filter(|_| peer.announces);
        let declared = self.state.declaration(&member.site).cloned().unwrap_or_default();
        let revoked = self.state.revoked_mandate(&member.site);
        SiteView {
            foreign: self.is_foreign_site(&member.site),
            revoked_by: revoked.map(|mandate| mandate.author),
            operator: self.state.operator_of(&member.site),
            labels: declared.labels.iter().map(ToString::to_string).collect(),
            gives_commands: declared.mandate.as_ref().or(revoked).is_some_and(|mandate| mandate.body.commands),
            replaced_operators: declared.replaced.iter().map(|one| one.old).collect(),
            site: member.site,
            name: member.name.to_string(),
            role: member.role,
            local,
            connected: local || net.is_reachable(&member.site),
            relay: net.relay_of(&member.site).map(|relay| self.history.site(&relay)),
            containers,
            route: (!local).then_some(RouteView::Tunnel),
            height: if local { Some(self.state.height().0) } else { peer.resources.as_ref().map(|has| has.height.0) },
            devices: attributes
                .and_then(|all| all.get::<SiteDevices>())
                .unwrap_or_default()
                .0
                .iter()
                .map(Into::into)
                .collect(),
            announced: attributes.and_then(announced),
            placement: peer.traits.map(|traits| PlacementView {
                class: traits.class,
                asleep: traits.asleep,
                round_trip_us: peer.round_trip_us,
                link_bytes_per_s: peer.link_bytes_per_s,
                gpu_load: (traits.gpu.compute.total.0 > 0)
                    .then(|| PerMille::of(traits.gpu.compute.used.0.into(), traits.gpu.compute.total.0.into()).0),
                gpu_memory: (traits.gpu.memory.total.0 > 0)
                    .then(|| PerMille::of(traits.gpu.memory.used.0, traits.gpu.memory.total.0).0),
                availability_ppm: self.outlook(&member.site).availability_ppm(),
            }),
            capacity: peer.resources.as_ref().map(|has| {
                let OverviewLoad { cpu_m, memory_bytes, gpu } = has.load();
                CapacityView {
                    age_ms: now.since(has.at),
                    stale: false,
                    address: has.address,
                    network: has.network.to_string(),
                    cpu_m,
                    memory_bytes,
                    gpu,
                    accepting: has.accepting,
                }
            }),
        }
    }

    /// A site's availability forecast: the worse of the one that it announces and the one computed here.
    pub fn outlook(&self, site: &SiteId) -> Outlook {
        let claimed = self.observed.sites.get(site).and_then(|peer| peer.traits).map(|traits| traits.outlook);
        let observed = self.forecasts.sites.get(site).map(|forecast| forecast.outlook);
        claimed.unwrap_or_default().worse(observed.unwrap_or_default())
    }

    pub fn availability(&self) -> Vec<AvailabilityView> {
        let view = |member: &Member| {
            let logged = self.forecasts.failures.iter().rev().filter(|failure| failure.site == member.site);
            let newest = logged.clone().take(FAILURES_SHOWN);
            let outlook = self.outlook(&member.site);
            AvailabilityView {
                site: member.site,
                name: member.name.to_string(),
                availability_ppm: outlook.availability_ppm(),
                failures_per_1000_days: outlook.failures,
                method: self.forecasts.sites.get(&member.site).map(|forecast| forecast.method.name().to_owned()),
                logged: u32::try_from(logged.count()).unwrap_or(u32::MAX),
                failures: newest
                    .map(|one| FailureView { kind: one.kind.name().to_owned(), start_ms: one.start, end_ms: one.end })
                    .collect(),
            }
        };
        self.state.members().map(view).collect()
    }

    pub fn containers(&self, states: &StateTable) -> Vec<ContainerView> {
        self.state.containers().map(|(id, known)| self.container(id, known, states)).collect()
    }

    pub fn container(&self, id: &ContainerId, known: &Container, states: &StateTable) -> ContainerView {
        let (local, register, home) = (known.owner == self.me, &known.register, self.home(id));
        let (state, exit_code) = states.state(id, known, self.is_heard(&known.owner));
        let (health, restarts) = states.supervision(id, known);
        let usage = self.observed.usage.get(id).filter(|_| local);
        let (leader, fleet) = (self.state.leader(id), self.state.fleet_of(id));
        // A new owner's report lists the container only after its next measurement.
        let is_recovering = state == ContainerState::Running && self.state.recovery(&leader).is_some();
        let state = if is_recovering { ContainerState::Frozen } else { state };
        ContainerView {
            container: *id,
            name: register.name.to_string(),
            image: register.image.reference.to_string(),
            image_id: register.image.id,
            revision: self.state.revision(id),
            updating: self.state.trial(id).is_some(),
            fallback_limits: crate::admission::fallback_of(&self.state, id)
                .map(|its| godwit_api::view::LimitsView { cpu_m: its.profile.cpu, memory_bytes: its.profile.memory }),
            pending_since_ms: self.standing.pending.get(id).copied(),
            waits_for: self.standing.waits.get(id).filter(|_| local && state != ContainerState::Running).cloned(),
            activity: self.standing.claimed.get(id).map(|activity| activity.words().state.to_owned()),
            schedule: self.state.container_attributes(id).get(),
            asleep: state == ContainerState::Running && states.is_asleep(known),
            paused: states.is_paused(known, state),
            awake_because: self.observed.awake_because.get(id).cloned(),
            sleep_after_ms: self.state.container_attributes(id).get(),
            fleet: fleet.map(|fleet| fleet.name.to_string()),
            every_site: fleet.is_some_and(|fleet| fleet.terms.rule == godwit_protocol::fleet::Rule::EverySite),
            returns_to: self.state.first_site(id).map(|site| self.history.site(&site)),
            in_doubt_at: self
                .state
                .in_doubt()
                .find(|(its, _)| *its == leader)
                .map(|(_, site)| self.history.site(&site)),
            owner: known.owner,
            owner_name: self.history.site(&known.owner),
            local,
            epoch: known.epoch,
            state,
            address: register.address,
            address_v6: Some(self.range.to_ipv6(register.address.0)),
            lan_address: self.state.lan_address(id).map(|its| its.address),
            ports: self.ports(id, known, states),
            kind: register.profile.kind,
            mode: register.profile.mode,
            moves_as_files: !self.state.container_attributes(id).has::<PodHome>(),
            cpu_m: register.profile.cpu,
            memory_bytes: register.profile.memory,
            reservation: self.state.container_attributes(id).get::<Reservation>().unwrap_or_default().into(),
            gpu: register.profile.gpu,
            devices: DeviceNeedsView::of(&DeviceNeeds::of(self.state.container_attributes(id), register.profile.gpu)),
            max_delay_ms: register.profile.max_delay_ms,
            max_downtime_ms: register.profile.max_downtime_ms,
            max_dependency_ms: register.profile.max_dependency_ms,
            usage: usage.map(|used| UsageView { cpu_m: used.cpu, memory_bytes: used.memory }),
            clients: register.clients.to_vec(),
            offer: known.open,
            exit_code,
            ending: self.ending(id, known, states),
            stop_reason: exit_code.and(states.stop_reason(&known.owner, id)).map(str::to_owned),
            health: health.filter(|_| self.is_heard(&known.owner)),
            restarts,
            confinement: self.confinement(id, &known.owner),
            group: self.group(id),
            protection: self.protection(&leader, self.state.container(&leader).unwrap_or(known), states),
            backup: states.backups().get(id).cloned(),
            takeover: self.takeover(&leader),
            memory_loss: self
                .memory_loss(&leader)
                .into_iter()
                .chain(self.history.memory_loss(&leader))
                .max_by_key(|loss| loss.at_ms),
            project: self
                .state
                .container_attributes(id)
                .get::<Naming>()
                .and_then(|naming| naming.project)
                .map(|name| name.to_string()),
            profile: self.state.container_attributes(id).get::<Urgency>().map(|urgency| urgency.profile.to_string()),
            home: home.as_ref().map(|home| home.site),
            foreign: home.as_ref().is_some_and(|home| self.is_foreign(home)),
            tenant: home.and_then(|home| home.tenant).map(|tenant| tenant.to_string()),
        }
    }

    fn group(&self, id: &ContainerId) -> Option<GroupView> {
        let group = self.state.group(id)?;
        let must_stay = self.state.must_stay(id).then(|| self.history.group_constraints(&self.state, id));
        Some(GroupView { name: group.name.to_string(), leader: group.leader, network: group.network, must_stay })
    }

    pub fn members(&self) -> MembersView {
        let state = &self.state;
        let needed = state.quorum().needed();
        MembersView {
            epoch: state.membership_epoch(),
            approvals_needed: u32::try_from(needed).unwrap_or(u32::MAX),
            two_thirds_suffice: state.may_lower_quorum(),
            members: state.members().cloned().collect(),
            suspended: state.members().map(|member| member.site).filter(|site| state.is_suspended(site)).collect(),
        }
    }

    pub fn clients(&self) -> Vec<ClientView> {
        let mut bound: BTreeMap<ClientId, Vec<String>> = BTreeMap::new();
        for (_, known) in self.state.containers() {
            for client in known.register.clients.iter() {
                bound.entry(*client).or_default().push(known.register.name.to_string());
            }
        }
        let views = self.state.clients().map(|(client, known)| ClientView {
            labels: known
                .attributes
                .get::<ClientLabels>()
                .unwrap_or_default()
                .0
                .iter()
                .map(ToString::to_string)
                .collect(),
            client: *client,
            name: known.name.to_string(),
            address: known.address,
            home: known.home,
            home_name: self.history.site(&known.home),
            containers: bound.remove(client).unwrap_or_default(),
        });
        views.collect()
    }

    pub fn timeline(&self, offer: &OfferId) -> Result<TimelineView, ApiProblem> {
        self.history.timeline(offer).ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, format!("offer {offer} is not in this site's recent history"))
                .remedy("`godwit offers` lists recent offers; older ones are in `godwit log`")
        })
    }
}

impl Resources {
    pub fn load(&self) -> OverviewLoad {
        OverviewLoad {
            cpu_m: share(&self.cpu, |cpu: MilliCpu| cpu.0.into()),
            memory_bytes: share(&self.memory, |memory: Bytes| memory.0),
            gpu: share(&self.gpu, u64::from),
        }
    }
}

fn share<T: Copy>(share: &Share<T>, number: impl Fn(T) -> u64) -> ShareView {
    ShareView { total: number(share.total), used: number(share.used), reserved: number(share.reserved) }
}

fn announced(attributes: &Attributes) -> Option<AnnouncedView> {
    let software: Software = attributes.get()?;
    let (host, status) = (attributes.get::<RestoreHost>(), attributes.get::<SiteStatus>());
    let (streams, node) = (attributes.get::<Streams>().unwrap_or_default(), attributes.get::<ClusterNode>());
    let criu = |version: u32| format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100);
    Some(AnnouncedView {
        version: software.version.to_string(),
        newest_rules: software.newest_rules,
        streams: streams.0.iter().map(|stream| (stream.name.to_string(), vec![stream.oldest, stream.newest])).collect(),
        cgroup: host.map(|host| host.cgroup),
        page_size_bytes: host.map(|host| host.page_size),
        criu: host.map(|host| host.criu).filter(|version| *version > 0).map(criu),
        draining: status.is_some_and(|status| status.draining),
        engine_absent: status.is_some_and(|status| status.engine_absent),
        cluster: node.as_ref().map(|node| node.cluster.to_string()),
        node: node.map(|node| node.node.to_string()),
    })
}
