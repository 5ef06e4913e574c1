//! Decides whether a site takes a command from another.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{ImageAction, Operation, Scope};
use godwit_daemon_core::admission::Principal;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::problem::{unaware, unknown};
use godwit_daemon_core::remote::wire::Command;
use godwit_ledger::state::{State, VolumeUser};
use godwit_protocol::operator::{Home, Mandate, Realm, TenantName};
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::{ContainerId, OperatorId, Signed, SiteId, Verified};
use tracing::{debug, info, warn};

/// Authorises and logs another site's command. Returns false if its container is not at this site.
pub(super) fn admit(
    context: &SiteContext,
    sender: SiteId,
    command: &Command,
    operation: &Operation,
) -> Result<bool, ApiProblem> {
    if context.keepers.is_rebuilding() {
        return Err(unaware());
    }
    let (from, me) = (context.name_of(&sender), context.me);
    let state = context.ledger.borrow().clone();
    let known = command.container.map(|id| state.container(&id).filter(|known| known.owner == me));
    if matches!(known, Some(None)) {
        return Ok(false);
    }
    let container = known.flatten().map_or("", |known| known.register.name.as_str());
    let ((name, scope), user) = (operation.scope(), command.user.as_str());
    if let Err(why) = Authority::of(context, &state).check(sender, command, operation) {
        warn!(%from, user, command = name, container, %why, "refused a command");
        return Err(why);
    }
    // Log at debug level the commands that dashboards and `stats --follow` poll with.
    if scope == Scope::Member
        || *operation == Operation::PodReport
        || matches!(
            operation,
            Operation::Stats
                | Operation::Transfer
                | Operation::Runs
                | Operation::RemainingVolumes
                | Operation::DrainReport
                | Operation::DiskUse
                | Operation::Vehicle(_)
                | Operation::Images(_, ImageAction::List)
        )
    {
        debug!(%from, user, command = name, container, "a command from another site");
    } else {
        info!(%from, user, command = name, container, "a command from another site");
    }
    Ok(true)
}

/// Whether a user may give commands for a container of this site with this home. Without a home that takes one of its operators.
pub(super) fn commands(context: &SiteContext, by: &Principal, home: Option<&Home>) -> bool {
    match by {
        Principal::Local(caller) => caller.tenant.as_deref().is_none_or(|own| {
            home.is_some_and(|it| {
                it.tenant.as_ref().map(TenantName::as_str) == Some(own) && context.has_operator_of(it)
            })
        }),
        Principal::Remote(claimed, _) => {
            let state = context.ledger.borrow().clone();
            let authority = Authority::of(context, &state);
            let (sender, _) = authority.sender(claimed.site, claimed.mandate.clone());
            sender.sees(claimed.tenant.as_ref(), home) && authority.serves(&sender, home)
        }
    }
}

/// The state and settings by which the receiving site authorises a command.
struct Authority<'a> {
    state: &'a State,
    /// The further operators whose commands this site accepts: the setting `operators`.
    operators: &'a [OperatorId],
    /// This site's realm. Commands of the realm's operator are accepted too.
    realm: Realm,
    /// The keys whose mandates are void at this site, whatever the ledger says.
    replaced: &'a [KeyReplacement],
}

/// The sender of a command, with what its mandate proves.
struct Sender {
    site: SiteId,
    realm: Realm,
    /// The operator on whose behalf the sender may give commands.
    speaks_for: Option<OperatorId>,
}

impl Sender {
    /// Whether a user with this tenant sees the containers of a home. A tenant's name has a meaning only in its sender's realm.
    fn sees(&self, tenant: Option<&TenantName>, home: Option<&Home>) -> bool {
        let is_tenants =
            |home: &Home| home.tenant.as_ref() == tenant && (home.site == self.site || home.realm() == self.realm);
        tenant.is_none() || home.is_some_and(is_tenants)
    }
}

impl<'a> Authority<'a> {
    fn of(context: &'a SiteContext, state: &'a State) -> Self {
        let (operators, replaced) = (&context.config.operators, &context.operator.replaced);
        Self { state, operators, realm: context.operator.realm(context.me), replaced }
    }

