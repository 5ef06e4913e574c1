//! Applies a site's [`Hosting`] to what it takes, and counts other operators' containers against their budgets.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

use super::Site;
use crate::attributes::Attributes;
use crate::bounded::Text;
use crate::container::Profile;
use crate::handoff::Open;
use crate::hosting::{Budget, DefinedBy, Hosting, Unwelcome};
use crate::id::{ContainerId, OperatorId, SiteId};
use crate::operator::Home;
use crate::record::bid::Reason;

/// A container's operator, and what the container counts for.
type Charged = (Option<OperatorId>, Budget);

#[derive(Clone, Debug, Default)]
pub(super) struct Guests {
    hosting: Hosting,
    /// The containers that this site is starting or updating, with limits that the ledger may not have.
    starting: Vec<(Weak<()>, ContainerId, Charged)>,
}

impl Site {
    /// Replaces the policy towards other operators. Containers that are here already stay.
    pub fn set_hosting(&mut self, hosting: Hosting) {
        self.guests.hosting = hosting;
    }

    /// What an operator's containers count for at this site.
    #[must_use]
    pub fn used_by(&self, operator: OperatorId) -> Budget {
        self.used_except(Some(operator), |_| false)
    }

    /// Checks that a container may run here with these attributes and limits, in place of those for which `is_replaced` holds.
    ///
    /// # Errors
    /// If its operator lacks an agreement, or the room in its budget.
    pub fn check_guest(
        &self,
        (attributes, limits): (&Attributes, &Profile),
        is_replaced: impl Fn(&ContainerId) -> bool,
    ) -> Result<(), Unwelcome> {
        self.check_budget(self.operator_for(attributes, &self.config.me), self.charge(limits), is_replaced)
    }

    /// As [`Self::check_guest`] for a new container or revision, which then counts for as long as the result is kept. A revision may
    /// be rolled back, so the present limits count for as long.
    ///
    /// # Errors
    /// As [`Self::check_guest`].
    pub fn begin_start(
        &mut self,
        id: ContainerId,
        attributes: &Attributes,
        limits: &Profile,
    ) -> Result<Arc<()>, Unwelcome> {
        self.check_guest((attributes, limits), |other| *other == id)?;
        let charge = self.charge(limits).max(self.charged(&id).unwrap_or_default().1);
        let (start, operator) = (Arc::new(()), self.operator_for(attributes, &self.config.me));
        self.guests.starting.retain(|(earlier, ..)| earlier.strong_count() > 0);
        self.guests.starting.push((Arc::downgrade(&start), id, (operator, charge)));
        Ok(start)
    }

    /// The containers and groups that may not come up from this site's copies. `recovering` are those that the site is taking over.
    ///
    /// An update or a changed agreement can leave more copies here than a budget has room for. Takeovers get that room first, and then
    /// the smallest copies.
    #[must_use]
    pub fn unwelcome_standbys(&self, recovering: &BTreeSet<ContainerId>) -> BTreeMap<ContainerId, Unwelcome> {
        let waiting = &self.standby_for | recovering;
        let demands = |id: &ContainerId| self.demands(*id).into_iter().zip(core::iter::repeat(*id));
        let mut queue: Vec<_> = waiting.iter().flat_map(demands).collect();
        queue.sort_by_key(|((_, its), id)| (!recovering.contains(id), its.gpus, its.memory, its.cpu));
        let mut used = BTreeMap::new();
        let mut admit = |(operator, demand): Charged| {
            let Some(most) = self.guests.hosting.budget(operator)? else { return Ok(()) };
            let settled = || self.used_except(operator, |id| waiting.contains(&self.leader(id)));
            let used: &mut Budget = used.entry(operator).or_insert_with(settled);
            used.plus(demand).check(&most).map(|sum| *used = sum)
        };
        queue.into_iter().filter_map(|(charged, id)| Some((id, admit(charged).err()?))).collect()
    }
}

