//! The operator's limits on the containers that a site takes: whose checkpoints it restores, and what guests may have.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::{Open, Site};
use crate::application::AddedCapabilities;
use crate::bounded::Text;
use crate::cluster::{ClusterNode, PodHome};
use crate::id::{ContainerId, OperatorId, SiteId};
use crate::operator::{Home, Realm};
use crate::record::bid::Reason;

/// The operator's admission limits. The default restores every member's checkpoints, and grants guests no added capability.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The sites whose checkpoints this site restores; all if absent.
    pub sources: Option<BTreeSet<SiteId>>,
    /// The added capabilities that a guest may have.
    pub guest_capabilities: AddedCapabilities,
    /// This site's operator.
    pub operator: Option<OperatorId>,
    /// This site's Kubernetes node, if any. A site on such a node takes only Pods, and other sites take none.
    pub node: Option<ClusterNode>,
    /// The namespaces in which the Pods of other clusters may run.
    pub guest_namespaces: BTreeSet<String>,
}

impl Admission {
    /// Checks that this site may run a Pod's container or, if `pod` is none, a plain container.
    ///
    /// # Errors
    /// The reason why the site refuses the container.
    pub fn check_pod(&self, pod: Option<&PodHome>) -> Result<(), String> {
        match (&self.node, pod) {
            (None, Some(_)) => Err("it is no node of a Kubernetes cluster, and the container is a MobilePod".into()),
            (Some(_), None) => Err("it is a node of a Kubernetes cluster, and runs only MobilePods".into()),
            (Some(node), Some(pod))
                if pod.cluster != node.cluster && !self.guest_namespaces.contains(pod.namespace.as_str()) =>
            {
                Err(format!("its setting `guest_namespaces` lacks `{}`", pod.namespace))
            }
            _ => Ok(()),
        }
    }

    /// The added capabilities that the site `me` does not grant. A guest is a tenant's container, or another operator's.
    #[must_use]
    pub fn refused(&self, me: SiteId, home: Option<&Home>, added: AddedCapabilities) -> AddedCapabilities {
        AddedCapabilities(if self.is_guest(me, home) { added.0 & !self.guest_capabilities.0 } else { 0 })
    }

    pub(super) fn is_guest(&self, me: SiteId, home: Option<&Home>) -> bool {
        let is_ours = |home: &Home| home.site == me || Some(home.realm()) == self.operator.map(Realm::Operator);
        home.is_none_or(|home| home.tenant.is_some() || !is_ours(home))
    }
}

impl Site {
    /// Sets the operator's limits on the containers that this site takes.
    #[must_use]
    pub fn with_admission(mut self, admission: Admission) -> Self {
        self.versions.admission = admission;
        self
    }

    /// The operator's limits on the containers that this site takes.
    #[must_use]
    pub const fn admission(&self) -> &Admission {
        &self.versions.admission
    }

    /// Notes whether another container has a port here that an offered container or group wants. Precedes the offer's input.
    pub fn set_port_conflict(&mut self, container: ContainerId, conflict: Option<Text<200>>) {
        let (conflicts, known) = (&mut self.placement.port_conflicts, &self.containers);
        conflicts.retain(|id, _| *id != container && known.contains_key(id));
        conflicts.extend(conflict.map(|reason| (container, reason)));
    }

    pub(super) fn check_ports(&self, open: &Open) -> Result<(), Reason> {
        self.placement.port_conflicts.get(&open.body.container).map_or(Ok(()), |why| Err(Reason::Failed(why.clone())))
    }

    pub(super) fn check_admission(&self, open: &Open) -> Result<(), Reason> {
        self.check_hosting(open)?;
        self.group_members(&open.body.container).try_for_each(|member| self.admit_member(open, &member))
    }

    fn admit_member(&self, open: &Open, member: &ContainerId) -> Result<(), Reason> {
        let (admission, attributes) = (self.admission(), self.container_attributes(member));
        let is_trusted = admission.sources.as_ref().is_none_or(|sources| sources.contains(&open.source));
        if !is_trusted && self.is_stateful(&open.body.container) {
            return Err(Reason::Failed(Text::clipped("its setting `restore_from` does not list the source")));
        }
        admission.check_pod(attributes.get().as_ref()).map_err(|why| Reason::Failed(Text::clipped(&why)))?;
        if let Some(why) = self.placement.barred.get(member) {
            return Err(Reason::Failed(why.clone()));
        }
        let Some(added) = attributes.get() else { return Ok(()) };
        if admission.refused(self.config.me, attributes.get().as_ref(), added).0 != 0 {
            return Err(Reason::Failed(Text::clipped(
                "its setting `guest_capabilities` lacks a capability that the container adds",
            )));
        }
        Ok(())
    }
}
