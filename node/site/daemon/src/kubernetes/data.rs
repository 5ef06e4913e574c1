//! Gives the members of a stand-in the values of its ConfigMaps, Secrets and downward API.

use godwit_api::ApiProblem;
use godwit_api::view::Deploy;
use godwit_kube::{MobilePod, Resources, Template};

use super::{Controller, invalid};

fn template(deploy: &Deploy) -> Result<Template, ApiProblem> {
    Template::parse(deploy.options.pod.as_ref().map_or("", |pod| pod.template.as_str())).map_err(invalid)
}

impl Controller {
    /// Resolves each member's data. A `MobilePod` without a stand-in uses the objects of the cluster in which it runs.
    /// A Pod that `has_members` already keeps the record of their values.
    pub(super) async fn supply(
        &self,
        object: &MobilePod,
        deploys: &mut [Deploy],
        has_members: bool,
    ) -> Result<(), ApiProblem> {
        let Some(name) = object.stand_in_name() else { return Ok(()) };
        let failed = |error: godwit_kube::Error| ApiProblem::failed(&error);
        let stand_in = self.cluster.stand_in(object.namespace(), name).await.map_err(failed)?;
        let stand_in = stand_in.filter(|pod| Some(pod.uid()) == object.stand_in());
        let stand_in = stand_in.ok_or_else(|| invalid(format!("the Pod {name} is gone")))?;
        let templates = deploys.iter().map(template).collect::<Result<Vec<_>, _>>()?;
        let sources = self.cluster.data_sources(&stand_in, &templates).await.map_err(failed)?;
        for (deploy, template) in deploys.iter_mut().zip(&templates) {
            let limits = Resources { cpu_m: deploy.cpu_m.0.into(), memory_bytes: deploy.memory_bytes.0, gpus: 0 };
            if let Some(member) = &mut deploy.options.pod_member {
                let named = |why| invalid(format!("container {}: {why}", template.container_name()));
                member.data = Some(sources.resolve(template, &limits).map_err(named)?);
            }
        }
        if !has_members {
            self.cluster.record_values(object, &sources, &templates).await.map_err(failed)?;
        }
        Ok(())
    }
}
