//! Checks a deployment or a revision before it reaches the site: its fields, its tenant and that tenant's quota.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use godwit_options::is_name;
use godwit_options::volume::is_volume;
use godwit_protocol::bounded::Text;
use godwit_protocol::{ContainerId, FleetId};

use super::SiteHandle;
use super::caller::Caller;
use super::error::{ApiProblem, Kind};
use super::pending::STOP_WAIT;
use super::revision::{ImageWish, RevisionDraft};
use super::routes::Api;
use super::users::{Claim, Users};
use super::view::{ContainerView, Deploy, FleetView, QuotaUse};

/// A tenant's published port would take over these ports of every site that its container moves to.
const FIRST_TENANT_PORT: u16 = 1024;
const GODWIT_PORTS: [u16; 3] = [4101, 4102, 4180];

/// A request's caller, with the tenants' quotas. An update carries it to the daemon, which alone knows the new deployment.
#[derive(Clone)]
pub struct Tenancy {
    pub caller: Caller,
    site: SiteHandle,
    users: Result<Users, ApiProblem>,
}

impl FromRequestParts<Api> for Tenancy {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Self::Rejection> {
        let caller = Caller::from_request_parts(parts, api).await?;
        Ok(Self { caller, site: api.site.clone(), users: Users::from_request_parts(parts, api).await })
    }
}

impl Tenancy {
    /// Confines a deployment to the caller's tenant. The claim must be held until the deployment has ended.
    pub(super) async fn admit(&self, deploy: &mut Deploy) -> Result<Option<Claim>, ApiProblem> {
        self.confine(deploy).await?;
        self.claim(deploy, |_| true).await
    }

    /// As [`Self::admit`], for a revision. Only one that grows is held to the quota.
    pub async fn admit_revision(&self, draft: &mut RevisionDraft) -> Result<Option<Claim>, ApiProblem> {
        self.confine_revision(draft).await?;
        let RevisionDraft { container, deploy, present, .. } = draft;
        let grows = deploy.cpu_m > present.cpu_m || deploy.memory_bytes > present.memory_bytes;
        if grows { self.claim(deploy, |other| other.container != *container).await } else { Ok(None) }
    }

    /// Claims the share of all slots of a fleet, in place of what it has now.
    pub async fn admit_fleet(&self, fleet: &FleetView) -> Result<Option<Claim>, ApiProblem> {
        let Some(tenant) = &fleet.tenant else { return Ok(None) };
        let counts = |other: &ContainerView| other.fleet.as_ref() != Some(&fleet.name);
        self.claim_use(tenant, fleet.quota_use(), counts, Some(fleet.fleet)).await.map(Some)
    }

    /// As [`Self::confine`], for a revision.
    pub async fn confine_revision(&self, draft: &mut RevisionDraft) -> Result<(), ApiProblem> {
        let RevisionDraft { deploy, image, .. } = draft;
        self.confine_fields(deploy).await?;
        if !matches!(image, ImageWish::Present | ImageWish::OfRevision(_)) {
            match self.confine_image(deploy).await {
                // The container keeps the image that it has, and gets no newer one of that name.
                Err(ApiProblem { kind: Kind::Forbidden, .. }) if *image == ImageWish::Refreshed => {
                    *image = ImageWish::Present;
                }
                confined => confined?,
            }
        }
        if *image == ImageWish::Pulled && self.caller.tenant.is_some() {
            return Err(ApiProblem::new(
                Kind::Forbidden,
                "a tenant's user cannot change the image behind a shared name",
            )
            .remedy("name the new image by another tag, or by its digest"));
        }
        Ok(())
    }

    /// As [`Self::admit`], for a container from a backup. It brings its image, and has only the clients of one that it replaces.
    pub async fn admit_restored(
        &self,
        deploy: &mut Deploy,
        replaced: &[ContainerId],
    ) -> Result<Option<Claim>, ApiProblem> {
        deploy.clients = Default::default();
        self.confine_fields(deploy).await?;
        self.claim(deploy, |other| !replaced.contains(&other.container)).await
    }

    /// Checks a deployment's fields, and gives it the caller's tenant and that tenant's image.
    pub(super) async fn confine(&self, deploy: &mut Deploy) -> Result<(), ApiProblem> {
        self.confine_fields(deploy).await?;
        self.confine_image(deploy).await
    }

    async fn confine_fields(&self, deploy: &mut Deploy) -> Result<(), ApiProblem> {
        check(deploy)?;
        let Some(tenant) = self.caller.tenant_for(deploy.tenant.as_ref().map(Text::as_str))? else { return Ok(()) };
        if self.caller.tenant.is_some() {
            check_for_tenant(deploy)?;
        }
        deploy.tenant = Some(Text::clipped(&tenant));
        // A tenant's container gets the limits that it lacks, which its quota then counts. Sites still count its measured use.
        if deploy.cpu_m.0 == 0 || deploy.memory_bytes.0 == 0 {
            self.site.reads.status().await?.default_limits.limit_as_guest(deploy);
        }
        Ok(())
    }

