//! The ways by which a container comes to this site or is entered, and who counts as the asker on each.
//!
//! ```text
//! Way, with its evidence ─► Admission ─► Request ─► Policy::admit ─► Admitted ─► the runtime creates the container
//! ```
//!
//! Invariant: no other module of the daemon chooses an [`Asker`]. A way passes on what it knows: a user, a mandate, a container's id.

mod announced;
mod inherited;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub use announced::AnnouncedGrants;
use godwit_api::caller::{Caller, UserRole};
use godwit_api::view::Deploy;
use godwit_containers::admission::{
    Admitted, Asker, Demands, Gate, PortRefusal, Privileges, Refusal, Request, ServiceImage,
};
use godwit_ledger::state::{State, StoredRevision};
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::Text;
use godwit_protocol::device::DeviceNeeds;
use godwit_protocol::hosting::{DefinedBy, Hosting};
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::{ContainerId, OperatorId, Signed, SiteId};
pub use inherited::Inherited;
use serde::{Deserialize, Serialize};

/// Marks an admin in the `user` of a command, whose released format has no field for a role. No user's name begins so.
pub const ADMIN_MARK: &str = "(admin) ";

/// The standing at its home of whoever deployed a container, and the privileges that it needed there. An attribute of its `Register`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct AdmittedAs {
    asker: Asker,
    privileges: Privileges,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by each site that runs it: the privileges against its grants. It believes the asker only of its own operator.
impl Tag for AdmittedAs {
    const TAG: u16 = 38;
    const CRITICAL: bool = false;
}

/// The author of a command.
#[derive(Clone, Debug)]
pub enum Principal {
    /// A user of this site.
    Local(Caller),
    /// A user of another site: that site with the mandate and the tenant that its command names, and the command's `user`.
    Remote(Box<Home>, Text<128>),
}

impl Principal {
    /// The user who has defined a fleet's revision, for whom each site runs it.
    pub fn of_fleet(home: &Home, attributes: &Attributes) -> Self {
        let is_admin = attributes.get().is_some_and(|its: AdmittedAs| its.asker == Asker::Admin);
        Self::Remote(Box::new(home.clone()), Text::clipped(if is_admin { ADMIN_MARK } else { "" }))
    }

    /// Whether the user is confined to a tenant.
    pub const fn is_tenant(&self) -> bool {
        match self {
            Self::Local(caller) => caller.tenant.is_some(),
            Self::Remote(sender, _) => sender.tenant.is_some(),
        }
    }

    /// Whether the user is an admin at the own site.
    pub fn is_admin(&self) -> bool {
        match self {
            Self::Local(caller) => caller.role == UserRole::Admin,
            Self::Remote(_, user) => user.as_str().starts_with(ADMIN_MARK),
        }
    }
}

/// The `user` of a command that this site sends.
pub(super) fn command_user(caller: &Caller) -> Text<128> {
    let mark = if caller.role == UserRole::Admin { ADMIN_MARK } else { "" };
    Text::clipped(&format!("{mark}{}", caller.name.trim_start_matches(ADMIN_MARK)))
}

/// A way in.
#[derive(Clone, Debug)]
pub enum Way {
    /// A deployment: by the API, a Compose file, a `MobilePod` or another site's command.
    Deploy(Principal),
    /// The check of a deployment, before `godwit apply` replaces a container.
    Check(Principal),
    Backup(Caller),
    /// A container that this site starts for a service, with the home of the service's profile.
    Service(Box<Home>, ServiceImage),
    /// A process in a container has all of the container's privileges.
    Exec(Principal),
    Update(Principal),
    Handoff(ContainerId),
    Standby(ContainerId),
    Takeover(ContainerId),
    /// `godwit abandon --restart`.
    Restart(ContainerId),
}

impl Way {
    pub const fn is_service(&self) -> bool {
        matches!(self, Self::Service(..))
    }
}

