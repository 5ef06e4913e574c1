//! The notes of `health` on the agreements and settings that containers from before the upgrade need, and do not have.

use std::collections::BTreeMap;

use godwit_api::view::Problem;
use godwit_containers::ListedContainer;
use godwit_containers::config::EngineKind;
use godwit_kube::Template;
use godwit_protocol::cluster::{ClusterNode, PodHome};
use godwit_protocol::hosting::Budget;
use godwit_protocol::{Bytes, ContainerId, MilliCpu, OperatorId, SiteId};

use super::tell;
use crate::constraints::side;
use crate::context::SiteContext;
use crate::snapshot::Snapshot;

impl Snapshot {
    /// A note for each operator whose containers are here without a budget, and for each that has ours and may not return their memory.
    pub fn judge_agreements(&self, context: &SiteContext) -> Vec<Problem> {
        let (state, Some(own)) = (&self.state, context.own_operator()) else {
            return Vec::from_iter(self.kept_to_sites(context));
        };
        let hosting = context.hosting(state);
        let mut guests = BTreeMap::<OperatorId, (Vec<String>, Budget)>::new();
        let mut hosts = BTreeMap::<OperatorId, Vec<String>>::new();
        for (id, known) in state.containers().filter(|(id, _)| context.inherited.has(id)) {
            let Some(of) = state.home(id).and_then(|home| Some(home.mandate?.author)) else { continue };
            let standby = state.standby(id).map(|standby| standby.site);
            for site in [known.owner].into_iter().chain(standby) {
                if site == self.me && hosting.budget(Some(of)).is_err() {
                    let ((names, sum), limits) = (guests.entry(of).or_default(), &known.register.profile);
                    let cpu = if limits.cpu == MilliCpu(0) { hosting.ceiling.0 } else { limits.cpu };
                    let memory = if limits.memory == Bytes(0) { hosting.ceiling.1 } else { limits.memory };
                    names.push(self.history.container(id));
                    *sum = sum.plus(Budget { containers: 1, cpu, memory, gpus: limits.gpu });
                }
                let host = state.operator_of(&site).filter(|host| of == own && *host != own);
                if let Some(host) = host.filter(|host| !side(state, own, *host).may_run_ours) {
                    hosts.entry(host).or_default().push(self.history.container(id));
                }
            }
        }
        let allow = guests.into_iter().map(|(guest, (names, sum))| {
            let (cpus, mib) = (sum.cpu.0.div_ceil(1000), sum.memory.0.div_ceil(1 << 20));
            let gpus = if sum.gpus > 0 { format!(" --gpus {}", sum.gpus) } else { String::new() };
            tell(
                format!("without an agreement this site takes no containers of the operator of {}", names.join(", ")),
                format!(
                    "to go on hosting them: godwit hosting allow {guest} --containers {} --cpus {cpus} --memory {mib}m{gpus} \
                     --with-memory",
                    sum.containers
                ),
            )
        });
        let using = hosts.into_iter().map(|(host, names)| {
            tell(
                format!("without an agreement the memory of {} cannot return from another operator", names.join(", ")),
                format!("to go on using that host: godwit hosting use {host} --with-memory"),
            )
        });
        allow.chain(using).chain(self.open_fleets(context, own)).collect()
    }

    /// The note of a site without an operator, in a mesh with operators, whose containers the upgrade has kept to a list of sites.
    fn kept_to_sites(&self, context: &SiteContext) -> Option<Problem> {
        let state = &self.state;
        if !state.has_operators() || !context.config.was_open_to_all {
            return None;
        }
        let kept = state.containers().map(|(id, _)| *id).filter(|id| {
            context.inherited.has(id)
                && state.home(id).is_some_and(|home| home.site == self.me)
                && state.constraints(id).is_some_and(|its| !its.sites.is_empty())
        });
        let names = Vec::from_iter(kept.map(|id| self.history.container(&id)));
        (!names.is_empty()).then(|| {
            tell(
                format!("this site has no operator, so only the sites in their `--sites` may run {}", names.join(", ")),
                format!(
                    "run `godwit operator mandate {}` at the site with your operator key, and here the line that it prints; then \
                     `godwit update NAME --sites any` lets each go to all of that operator's sites",
                    self.history.site(&self.me)
                ),
            )
        })
    }

