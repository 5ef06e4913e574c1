//! Describes the constraints of a group by the names of its members and sites.

use godwit_api::view::ConstraintsView;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;

use super::History;

impl History {
    /// Each constrained member of a container's group, with its constraints.
    pub fn group_constraints(&self, state: &State, id: &ContainerId) -> String {
        let describe = |member: &ContainerId| {
            let flags = state.constraints(member).map(|its| ConstraintsView::describe(&its, |site| self.site(site)));
            let lan = state.lan_address(member).map(|its| format!("--lan-address {}", its.address));
            let flags = flags.into_iter().chain(lan).reduce(|flags, lan| format!("{flags} {lan}"))?;
            Some(format!("{} has {flags}", self.container(member)))
        };
        state.group_members(id).iter().filter_map(describe).collect::<Vec<_>>().join("; ")
    }
}