/// This site's identity, settings and ledger, from which it derives an asker.
#[derive(Clone, Debug)]
pub struct Admission {
    pub me: SiteId,
    pub operator: Option<OperatorId>,
    /// The setting `restore_from`.
    pub sources: Option<BTreeSet<SiteId>>,
    pub hosting: Hosting,
    pub gate: Gate,
    pub inherited: Inherited,
    pub state: State,
}

impl Admission {
    /// Judges a deployment before its image is fetched.
    pub fn check_new(&self, way: &Way, deploy: &Deploy) -> Result<(), Refusal> {
        let (policy, request) = (self.gate.policy(), self.request_for_new(way, deploy)?);
        policy.admit_devices(&request, &deploy.options.host.device_needs(deploy.gpu))?;
        policy.admit_lan_address(&request, deploy.options.network.lan_address)?;
        policy.admit(&request, policy.demands(&deploy.options)).map(drop)
    }

    /// Admits the engine's part of a deployment. Also returns the attributes by which later sites judge the container.
    pub fn admit_new(
        &self,
        way: &Way,
        deploy: &Deploy,
        wanted: &godwit_containers::Deploy,
    ) -> Result<(Admitted, Attributes), Refusal> {
        let request = self.request_for_new(way, deploy)?;
        let admitted = self.gate.admit(&request, wanted)?;
        let privileges = self.gate.policy().demands(&wanted.options).privileges;
        let mut attributes = Attributes::default().with(&AdmittedAs { asker: request.asker, privileges });
        if let Way::Service(home, _) = way {
            let operator = home.mandate.as_ref().map(|mandate| mandate.author);
            attributes = attributes.with(&DefinedBy { site: home.site, operator });
        }
        Ok((admitted, attributes))
    }

    /// The attribute by which later sites judge a revision.
    pub fn revised_as(&self, way: &Way, deploy: &Deploy) -> Result<AdmittedAs, Refusal> {
        let asker = self.request_for_new(way, deploy)?.asker;
        Ok(AdmittedAs { asker, privileges: self.gate.policy().demands(&deploy.options).privileges })
    }

    /// Whether these attributes record all capabilities and privileges of a deployment.
    pub fn is_recorded(&self, attributes: &Attributes, deploy: &Deploy) -> bool {
        let registered = attributes.get().map_or(Privileges::RELEASED, |recorded: AdmittedAs| recorded.privileges);
        let request = Request { is_command: true, registered: Some(registered), ..Asker::Admin.into() };
        let (policy, added) = (self.gate.policy(), attributes.get::<AddedCapabilities>().unwrap_or_default());
        let demands = policy.demands(&deploy.options);
        demands.capabilities & !added.0 == 0 && policy.admit(&request, demands).is_ok()
    }

    /// Whether the asker of an update may have this site find an image by its name, as for a service.
    pub fn may_look_up(&self, way: &Way, image: ServiceImage) -> bool {
        let request = self.request(way).map(|request| Request { service_image: Some(image), ..request });
        request.and_then(|request| self.gate.policy().admit(&request, Demands::default())).is_ok()
    }

    /// Whether the asker on a way is confined to one of this operator's tenants.
    pub fn is_tenants(&self, way: &Way) -> bool {
        self.request(way).is_ok_and(|request| request.asker == Asker::Tenant)
    }

    /// Admits the specification of a registered container.
    /// `source` is the site that has written the checkpoint, if one comes with it.
    pub fn admit(
        &self,
        way: &Way,
        deploy: &godwit_containers::Deploy,
        source: Option<&SiteId>,
    ) -> Result<Admitted, Refusal> {
        if self.lan_address(&deploy.container) != deploy.options.network.lan_address {
            return Err(Refusal::new(
                "the specification's LAN address is not the one with which the container was registered",
                "a site that ran it has changed it, so deploy it again",
            ));
        }
        let verifies_checkpoint =
            source.is_some_and(|site| *site != self.me && self.hosting.verifies(self.operator_of(site)));
        self.gate.admit(&Request { verifies_checkpoint, ..self.request(way)? }, deploy)
    }