    /// A sending site, with the mandate that it has shown if that is valid.
    fn sender(&self, site: SiteId, shown: Option<Signed<Mandate>>) -> (Sender, Option<Verified<Mandate>>) {
        let mandate = shown.and_then(|mandate| mandate.verify(&self.state.mesh()).ok());
        let mandate = mandate.filter(|mandate| {
            let is_void = self.state.is_void(mandate) || self.replaced.iter().any(|one| one.old == mandate.author);
            mandate.body.site == site && self.state.is_eligible(&site) && !is_void
        });
        let sender = Sender {
            site,
            realm: mandate.as_ref().map_or(Realm::Site(site), |mandate| Realm::Operator(mandate.author)),
            speaks_for: mandate.as_ref().filter(|mandate| mandate.body.commands).map(|mandate| mandate.author),
        };
        (sender, mandate)
    }

    /// Whether a sender may give commands for the containers of a home.
    fn serves(&self, sender: &Sender, home: Option<&Home>) -> bool {
        let is_homes =
            |home: &Home| home.site == sender.site || sender.speaks_for.map(Realm::Operator) == Some(home.realm());
        home.is_some_and(is_homes) || self.obeys(sender)
    }

    /// Checks a command that `site` has signed.
    fn check(&self, site: SiteId, command: &Command, operation: &Operation) -> Result<(), ApiProblem> {
        // A site that has left the mesh may still be connected, to finish a handoff.
        if self.state.member(&site).is_none() || self.state.is_suspended(&site) {
            return Err(ApiProblem::new(Kind::Conflict, "the sending site is not a member, or is suspended"));
        }
        let (sender, mandate) = self.sender(site, command.mandate.clone());
        if let Operation::Volumes(wanted)
        | Operation::Predecessors(wanted)
        | Operation::RemoveVolume(wanted, _)
        | Operation::MoveVolume(wanted, ..)
        | Operation::BackUpVolume(wanted, ..)
        | Operation::CopyKept(wanted, ..) = operation
        {
            let home = Home { site, mandate: mandate.map(Verified::into_signed), tenant: wanted.tenant.clone() };
            let is_senders = wanted.scope == State::name_scope(Some(&home))
                && (command.tenant.is_none() || command.tenant == wanted.tenant);
            let user = VolumeUser { site, commands_for: sender.speaks_for };
            let may_use = user.may_use(&command.addressee, wanted.scope, wanted.tenant.as_ref());
            if !is_senders || !(may_use || matches!(operation, Operation::Volumes(_) | Operation::Predecessors(_))) {
                return Err(self.refusal("the sending site may not give commands for these volumes", Vec::new()));
            }
        }
        match (operation.scope().1, command.container) {
            (Scope::Container, Some(container)) => self.check_container(&sender, command, &container),
            (Scope::Site, None) => self.check_site(&sender, command, operation),
            (Scope::Member, _) => Ok(()),
            _ => Err(ApiProblem::new(Kind::Invalid, "the command's operation does not fit its container")),
        }
    }

    fn check_container(&self, sender: &Sender, command: &Command, container: &ContainerId) -> Result<(), ApiProblem> {
        let home = self.state.home(container);
        if !sender.sees(command.tenant.as_ref(), home.as_ref()) {
            return Err(unknown(container));
        }
        if self.serves(sender, home.as_ref()) {
            return Ok(());
        }
        let mut allowed = Vec::new();
        if let Some(home) = &home {
            allowed.extend(self.state.member(&home.site).map(|member| format!("at its home, {}", member.name)));
            allowed.extend(home.mandate.as_ref().map(|mandate| sites_of(&mandate.author)));
        }
        Err(self.refusal("the sending site may not give commands for this container", allowed))
    }

