//! Answers requests for the state of this site and of the other members.

use std::collections::BTreeMap;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::capacity::{Capacity, Share};
use godwit_protocol::version::{RestoreHost, SiteStatus, Software, Streams};
use godwit_protocol::{Bytes, MilliCpu, SiteId};

use crate::api::view::{AnnouncedView, CapacityView, ShareView, SiteView, StatusView};
use crate::clock::now;
use crate::daemon::Host;

impl Host {
    pub(super) fn status(&self) -> StatusView {
        let reach = self.net.reach();
        let state = self.ledger.state();
        let me = state.member(&self.me);
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let warm = self.warm.usage();
        StatusView {
            site: self.me,
            name: me.map(|member| member.name.to_string()).unwrap_or_default(),
            role: me.map(|member| member.role),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: now().since(self.started),
            mesh: state.mesh(),
            mesh_name: state.founding().name.to_string(),
            rules: state.rules(),
            height: state.height().0,
            tip: state.tip(),
            state_root: state.root(),
            block_time: state.time(),
            members: count(state.members().count()),
            validators: count(state.validators().len()),
            peers: count(state.members().filter(|member| self.net.is_connected(&member.site)).count()),
            containers: count(state.containers().filter(|(_, known)| known.owner == self.me).count()),
            open_offers: count(state.offers().count()),
            warm_copies: count(warm.copies),
            warm_bytes: warm.bytes.0,
            warm_budget_bytes: warm.budget.0,
            draining: self.site.is_draining(),
            abstains: self.ledger.abstains(),
            base: self.ledger.base().0,
            address: self.context.config.net.address,
            listening: self.net.listening().borrow().iter().map(ToString::to_string).collect(),
            reachable: reach.directly,
            relays: reach.hidden_behind().iter().map(|relay| self.history.site(relay)).collect(),
        }
    }

    pub(super) fn sites(&self) -> Vec<SiteView> {
        let now = now();
        let heard: BTreeMap<SiteId, &Capacity> = self.site.heard(now).map(|(site, has)| (*site, has)).collect();
        let own = self.site.capacity(now);
        let state = self.ledger.state();
        let owned = |site: &SiteId| {
            u32::try_from(state.containers().filter(|(_, known)| known.owner == *site).count()).unwrap_or(u32::MAX)
        };
        state
            .members()
            .map(|member| {
                let local = member.site == self.me;
                let capacity = if local { own.as_ref() } else { heard.get(&member.site).copied() };
                SiteView {
                    site: member.site,
                    name: member.name.to_string(),
                    role: member.role,
                    local,
                    connected: local || self.net.is_connected(&member.site),
                    relay: self.net.relay_of(&member.site).map(|relay| self.history.site(&relay)),
                    containers: owned(&member.site),
                    route: self.routes.to(&member.site).filter(|_| !local),
                    height: if local { Some(state.height().0) } else { capacity.map(|has| has.height.0) },
                    announced: self.site.announced(now, &member.site).as_ref().and_then(announced),
                    capacity: capacity.map(|has| CapacityView {
                        age_ms: now.since(has.at),
                        stale: false,
                        address: has.address,
                        network: has.network.to_string(),
                        cpu_m: share(&has.cpu, |cpu: MilliCpu| cpu.0.into()),
                        memory_bytes: share(&has.memory, |memory: Bytes| memory.0),
                        gpu: share(&has.gpu, u64::from),
                        accepting: has.accepting,
                    }),
                }
            })
            .collect()
    }
}

fn share<T: Copy>(share: &Share<T>, number: impl Fn(T) -> u64) -> ShareView {
    ShareView { total: number(share.total), used: number(share.used), reserved: number(share.reserved) }
}

fn announced(attributes: &Attributes) -> Option<AnnouncedView> {
    let software: Software = attributes.get()?;
    let (host, status) = (attributes.get::<RestoreHost>(), attributes.get::<SiteStatus>());
    let streams = attributes.get::<Streams>().unwrap_or_default();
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
    })
}
