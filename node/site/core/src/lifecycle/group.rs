//! Decides whether a new container may join its group, and at which site.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, OnSiteLoss};
use godwit_containers::traits::LifecycleOps;
use godwit_dataplane::zone::OperatorNetwork;
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_options::is_name;
use godwit_protocol::bounded::Text;
use godwit_protocol::group::GroupMember;
use godwit_protocol::{ContainerId, SiteId};
use tokio::sync::oneshot;

use super::Lifecycle;
use crate::activity::{Claim, Request};
use crate::admission::Way;
use crate::context::SiteContext;
use crate::loop_core::LoopCore;
use crate::problem::{engine, stopping};

/// The leader of a deployment's group, if that exists already.
pub(super) fn leader(context: &SiteContext, state: &State, deploy: &Deploy) -> Option<ContainerId> {
    let name = &deploy.options.group.as_ref()?.name;
    state.group_named(State::name_scope(Some(&context.home(deploy.tenant.clone()))), name)
}

/// The site of a deployment's group, if that exists already. Another operator's site does not get the deployment.
pub fn site_of(context: &SiteContext, deploy: &Deploy) -> Result<Option<SiteId>, ApiProblem> {
    let state = context.ledger.borrow().clone();
    let Some(leader) = leader(context, &state, deploy).and_then(|id| state.container(&id)) else { return Ok(None) };
    let is_own = state.operator_of(&leader.owner).is_some_and(|its| Some(its) == context.own_operator());
    if leader.owner == context.me || is_own {
        return Ok(Some(leader.owner));
    }
    let error = format!("its group is at {}, which is not of this site's operator", context.name_of(&leader.owner));
    Err(ApiProblem::new(Kind::Conflict, error).remedy(format!(
        "bring it to one of your sites first: `godwit migrate {} --prefer SITE`",
        leader.register.name
    )))
}

/// Checks the group options of a deployment by themselves, so that it passes before its group exists.
pub(super) fn check_options(deploy: &Deploy) -> Result<(), ApiProblem> {
    let Some(group) = &deploy.options.group else { return Ok(()) };
    let joins = group.network.is_some();
    let (kind, error, remedy) = if !is_name(&group.name) {
        (Kind::Invalid, "the group's name is invalid", "use at most 63 letters, digits, `_`, `.` and `-`")
    } else if deploy.options.pod.is_some() && deploy.options.pod_member.is_none() {
        (Kind::Invalid, "a MobilePod cannot join a group", "put all containers into one Pod template")
    } else if joins && group.provides_network {
        (Kind::Invalid, "a member cannot both provide a network and join another's", "let all join the same member")
    } else if joins && !(deploy.ports.is_empty() && deploy.clients.is_empty()) {
        (Kind::Invalid, "a member in another's network has no ports or clients of its own", "give them to that member")
    } else {
        return Ok(());
    };
    Err(ApiProblem::new(kind, error).remedy(remedy))
}

/// Checks that a deployment's group, if that exists, has this site's operator, and keeps its volumes under the same scope.
pub fn check_kinship(context: &SiteContext, state: &State, deploy: &Deploy) -> Result<(), ApiProblem> {
    let Some(leader) = leader(context, state, deploy) else { return Ok(()) };
    let home = context.home(deploy.tenant.clone());
    state.check_group_operator(&leader, &home).map_err(|refusal| refused(&refusal))?;
    if state.first_name_scope(&leader) != State::name_scope(Some(&home)) {
        let error = "its group is older than the operator's key, so a new member would not share its volumes";
        return Err(ApiProblem::new(Kind::Conflict, error)
            .remedy("remove all members, as `godwit down` does, and deploy them again; their volumes stay"));
    }
    Ok(())
}

/// Checks a deployment against the present members of its group.
pub(super) fn check_join(core: &LoopCore, deploy: &Deploy, way: &Way) -> Result<(), ApiProblem> {
    let state = core.ledger.state();
    check_kinship(&core.context, state, deploy)?;
    provider(core, deploy)?;
    let Some(leading) = leader(&core.context, state, deploy).and_then(|id| state.container(&id)) else { return Ok(()) };
    let (leader, profile) = (leading.register.container, leading.register.profile);
    if leading.owner != core.context.me {
        let error = format!("its group is at {}", core.history.site(&leading.owner));
        return Err(ApiProblem::new(Kind::Conflict, error).remedy("deploy it there, or migrate the group first"));
    }
    let protection = state.protected(&leader).map(|protected| protected.protection);
    if let Some(protection) = protection {
        let added = deploy.options.added_capabilities();
        state.check_protection(&protection, profile.kind, added).map_err(|refusal| refused(&refusal))?;
        if deploy.constraints.pin == Some(true) || !deploy.options.pin_reasons().is_empty() {
            return Err(refused(&Refusal::PinnedAndProtected));
        }
    }
    // Protection sets the mode of all members.
    let mode = deploy.mode.filter(|_| protection.is_none() && deploy.on_site_loss == OnSiteLoss::Wait);
    if deploy.kind != profile.kind || mode.is_some_and(|mode| mode != profile.mode) {
        return Err(refused(&Refusal::GroupMode(profile.mode)));
    }
    state.check_may_join(&leader).map_err(|refusal| refused(&refusal))?;
    core.check(&leader, Request::Access)?;
    // A member reaches the others' files and loopback, so whoever deploys it needs their privileges.
    let admission = core.context.admission_at(state);
    state.group_members(&leader).iter().try_for_each(|member| {
        admission.check(way, member).map_err(|refusal| {
            let error = format!("{}, which the group's member {} has", refusal.problem, core.history.container(member));
            ApiProblem::new(Kind::Forbidden, error).remedy(refusal.remedy)
        })
    })
}