    fn check_site(&self, sender: &Sender, command: &Command, operation: &Operation) -> Result<(), ApiProblem> {
        if !self.obeys(sender) {
            let why = match operation {
                Operation::Images(..) => "only this site's own operators may list or remove its images",
                Operation::DiskUse => "only this site's own operators may measure its disk",
                _ => "only this site's own operators may deploy here or drain it",
            };
            return Err(self.refusal(why, Vec::new()));
        }
        let tenant = match operation {
            Operation::Images(tenant, _) | Operation::RestoreBackup(tenant, _) => tenant.as_ref(),
            Operation::Deploy { deploy, .. } | Operation::Admit(deploy) => deploy.tenant.as_ref(),
            Operation::CopyKept(of, ..) => of.tenant.as_ref(),
            Operation::Resolve(_) => command.tenant.as_ref(),
            _ => None,
        };
        if command.tenant.is_some() && command.tenant.as_ref() != tenant {
            return Err(ApiProblem::new(Kind::Conflict, "a tenant's user may only deploy for that tenant"));
        }
        // This site becomes the container's home, so the container would be of another operator's tenant.
        if tenant.is_some() && sender.realm != self.realm {
            return Err(ApiProblem::new(Kind::Conflict, "this site has other tenants than the sending site")
                .remedy("deploy at a site that has the same operator's mandate, and migrate the container here"));
        }
        Ok(())
    }

    fn obeyed(&self) -> impl Iterator<Item = OperatorId> {
        let own = if let Realm::Operator(operator) = self.realm { Some(operator) } else { None };
        own.into_iter().chain(self.operators.iter().copied())
    }

    fn obeys(&self, sender: &Sender) -> bool {
        self.obeyed().any(|operator| Some(operator) == sender.speaks_for)
    }

    fn refusal(&self, error: &str, mut allowed: Vec<String>) -> ApiProblem {
        for place in self.obeyed().map(|operator| sites_of(&operator)) {
            if !allowed.contains(&place) {
                allowed.push(place);
            }
        }
        let others: String = allowed.iter().map(|place| format!(", or {place}")).collect();
        ApiProblem::new(Kind::Conflict, error).remedy(format!("run the command at that site{others}"))
    }
}