    /// Checks that this site restores the memory in a checkpoint which that site has written.
    pub fn check_memory_source(&self, site: &SiteId, is_asleep: bool) -> Result<(), String> {
        if *site == self.me {
            return Ok(());
        }
        if self.sources.as_ref().is_some_and(|sites| !sites.contains(site)) {
            return Err("its setting `restore_from` does not list the source".to_owned());
        }
        // A lost site may be revoked before its standby has taken over. Its checkpoint is then verified like a stranger's.
        let (present, revoked) = (self.operator_of(site), self.state.revoked_mandate(site).map(|its| its.author));
        let checked = self.hosting.check_memory(revoked.or(present), is_asleep);
        checked.and_then(|()| self.hosting.check_verifier(present, is_asleep)).map_err(|why| why.to_string())
    }

    fn operator_of(&self, site: &SiteId) -> Option<OperatorId> {
        self.hosting.operator_of(*site, self.state.operator_of(site))
    }

    fn lan_address(&self, container: &ContainerId) -> Option<std::net::Ipv4Addr> {
        self.state.lan_address(container).map(|its| its.address.0)
    }

    /// Judges a registered container by the capabilities and privileges that the ledger records.
    ///
    /// Whoever enters or changes a member of a group reaches the others' files and loopback, and so needs theirs too.
    pub fn check(&self, way: &Way, container: &ContainerId) -> Result<(), Refusal> {
        match way {
            Way::Exec(_) | Way::Update(_) => {
                self.state.group_members(container).iter().try_for_each(|member| self.check_one(way, member))
            }
            _ => self.check_one(way, container),
        }
    }

    fn check_one(&self, way: &Way, container: &ContainerId) -> Result<(), Refusal> {
        let fallback = fallback_of(&self.state, container).map(|revision| revision.attributes);
        fallback.iter().chain([self.state.container_attributes(container)]).try_for_each(|attributes| {
            if matches!(way, Way::Standby(..)) {
                let gpus = self.state.container(container).map_or(0, |known| known.register.profile.gpu);
                self.gate.policy().admit_devices(&self.request(way)?, &DeviceNeeds::of(attributes, gpus))?;
                self.gate.policy().admit_lan_address(&self.request(way)?, self.lan_address(container))?;
            }
            self.check_recorded(way, attributes)
        })
    }

    /// Judges the capabilities and privileges that these attributes record.
    pub fn check_recorded(&self, way: &Way, attributes: &Attributes) -> Result<(), Refusal> {
        let added: AddedCapabilities = attributes.get().unwrap_or_default();
        let privileges = attributes.get().map(|recorded: AdmittedAs| recorded.privileges).unwrap_or_default();
        let demands = Demands { capabilities: added.0, privileges, is_pod: false };
        self.gate.policy().admit(&self.request(way)?, demands).map(drop)
    }

    /// Judges an entry port of a container with this home. `is_own` says whether that is of this site's operator.
    pub fn admit_entry_port(
        &self,
        home: &Home,
        is_own: bool,
        port: &godwit_containers::Port,
    ) -> Result<(), PortRefusal> {
        let asker = match home.tenant {
            _ if !is_own || home.site != self.me && self.mandate_of(home).is_none() => Asker::OtherOperator,
            Some(_) => Asker::Tenant,
            None => Asker::Deployer,
        };
        self.gate.policy().admit_entry_port(asker, port.site)
    }

    /// Whether an admin has deployed a container, or a member of its group.
    pub fn is_admins(&self, container: &ContainerId) -> bool {
        let members = self.state.group_members(container);
        members.iter().filter_map(|member| self.admitted_as(member)).any(|recorded| recorded.asker == Asker::Admin)
    }

    fn admitted_as(&self, container: &ContainerId) -> Option<AdmittedAs> {
        self.state.container_attributes(container).get()
    }

