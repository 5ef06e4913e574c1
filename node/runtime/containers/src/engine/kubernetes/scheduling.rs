//! Gives a worker Pod the tolerations and the priority class of its stand-in, and compares an arrival with the node's taints.
//!
//! Invariant: at home both are read from the stand-in, so no other site can raise them.

use godwit_kube::{MobilePod, PodPlan};

use super::Kubernetes;
use super::plan::refused;
use crate::{ErrorKind, Spec};

impl Kubernetes {
    /// The plan with the tolerations and priority class that its Pod gets in this cluster. A new guest has no `owner` yet.
    pub(super) async fn scheduled(
        &self,
        mut plan: PodPlan,
        spec: &Spec,
        owner: Option<&MobilePod>,
    ) -> Result<PodPlan, ErrorKind> {
        if let Some(member) = spec.deploy.options.pod_member.as_ref().filter(|member| member.has_stand_in) {
            let allows = |field: &str| self.settings.guest_fields.contains(field);
            let scheduling = match owner.filter(|owner| owner.guest().is_none()) {
                Some(home) => self.cluster.scheduling_of(home).await?,
                None => member.scheduling.clone().unwrap_or_default().limited_to(allows),
            };
            self.cluster.apply_scheduling(&mut plan, scheduling).await;
        }
        Ok(plan)
    }

    pub(super) async fn check_taints(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let taints = self.cluster.taints_of(self.cluster.node()).await?;
        if taints.is_empty() {
            return Ok(());
        }
        let plan = self.plan(spec)?;
        let home = self.home_object(spec, &plan).await?;
        let plan = self.scheduled(plan, spec, home.as_ref()).await?;
        let remedy = if home.is_none() { "; a guest's needs `guest_pod_fields` and `godwit upgrade`" } else { "" };
        taints.refusal(&plan.template.scheduling()).map_or(Ok(()), |why| Err(refused(why + remedy)))
    }
}