fn sites_of(operator: &OperatorId) -> String {
    format!("at a site that sends the commands of operator {}", operator.short())
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, container, key, register, site};
    use godwit_protocol::attributes::Attributes;
    use godwit_protocol::bounded::{List, Text};
    use godwit_protocol::{Hash, Message};

    use super::*;

    /// Key numbers of four operators: the home's, the addressee's, one in the addressee's setting `operators`, and an
    /// unrelated one.
    const HOMES: u8 = 20;
    const OWN: u8 = 21;
    const LISTED: u8 = 22;
    const STRANGER: u8 = 23;

    fn operator(n: u8) -> OperatorId {
        key(n).verifying_key().into()
    }

    /// Container 1 has site 0 as its home and the tenant `acme`. Container 2 has no home.
    struct Scene(Mesh, Vec<KeyReplacement>);

    impl Scene {
        fn new() -> Self {
            let mut scene = Self(Mesh::founded_at(2), Vec::new());
            let home =
                Home { site: site(0), mandate: scene.mandate(HOMES, 0, false), tenant: Some(Text::clipped("acme")) };
            scene.0.say(0, Message::Register(register(1)).with_attributes(Attributes::default().with(&home)));
            scene.0.say(0, Message::Register(register(2)));
            scene
        }

        fn mandate(&self, by: u8, of: u8, commands: bool) -> Option<Signed<Mandate>> {
            Some(Signed::sign(&self.0.state.mesh(), &key(by), Mandate { site: site(of), commands }).ok()?.into_signed())
        }

        fn check(
            &self,
            (sender, mandate): (u8, Option<Signed<Mandate>>),
            tenant: Option<&str>,
            (of, operation): (Option<u8>, &Operation),
        ) -> Result<(), ApiProblem> {
            let command = Command {
                addressee: site(3),
                nonce: Hash::ZERO,
                container: of.map(container),
                user: Text::clipped("ana"),
                tenant: tenant.map(Text::clipped),
                mandate,
                operation: List::default(),
            };
            let (operators, realm) = (&[operator(LISTED)], Realm::Operator(operator(OWN)));
            Authority { state: &self.0.state, operators, realm, replaced: &self.1 }.check(
                site(sender),
                &command,
                operation,
            )
        }
    }

    fn deploy(tenant: Option<&str>) -> Operation {
        let json =
            serde_json::json!({ "image": "a", "cpu_m": 1, "memory_bytes": 1, "max_delay_ms": 1, "tenant": tenant });
        Operation::Deploy { deploy: serde_json::from_value(json).unwrap(), image: None }
    }

    #[test]
    fn a_container_obeys_its_home_and_both_operators_and_a_site_only_its_own() {
        let scene = Scene::new();
        let mut forged = scene.mandate(STRANGER, 1, true);
        forged.as_mut().unwrap().author = operator(OWN);
        // Whether the sender may stop container 1 and container 2, and drain.
        let senders = [
            ((0, None), [true, false, false]),
            ((1, scene.mandate(HOMES, 1, true)), [true, false, false]),
            ((1, scene.mandate(OWN, 1, true)), [true; 3]),
            ((1, scene.mandate(LISTED, 1, true)), [true; 3]),
            ((1, None), [false; 3]),
            ((1, scene.mandate(HOMES, 1, false)), [false; 3]),
            ((1, scene.mandate(OWN, 1, false)), [false; 3]),
            ((1, scene.mandate(STRANGER, 1, true)), [false; 3]),
            ((1, scene.mandate(OWN, 2, true)), [false; 3]),
            ((1, forged), [false; 3]),
            // Site 5 is an observer, as a demoted member is.
            ((5, scene.mandate(OWN, 5, true)), [false; 3]),
            ((9, scene.mandate(OWN, 9, true)), [false; 3]),
        ];
        let commands =
            [(Some(1), &Operation::Stop), (Some(2), &Operation::Stop), (None, &Operation::Drain { on: true })];
        for (sender, expected) in senders {
            assert_eq!(
                commands.map(|command| scene.check(sender.clone(), None, command).is_ok()),
                expected,
                "{sender:?}"
            );
        }
        // A sender cannot gain the right to drain a site by naming its own container in the command.
        assert!(scene.check((0, None), None, (Some(1), &Operation::Drain { on: true })).is_err());
    }

    #[test]
    fn a_mandate_of_a_replaced_key_gives_no_commands_for_that_keys_containers() {
        let mut scene = Scene::new();
        scene.1.push(KeyReplacement { old: operator(HOMES), new: operator(STRANGER) });
        assert!(scene.check((1, scene.mandate(HOMES, 1, true)), None, (Some(1), &Operation::Stop)).is_err());
    }

    #[test]
    fn a_refusal_names_the_home_and_the_operators() {
        let scene = Scene::new();
        let remedy = scene.check((1, None), None, (Some(1), &Operation::Stop)).unwrap_err().remedy.unwrap();
        assert!(remedy.contains(&format!("its home, {}", scene.0.state.member(&site(0)).unwrap().name)), "{remedy}");
        assert!([HOMES, OWN, LISTED].iter().all(|n| remedy.contains(&operator(*n).short())), "{remedy}");
    }

    #[test]
    fn a_tenants_user_is_confined_to_that_tenant_in_the_senders_realm() {
        let scene = Scene::new();
        let check =
            |by, tenant, command| scene.check((1, scene.mandate(by, 1, true)), tenant, command).map_err(|it| it.kind);
        let (stop, drain) = ((Some(1), &Operation::Stop), (None, &Operation::Drain { on: true }));
        assert_eq!(check(HOMES, Some("acme"), stop), Ok(()));
        assert_eq!(check(HOMES, Some("zenith"), stop), Err(Kind::NotFound));
        assert_eq!(check(OWN, Some("acme"), stop), Err(Kind::NotFound));
        assert_eq!(check(OWN, Some("acme"), (Some(2), &Operation::Stop)), Err(Kind::NotFound));
        assert_eq!(check(OWN, Some("acme"), drain), Err(Kind::Conflict));
        let (for_acme, for_none) = (deploy(Some("acme")), deploy(None));
        assert_eq!(check(OWN, Some("acme"), (None, &for_acme)), Ok(()));
        assert_eq!(check(OWN, Some("acme"), (None, &for_none)), Err(Kind::Conflict));
        assert_eq!(check(LISTED, None, (None, &for_acme)), Err(Kind::Conflict));
        assert_eq!(check(LISTED, None, (None, &for_none)), Ok(()));
    }
}