    fn request_for_new(&self, way: &Way, deploy: &Deploy) -> Result<Request, Refusal> {
        let request = self.request(way)?;
        let counting_as = |asker: Asker| Request { is_command: request.is_command, ..asker.into() };
        Ok(match request.asker {
            // The tenant's users can enter the container, whoever deploys it.
            Asker::Admin | Asker::Deployer if deploy.tenant.is_some() => counting_as(Asker::Tenant),
            // The controller deploys a Pod as the site itself, for anyone who may create a `MobilePod`.
            Asker::Admin | Asker::Deployer if deploy.options.pod.is_some() => counting_as(Asker::Deployer),
            _ => request,
        })
    }

    fn request(&self, way: &Way) -> Result<Request, Refusal> {
        Ok(match way {
            Way::Deploy(by) | Way::Check(by) | Way::Exec(by) | Way::Update(by) => {
                let request = match by {
                    Principal::Local(caller) => user(caller).into(),
                    Principal::Remote(sender, user) => self.sender(sender, user.as_str().starts_with(ADMIN_MARK)),
                };
                // A site that is not obeyed deploys here only by a fleet, which it alone has written.
                let is_unasked = matches!(way, Way::Deploy(_)) && request.asker == Asker::OtherOperator;
                Request { is_command: !is_unasked, ..request }
            }
            Way::Backup(caller) => user(caller).into(),
            Way::Service(home, image) => Request { service_image: Some(image.clone()), ..self.definer(home)?.into() },
            Way::Handoff(id) | Way::Standby(id) | Way::Takeover(id) | Way::Restart(id) => self.arrival(id),
        })
    }

    fn sender(&self, claimed: &Home, is_admin: bool) -> Request {
        let sender = self.verified(claimed);
        match sender.tenant {
            None if self.is_own(&sender) && !self.obeys(&sender) => without_commands(),
            _ if !self.obeys(&sender) => Asker::OtherOperator.into(),
            Some(_) => Asker::Tenant.into(),
            None if is_admin => self.admin_of(&sender),
            None => Asker::Deployer.into(),
        }
    }

    /// A service starts containers here as a command would, so its site needs a mandate for commands to count as a deployer.
    fn definer(&self, home: &Home) -> Result<Asker, Refusal> {
        let (is_eligible, has_left) = (self.state.is_eligible(&home.site), self.state.member(&home.site).is_none());
        match self.obeys(home) {
            true if is_eligible || has_left => Ok(Asker::Deployer),
            false if is_eligible => Ok(Asker::OtherOperator),
            _ => Err(Refusal::new(
                "the site that defined the service is an observer, is suspended or has left",
                "remove the profile with `godwit profile rm`, and add it at a member",
            )),
        }
    }

    /// Only the sites that command for this operator are believed about who deployed a container.
    fn arrival(&self, container: &ContainerId) -> Request {
        let recorded = self.admitted_as(container);
        let home = self.state.home(container).filter(|home| self.is_own(home));
        let request = match (&home, recorded.map(|recorded| recorded.asker)) {
            (None, _) => Asker::OtherOperator.into(),
            (Some(Home { tenant: Some(_), .. }), _) => Asker::Tenant.into(),
            (Some(home), None | Some(Asker::Admin | Asker::Deployer)) if !self.is_commanded(container, home) => {
                without_commands()
            }
            (Some(home), Some(Asker::Admin)) => match self.signer_of(container).filter(|site| *site != home.site) {
                None => self.admin_of(home),
                // The ledger has checked that this site commands for the home's operator.
                Some(site) if site == self.me || self.lists_admins_of(&site) => Asker::Admin.into(),
                Some(_) => Request { is_unlisted_admin: true, ..Asker::Deployer.into() },
            },
            (Some(_), asker) => asker.unwrap_or(Asker::Deployer).into(),
        };
        let registered = Some(recorded.map_or(Privileges::RELEASED, |recorded| recorded.privileges));
        let keeps_limits = home.is_some() && recorded.is_none() && !request.lacks_commands;
        let own_mandate = self.state.declaration(&self.me).and_then(|declared| declared.mandate.clone());
        let is_mute = own_mandate.is_some_and(|mandate| !mandate.body.commands);
        let meets_mute_site =
            home.is_some_and(|home| home.site != self.me && (is_mute || !self.is_commanded(container, &home)));
        let former = self.inherited.grants_for(container);
        let lacks_operator = self.operator.is_none() && request.asker == Asker::OtherOperator;
        Request { registered, keeps_limits, meets_mute_site, former, lacks_operator, ..request }
    }