    /// Confines the image of a deployment by a tenant's user to the tenant's uploads, and to public and shared images.
    async fn confine_image(&self, deploy: &mut Deploy) -> Result<(), ApiProblem> {
        if self.caller.tenant.is_some() {
            let image = self.site.images.resolve(self.caller.clone(), deploy.image.to_string());
            deploy.image = Text::clipped(&image.within(STOP_WAIT).await?);
        }
        Ok(())
    }

    /// Claims a deployment's share of its tenant's quota, beside the present containers that `counts` accepts.
    async fn claim(
        &self,
        deploy: &Deploy,
        counts: impl Fn(&ContainerView) -> bool,
    ) -> Result<Option<Claim>, ApiProblem> {
        let Some(tenant) = &deploy.tenant else { return Ok(None) };
        let (cpu_m, memory_bytes) = (deploy.cpu_m.0.into(), deploy.memory_bytes.0);
        let wanted = QuotaUse { cpu_m, memory_bytes, gpu: deploy.gpu.into(), containers: 1 };
        self.claim_use(tenant.as_str(), wanted, counts, None).await.map(Some)
    }

    async fn claim_use(
        &self,
        tenant: &str,
        wanted: QuotaUse,
        counts: impl Fn(&ContainerView) -> bool,
        own: Option<FleetId>,
    ) -> Result<Claim, ApiProblem> {
        let claim = self.users.clone()?.claim(tenant, wanted)?;
        let mut others = self.site.reads.containers().await?;
        others.retain(|other| self.caller.sees(other) && counts(other));
        let mut fleets = self.site.reads.fleets().await?;
        fleets.retain(|fleet| Some(fleet.fleet) != own);
        claim.check(&others, &fleets).map(|()| claim)
    }
}

/// Refuses what would let a tenant's user reach beyond the tenant.
fn check_for_tenant(deploy: &Deploy) -> Result<(), ApiProblem> {
    if !deploy.clients.is_empty() {
        return Err(ApiProblem::new(
            Kind::Forbidden,
            "clients belong to the whole mesh, so a tenant's user cannot bind one",
        )
        .remedy("deploy without clients, and ask an admin to run `godwit update --client`"));
    }
    let ranges = deploy.options.network.any_ports.iter().filter_map(|port| port.among);
    let mut ranges = ranges.chain(deploy.ports.iter().map(|port| [port.host; 2]));
    let barred = |[first, last]: [u16; 2]| {
        let godwits = GODWIT_PORTS.into_iter().find(|port| (first..=last).contains(port));
        (first < FIRST_TENANT_PORT).then_some(first).or(godwits)
    };
    match ranges.find_map(barred) {
        Some(port) => Err(ApiProblem::new(Kind::Forbidden, format!("a tenant's user cannot publish port {port}"))
            .remedy(format!("publish a port from {FIRST_TENANT_PORT} on that Godwit does not use"))),
        None => Ok(()),
    }
}

/// Validates the parts of a deployment that its types cannot.
fn check(deploy: &Deploy) -> Result<(), ApiProblem> {
    let refuse = |error: String| Err(ApiProblem::new(Kind::Invalid, error));
    if deploy.image.as_str().trim().is_empty() {
        return refuse("`image` is empty".to_owned());
    }
    if deploy.cpu_m.0 > 0 && deploy.reservation.cpu_m > Some(deploy.cpu_m) {
        return refuse(format!("the CPU reservation is above the limit of {}: raise that", deploy.cpu_m));
    }
    if deploy.memory_bytes.0 > 0 && deploy.reservation.memory_bytes > Some(deploy.memory_bytes) {
        return refuse(format!("the memory reservation is above the limit of {}: raise that", deploy.memory_bytes));
    }
    if let Some(port) = deploy.ports.iter().find(|port| port.host == 0 || port.container == 0) {
        return refuse(format!("port {}:{}: ports are 1 to 65535", port.host, port.container));
    }
    // To `docker run` that is a directory of the host; the engine would make a volume of that name.
    if let Some(volume) = deploy.volumes.iter().find(|volume| volume.as_str().contains(':')) {
        return refuse(format!(
            "volume `{volume}`: host directories cannot be migrated; name the path inside the container: -v /data"
        ));
    }
    if let Some(volume) = deploy.volumes.iter().find(|volume| !is_volume(volume.as_str())) {
        return refuse(format!(
            "volume `{volume}`: expected an absolute path in the container, such as /var/lib/redis"
        ));
    }
    deploy.options.check_ports(&deploy.ports.iter().map(|port| port.key()).collect::<Vec<_>>()).or_else(refuse)?;
    deploy.options.check(deploy.volumes.iter().map(Text::as_str)).or_else(refuse)?;
    if let Some(name) = deploy.aliases.iter().chain(&deploy.project).find(|name| !is_name(name.as_str())) {
        return refuse(format!(
            "`{name}`: 1 to 63 letters, digits, `_`, `.` and `-`, of which the first is a letter or digit"
        ));
    }
    match deploy.env.iter().find(|variable| variable.as_str().split_once('=').is_none_or(|(key, _)| key.is_empty())) {
        Some(variable) => refuse(format!("`{variable}` is not an environment variable of the form KEY=VALUE")),
        None => Ok(()),
    }
}