    /// A note for each fleet from before the upgrade whose specification another operator's site may read.
    fn open_fleets(&self, context: &SiteContext, own: OperatorId) -> Vec<Problem> {
        let state = &self.state;
        let has_stranger = state.members().any(|member| state.operator_of(&member.site).is_some_and(|its| its != own));
        let open = state.fleets().filter(|fleet| {
            let constraints = &fleet.terms.constraints;
            has_stranger
                && context.config.was_open_to_all
                && constraints.operators.is_empty()
                && constraints.sites.is_empty()
                && state.commands_fleet(&self.me, fleet)
                && fleet.members.keys().any(|member| context.inherited.has(member))
        });
        open.map(|fleet| {
            tell(
                format!("any operator's site may run the fleet {}, and read its secrets", fleet.name),
                format!("godwit update {} --operators own", fleet.name),
            )
        })
        .collect()
    }

    /// A note on the local containers that do not follow their vehicles to a site without commands.
    pub fn judge_followers(&self, context: &SiteContext) -> Option<Problem> {
        let (state, caveats) = (&self.state, self.state.all_caveats());
        let is_barred = |id: &ContainerId| {
            let constraints = Vec::from_iter(state.constraints(id));
            let is_at = |site: &SiteId| *site == self.me || state.home(id).is_some_and(|home| home.site == *site);
            let mut others = caveats.iter().filter(|(site, _)| !is_at(site) && state.allows(id, site));
            others.any(|(site, its)| its.lacks_commands && its.against(site, &constraints).is_some())
        };
        let followers = state.containers_of(&self.me).filter(|(_, known)| !known.register.clients.is_empty());
        let barred = followers.filter(|(id, _)| context.inherited.has(id) && is_barred(id));
        let names: Vec<_> = barred.map(|(id, _)| self.history.container(id)).collect();
        (!names.is_empty()).then(|| {
            tell(
                format!("no vehicle takes {} to a site that joined with `--no-commands`", names.join(", ")),
                "to allow that, list such sites with all others: godwit update NAME --sites A,B".to_owned(),
            )
        })
    }

    /// A note for each Pod of another cluster that runs here by the former default of `guest_pod_fields`.
    pub fn judge_guest_pods(&self, context: &SiteContext, listed: &[ListedContainer]) -> Vec<Problem> {
        let EngineKind::Kubernetes(settings) = &context.config.engine else { return Vec::new() };
        let node = self.observed.sites.get(&self.me).and_then(|own| own.attributes.as_ref()?.get::<ClusterNode>());
        let note = |listed: &ListedContainer| {
            let (id, options) = (&listed.spec.deploy.container, &listed.spec.deploy.options);
            let home: PodHome = self.state.container_attributes(id).get()?;
            let brings_data = options.pod_member.as_ref().is_some_and(|member| member.data.is_some());
            if !context.inherited.has(id) || brings_data || home.cluster == node.as_ref()?.cluster {
                return None;
            }
            let used = Template::parse(&options.pod.as_ref()?.template).ok()?.sensitive();
            let is_lacking = |field: &&'static str| used.contains(field) && !settings.guest_fields.contains(*field);
            let field = ["annotations", "configMap"].into_iter().find(is_lacking)?;
            Some(tell(
                format!("{} is a Pod of another cluster, and cannot start here again", self.history.container(id)),
                format!("to go on hosting it, add `{field}` to the setting `guest_pod_fields`"),
            ))
        };
        listed.iter().filter_map(note).collect()
    }
}
