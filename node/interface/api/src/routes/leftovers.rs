//! Finds the data that belongs to a tenant's name, and that a new tenant of that name would get.

use godwit_protocol::bounded::Text;

use super::Api;
use crate::caller::Caller;
use crate::error::ApiProblem;
use crate::users::Leftovers;

impl Api {
    /// Containers, volumes and profiles count at all sites. Images count at this one, because a user reaches no others.
    pub(super) async fn leftovers(&self, tenant: &str) -> Result<Leftovers, ApiProblem> {
        let user = Caller { tenant: Some(tenant.to_owned()), ..Caller::local() };
        let (containers, volumes, images, profiles) = tokio::join!(
            self.containers(),
            self.site.volumes.list(Some(Text::clipped(tenant))),
            self.site.images.list(user.clone()),
            self.site.services.profiles(),
        );
        let mut found: Vec<_> =
            containers?.iter().filter(|one| user.sees(one)).map(|one| format!("the container {}", one.name)).collect();
        let (has_containers, mut unknown) = (!found.is_empty(), Vec::new());
        match volumes {
            Ok(list) => {
                found.extend(
                    list.volumes
                        .iter()
                        .chain(&list.unreachable)
                        .map(|one| format!("the volume {} at {}", one.name, one.site_name)),
                );
                unknown
                    .extend(list.silent.iter().filter(|_| !list.complete).map(|site| format!("the volumes at {site}")));
            }
            Err(_) => unknown.push("the volumes".to_owned()),
        }
        match images {
            Ok(list) => found.extend(list.images.iter().flat_map(|one| &one.names).map(|it| format!("the image {it}"))),
            Err(_) => unknown.push("this site's images".to_owned()),
        }
        match profiles {
            Ok(all) => {
                let own = all.iter().filter(|one| user.sees_tenant(one.tenant.as_deref(), one.foreign));
                found.extend(own.map(|one| format!("the profile {}", one.name)));
            }
            Err(_) => unknown.push("the profiles".to_owned()),
        }
        Ok(Leftovers { has_containers, found, unknown })
    }
}