impl Site {
    /// Checks an offer, or the draft of one for a standby.
    pub(super) fn check_hosting(&self, open: &Open) -> Result<(), Reason> {
        let (leader, files) = (open.body.container, self.offered_files(open));
        let is_asleep = files.is_some_and(|files| files.is_asleep);
        let has_memory = is_asleep || files.is_none() && self.is_stateful(&leader) && !open.body.needs.is_for_files();
        let is_its = |id: &ContainerId| self.leader(id) == leader;
        let verdict =
            self.demands(leader).into_iter().try_for_each(|(operator, sum)| self.check_budget(operator, sum, is_its));
        let check_memory = || self.guests.hosting.check_memory(self.operator_of(&open.source), is_asleep);
        let verdict = verdict.and_then(|()| if has_memory { check_memory() } else { Ok(()) });
        verdict.map_err(|why| Reason::Failed(Text::clipped(&why.to_string())))
    }

    /// What a container or group counts for, by operator.
    fn demands(&self, leader: ContainerId) -> BTreeMap<Option<OperatorId>, Budget> {
        let mut demands = BTreeMap::<_, Budget>::new();
        for (operator, charge) in self.group_members(&leader).filter_map(|member| self.charged(&member)) {
            demands.insert(operator, charge.plus(demands.get(&operator).copied().unwrap_or_default()));
        }
        demands
    }

    fn check_budget(
        &self,
        operator: Option<OperatorId>,
        demand: Budget,
        is_replaced: impl Fn(&ContainerId) -> bool,
    ) -> Result<(), Unwelcome> {
        let Some(most) = self.guests.hosting.budget(operator)? else { return Ok(()) };
        self.used_except(operator, is_replaced).plus(demand).check(&most).map(drop)
    }

    /// Counts the containers that are here, that this site has bid on or stands by for, and that it is starting.
    fn used_except(&self, operator: Option<OperatorId>, is_replaced: impl Fn(&ContainerId) -> bool) -> Budget {
        let bids = self.targets.values().filter(|target| target.is_reserving()).map(|target| target.container());
        let coming = bids.chain(self.standby_for.iter().copied()).flat_map(|leader| self.group_members(&leader));
        let known = coming.chain(self.owned.iter().copied()).filter_map(|id| Some((id, self.charged(&id)?)));
        let starting = self.guests.starting.iter().filter(|(start, ..)| start.strong_count() > 0);
        let mut charges = BTreeMap::<_, Budget>::new();
        for (id, (its, charge)) in known.chain(starting.map(|(_, id, charged)| (*id, *charged))) {
            if its == operator && !is_replaced(&id) {
                charges.insert(id, charge.max(charges.get(&id).copied().unwrap_or_default()));
            }
        }
        charges.into_values().fold(Budget::default(), Budget::plus)
    }

    fn charged(&self, container: &ContainerId) -> Option<Charged> {
        let known = self.containers.get(container)?;
        Some((
            self.operator_for(self.container_attributes(container), &known.owner),
            self.charge(&known.register.profile),
        ))
    }

    /// A container counts with its limits, whatever it uses.
    fn charge(&self, limits: &Profile) -> Budget {
        let (cpu, memory) = self.guests.hosting.ceiling;
        Budget {
            containers: 1,
            cpu: if limits.cpu.0 == 0 { cpu } else { limits.cpu },
            memory: if limits.memory.0 == 0 { memory } else { limits.memory },
            gpus: limits.gpu,
        }
    }

    /// The operator for whom a container runs. Only this operator's sites are believed that they have started it for another's
    /// service. A container from before homes belongs to its owner.
    fn operator_for(&self, attributes: &Attributes, owner: &SiteId) -> Option<OperatorId> {
        let home = attributes.get::<Home>();
        let operator = match &home {
            Some(Home { mandate: Some(mandate), site, .. }) if *site != self.config.me => Some(mandate.author),
            _ => self.operator_of(home.as_ref().map_or(owner, |home| &home.site)),
        };
        let hosting = &self.guests.hosting;
        match attributes.get::<DefinedBy>() {
            Some(by) if hosting.is_other(self.operator_of(&by.site)) && !hosting.is_other(operator) => {
                hosting.operator_of(by.site, by.operator)
            }
            _ => operator,
        }
    }

    fn operator_of(&self, site: &SiteId) -> Option<OperatorId> {
        let (hosting, mandate) = (&self.guests.hosting, self.identities.get(site).and_then(|its| its.operator));
        if *site == self.config.me { hosting.operator } else { hosting.operator_of(*site, mandate) }
    }
}
