//! Checks and signs changes of the mesh with this site's key, and submits those that have enough approvals.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{MeshView, OutdatedView, ParameterView};
use godwit_daemon_core::loop_core::{LoopCore, LoopHandle};
use godwit_daemon_core::problem::future_lead;
use godwit_options::clock::now;
use godwit_protocol::parameters::{DEFINITIONS, Definition};
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::record::membership::{Member, Proposal};
use godwit_protocol::version::{NEWEST_RULES, Software};
use godwit_protocol::{Message, RecordId, Signable, Signed, SiteId, Verified};

/// Handle that checks, signs and submits changes of the mesh on the event loop, against the replica's newest state.
#[derive(Clone)]
pub struct Validator(pub LoopHandle);

impl Validator {
    /// The mesh's rules version and parameters, and the members that are too old for an upgrade.
    pub async fn mesh(self) -> Result<MeshView, ApiProblem> {
        self.0.core(|core| mesh(core)).await
    }

    pub async fn approve(self, proposal: Proposal) -> Result<Signed<Proposal>, ApiProblem> {
        self.0.core(|core| approve(core, proposal)).await?
    }

    pub async fn approve_reclaim(self, consent: ReclaimApproval) -> Result<Signed<ReclaimApproval>, ApiProblem> {
        self.0.core(move |core| approve_reclaim(core, consent)).await?
    }

    pub async fn approve_amendment(
        self,
        proposal: MeshProposal,
        force: bool,
    ) -> Result<Signed<MeshProposal>, ApiProblem> {
        let sign = move |core: &mut LoopCore| {
            check_amendment(core, &proposal, force)?;
            sign_as_validator(core, proposal)
        };
        self.0.core(sign).await?
    }

    /// Checks an amendment again before it submits it, because approvals may be hours old.
    pub async fn amend(self, amendment: Amendment, force: bool) -> Result<RecordId, ApiProblem> {
        let submit = move |core: &mut LoopCore| {
            check_amendment(core, &amendment.proposal, force)?;
            core.submit(Message::Amend(amendment))
        };
        self.0.core(submit).await??.committed().await
    }

    /// Appends a membership change or a reclaim. The ledger checks its approvals.
    pub async fn submit(self, message: Message) -> Result<RecordId, ApiProblem> {
        self.0.append(message).await
    }
}

fn approve(core: &LoopCore, proposal: Proposal) -> Result<Signed<Proposal>, ApiProblem> {
    let state = core.ledger.committed();
    if proposal.epoch != state.membership_epoch() {
        let epoch = state.membership_epoch();
        return Err(ApiProblem::new(Kind::Conflict, format!("the membership is at epoch {epoch}"))
            .remedy("make the proposal for that epoch"));
    }
    godwit_daemon_core::advice::check_change(state, &proposal.change)?;
    sign_as_validator(core, proposal)
}

fn approve_reclaim(core: &LoopCore, consent: ReclaimApproval) -> Result<Signed<ReclaimApproval>, ApiProblem> {
    let state = core.ledger.committed();
    let taken = state.offer(&consent.offer).filter(|_| state.is_reclaimable(&consent.offer));
    let epoch = taken.and_then(|auction| state.container(&auction.body.container)).map(|known| known.epoch);
    if epoch != Some(consent.epoch) {
        return Err(ApiProblem::new(
            Kind::Conflict,
            "nothing to reclaim: at this epoch the offer waits neither for `Done` nor for a silent target",
        )
        .remedy("`godwit offers` shows the offer's state"));
    }
    sign_as_validator(core, consent)
}

fn sign_as_validator<T: Signable<Author = SiteId>>(core: &LoopCore, body: T) -> Result<Signed<T>, ApiProblem> {
    let state = core.ledger.committed();
    if !state.validators().contains(&core.context.me) {
        return Err(ApiProblem::new(Kind::Conflict, "this site is not a validator, so it cannot approve"));
    }
    Signed::sign(&state.mesh(), &core.context.key, body)
        .map(Verified::into_signed)
        .map_err(|error| ApiProblem::failed(&error))
}