    /// Whether a site with a mandate for commands has made the revision in force of one of this operator's containers.
    fn is_commanded(&self, container: &ContainerId, home: &Home) -> bool {
        // The home may have got such a mandate since. The ledger has checked that any other signer has one.
        let mandate = self.state.declaration(&home.site).and_then(|declared| declared.mandate.clone());
        self.obeys(home)
            || self.obeys(&Home { mandate, ..home.clone() })
            || self.signer_of(container).is_some_and(|site| site != home.site)
    }

    /// The site that has signed a container's revision in force; none for the first.
    fn signer_of(&self, container: &ContainerId) -> Option<SiteId> {
        self.state.revisions(container).into_iter().find(|its| its.number == self.state.revision(container))?.by
    }

    fn lists_admins_of(&self, site: &SiteId) -> bool {
        self.gate.policy().admins_from.as_ref().is_none_or(|sites| sites.contains(site))
    }

    fn admin_of(&self, home: &Home) -> Request {
        if home.site == self.me || self.lists_admins_of(&home.site) && self.obeys(home) {
            return Asker::Admin.into();
        }
        Request { is_unlisted_admin: self.obeys(home), ..Asker::Deployer.into() }
    }

    /// A site's claim without its mandate, unless that is valid and for this very site.
    pub fn verified(&self, claimed: &Home) -> Home {
        let mandate = claimed
            .mandate
            .clone()
            .filter(|mandate| mandate.body.site == claimed.site && mandate.clone().verify(&self.state.mesh()).is_ok());
        Home { mandate, ..claimed.clone() }
    }

    /// Whether a site with a verified mandate is this one, or has its operator.
    pub fn is_own(&self, home: &Home) -> bool {
        home.site == self.me || self.mandate_of(home).is_some_and(|mandate| Some(mandate.author) == self.operator)
    }

    /// A home's mandate, unless it has become void since.
    fn mandate_of<'a>(&self, home: &'a Home) -> Option<&'a Signed<Mandate>> {
        home.mandate.as_ref().filter(|mandate| !self.state.is_void(mandate))
    }

    /// Whether a site with a verified mandate may deploy here.
    fn obeys(&self, home: &Home) -> bool {
        let speaks_for = self.mandate_of(home).filter(|mandate| mandate.body.commands).map(|mandate| mandate.author);
        home.site == self.me
            || speaks_for.is_some_and(|operator| self.is_own(home) || self.hosting.obeyed.contains(&operator))
    }
}

/// The revision to which a container on trial may return. Its privileges, limits and volumes count until the trial ends.
pub(super) fn fallback_of(state: &State, container: &ContainerId) -> Option<StoredRevision> {
    state.trial(container)?;
    state.revisions(container).into_iter().find(|revision| revision.number == state.revision_of_copy(container, None))
}

/// The request of a site of this operator that joined with `--no-commands`.
fn without_commands() -> Request {
    Request { lacks_commands: true, ..Asker::OtherOperator.into() }
}

const fn user(caller: &Caller) -> Asker {
    match (&caller.tenant, caller.role) {
        (Some(_), _) => Asker::Tenant,
        (None, UserRole::Admin) => Asker::Admin,
        (None, UserRole::Deployer | UserRole::Viewer) => Asker::Deployer,
    }
}