/// Gives a deployment its group's mode, and returns the new container's attribute.
pub(super) fn place(core: &LoopCore, deploy: &mut Deploy, id: ContainerId) -> Result<Option<GroupMember>, ApiProblem> {
    let Some(name) = deploy.options.group.as_ref().map(|group| Text::clipped(&group.name)) else { return Ok(None) };
    let state = core.ledger.state();
    let leader = leader(&core.context, state, deploy).unwrap_or(id);
    if let Some(mode) = state.container(&leader).map(|known| known.register.profile.mode) {
        deploy.mode = Some(mode);
        if !mode.uses_postcopy() {
            deploy.max_dependency_ms = Default::default();
        }
    }
    Ok(Some(GroupMember { name, leader, network: provider(core, deploy)? }))
}

/// The member whose network a deployment joins.
fn provider(core: &LoopCore, deploy: &Deploy) -> Result<Option<ContainerId>, ApiProblem> {
    let Some(name) = deploy.options.group.as_ref().and_then(|group| group.network.as_ref()) else { return Ok(None) };
    let state = core.ledger.state();
    let mut members = leader(&core.context, state, deploy).into_iter().flat_map(|id| state.group_members(&id));
    let named = members.find(|id| state.container(id).is_some_and(|known| known.register.name.as_str() == name));
    let provider = named.ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, format!("its group has no member `{name}` whose network it could join"))
            .remedy("deploy that one first, with the same `--group` and `--network shared`")
    })?;
    // The firewall knows one zone for an address.
    if state.container_attributes(&provider).get().is_some_and(|its: OperatorNetwork| its.shared)
        != deploy.shared_network
    {
        return Err(ApiProblem::new(Kind::Conflict, format!("it differs from `{name}` in `--shared-network`"))
            .remedy("give that option to both, or to neither"));
    }
    Ok(Some(provider))
}

pub(super) fn refused(refusal: &Refusal) -> ApiProblem {
    let remedy = match refusal {
        Refusal::CannotFence | Refusal::PinnedAndProtected => {
            "`godwit update MEMBER --on-site-loss wait` ends its group's protection"
        }
        Refusal::ForeignGroup => "choose another name for the group or its project",
        _ => "`godwit ps` lists the members of each group",
    };
    ApiProblem::new(Kind::Conflict, refusal.to_string()).remedy(remedy)
}

impl Lifecycle {
    /// Blocks a group's task queue until the result is dropped. A new member runs before it is registered, and a handoff
    /// must not take the group's volumes from under it.
    pub(super) async fn hold_group(
        &self,
        group: GroupMember,
        new: ContainerId,
    ) -> Result<oneshot::Sender<()>, ApiProblem> {
        let (leader, (hold, released), (begin, begun)) = (group.leader, oneshot::channel::<()>(), oneshot::channel());
        let queue = move |core: &mut LoopCore, claim: Option<Claim>| {
            core.queue_for(leader, async move {
                let _ = begin.send(());
                let _ = released.await;
                drop(claim);
            });
            Ok(())
        };
        match leader == new {
            true => self.event_loop.core(|core| queue(core, None)).await??,
            false => self.claim_then(leader, Request::Join, |_, core, claim| queue(core, Some(claim))).await?,
        }
        begun.await.map_err(|_| stopping())?;
        if let Some(provider) = group.network {
            let provider = self.context.runtime.inspect(provider).await.map_err(engine)?.deploy;
            if !provider.options.group.is_some_and(|group| group.provides_network) {
                return Err(ApiProblem::new(Kind::Conflict, format!("`{}` does not share its network", provider.name))
                    .remedy("deploy that one again, with `--network shared`"));
            }
        }
        self.protector.fence_new_member(new, leader).await.map_err(engine)?;
        Ok(hold)
    }
}