fn mesh(core: &LoopCore) -> MeshView {
    let state = core.ledger.committed();
    let set = state.parameters();
    let known = DEFINITIONS.iter().map(|known| ParameterView {
        key: known.key.to_owned(),
        value: set.get(known.key).map_or_else(|| known.default_text(), ToString::to_string),
        set: set.get(known.key).is_some(),
        help: Some(format!("{}; {}", known.help, known.range_text())),
    });
    let unknown = set.iter().filter(|(key, _)| Definition::of(key.as_str()).is_none());
    let unknown = unknown.map(|(key, value)| ParameterView {
        key: key.to_string(),
        value: value.to_string(),
        set: true,
        help: None,
    });
    MeshView {
        mesh: state.mesh(),
        rules: state.rules(),
        newest_rules: NEWEST_RULES,
        epoch: state.membership_epoch(),
        approvals_needed: u32::try_from(state.quorum().needed()).unwrap_or(u32::MAX),
        validator: state.validators().contains(&core.context.me),
        hands_seat_on: super::seats::would_hand_on(core),
        parameters: known.chain(unknown).collect(),
        outdated: outdated(core, NEWEST_RULES),
        outdated_vehicles: Vec::new(),
    }
}

/// The members that are not known to support a rules version.
fn outdated(core: &LoopCore, rules: u16) -> Vec<OutdatedView> {
    let (state, now) = (core.ledger.committed(), now());
    let needed = state.needed_for_upgrade();
    let view = |member: &Member| {
        let software = core.site.announced(now, &member.site).and_then(|announced| announced.get::<Software>());
        let reason = match software {
            Some(software) => format!("runs godwit {}", software.version),
            None if core.context.net.is_reachable(&member.site) => {
                "announces no version, or has just started".to_owned()
            }
            None => "is not connected".to_owned(),
        };
        OutdatedView { site: member.site, name: member.name.to_string(), needed: needed.contains(&member.site), reason }
    };
    state.members().filter(|member| !core.site.is_ready_for(now, &member.site, rules)).map(view).collect()
}

fn check_amendment(core: &LoopCore, proposal: &MeshProposal, force: bool) -> Result<(), ApiProblem> {
    let state = core.ledger.committed();
    let conflict = |text: String| ApiProblem::new(Kind::Conflict, text);
    state.check_mesh_change(&proposal.change).map_err(|why| conflict(format!("the ledger would refuse it: {why}")))?;
    if proposal.epoch != state.membership_epoch() {
        let text =
            format!("the proposal is for epoch {}, and the mesh is at {}", proposal.epoch, state.membership_epoch());
        return Err(conflict(text).remedy("the members, rules or parameters have changed since: propose it again"));
    }
    if let Some(tag) = proposal.attributes.unknown_critical() {
        return Err(conflict(format!("the proposal has the unknown critical attribute {tag}")).remedy("upgrade godwit"));
    }
    match &proposal.change {
        _ if force => Ok(()),
        MeshChange::Abandon { site, .. } if *site == core.context.me || !core.is_away(site) => {
            Err(conflict(format!("{} is still heard", core.history.site(site)))
                .remedy("wait until `godwit sites` shows it as away; `godwit drain` empties a site that is up"))
        }
        MeshChange::Abandon { .. } | MeshChange::Reclaim { .. } => Ok(()),
        MeshChange::Seats(seating) => super::seats::check(core, seating),
        MeshChange::SetTimeBack if future_lead(state, now()).is_some() => Ok(()),
        MeshChange::SetTimeBack => Err(conflict("the time of the last block is not in the future".to_owned())
            .remedy("if this machine's clock is wrong, correct it first")),
        MeshChange::Upgrade { rules } => {
            let blocking: Vec<OutdatedView> = outdated(core, *rules).into_iter().filter(|site| site.needed).collect();
            if blocking.is_empty() { Ok(()) } else { Err(OutdatedView::problem(&blocking, *rules)) }
        }
        MeshChange::Parameters(settings) => {
            let mut set = settings.iter().filter(|setting| setting.value.is_some());
            match set.find(|setting| Definition::of(setting.key.as_str()).is_none()) {
                Some(unknown) => Err(conflict(format!("this godwit knows no parameter `{}`", unknown.key))
                    .remedy("`godwit mesh show` lists the parameters; --force sets one of a later release")),
                None => Ok(()),
            }
        }
    }
}
