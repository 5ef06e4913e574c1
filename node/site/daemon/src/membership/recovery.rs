//! The initiator's side of `godwit recover`: surveys the surviving sites, collects their tips, and has the block signed.
//!
//! ```text
//! survey ─► (dry run ends) ─► each site pledges ─► fetch the highest tip ─► build ─► new validators sign ─► commit
//! ```
//!
//! Every step can be repeated, so the same command resumes an interrupted recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{Recover, RecoveryView};
use godwit_config::storage::rebuild::{FORGOT, UsedMark};
use godwit_config::storage::recoveries;
use godwit_daemon_core::loop_core::{LoopCore, Step};
use godwit_daemon_core::problem::unsaved;
use godwit_daemon_core::replica::Pledge;
use godwit_ledger::block::{Block, Height};
use godwit_ledger::recover::{self, Accepted};
use godwit_ledger::replica::{Input, LedgerMessage};
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::record::quorum_recovery::{Consent, MAX_TIPS, RecoveryPlan, Tip};
use godwit_protocol::{ContainerId, Hash, Signed, SiteId, Verified};
use tokio::time::timeout;

use super::wire::{Answer, RecoveryStep, Request, Survey};
use super::{Governance, conflict};

/// The longest wait for blocks that a connected site has. It is below the deadline of a request between sites.
const FETCH_WAIT: Duration = Duration::from_secs(8);

const AGAIN: &str = "run the same command again, which resumes the recovery; `godwit recover --cancel` ends it";

impl Governance {
    pub(super) async fn recover(&self, request: Recover) -> Result<RecoveryView, ApiProblem> {
        let _turn = self.recovering.try_lock().map_err(|_| conflict("another `godwit recover` runs at this site"))?;
        tokio::time::sleep(self.validator.0.core(|core| core.contact.listening_left(Instant::now())).await?).await;
        let (state, plan) = self.validator.0.core(move |core| plan(core, &request.lost)).await??;
        let sign = |key| Signed::sign(&state.mesh(), key, Consent { plan: plan.id(&state.mesh()) }).ok();
        let consent = self.context.operator.key.as_ref().and_then(sign).map(Verified::into_signed);
        let consents: Vec<Signed<Consent>> = consent.into_iter().collect();
        let surveys = self.survey(&state, &plan, &consents).await?;
        let mut view = self.preview_recovery(&state, &plan, &surveys, !consents.is_empty());
        if request.dry_run {
            return Ok(view);
        }
        if let Some(site) = plan.validators.iter().find(|site| !surveys[site].accepts) {
            return Err(conflict(format!(
                "the validator {} has not accepted the recovery",
                self.context.name_of(site)
            ))
            .remedy(format!(
                "run `godwit recover --accept {}` as root at each of {}, and then this command again",
                view.plan,
                view.must_accept.join(", ")
            )));
        }
        self.accept_recovery(view.plan).await?;
        let tips = self.collect_tips(&plan, &consents, &surveys).await?;
        let block = self.build_recovery(plan.clone(), consents, tips).await?;
        (view.height, view.block) = (block.header.height.0, Some(block.header.hash()));
        *self.recoverer.lock() = acting::current().map(|actor| (plan.clone(), actor));
        self.commit_recovery(&plan, block).await.map(|()| view)
    }

    /// Asks the members that are up whether they would take part. Fails unless all new validators answer.
    async fn survey(
        &self,
        state: &State,
        plan: &RecoveryPlan,
        consents: &[Signed<Consent>],
    ) -> Result<BTreeMap<SiteId, Survey>, ApiProblem> {
        let is_up = |site: &SiteId| self.context.net.is_reachable(site) && !state.is_banned(site);
        let others = state.members().map(|member| member.site).filter(|site| !state.validators().contains(site));
        let others = others.filter(|site| *site != self.me() && is_up(site));
        let asked: Vec<SiteId> = plan.validators.iter().copied().chain(others).take(MAX_TIPS).collect();
        let step = RecoveryStep::Survey(plan.clone(), consents.to_vec());
        let mut surveys = BTreeMap::new();
        for (site, answer) in self.ask_each(&asked, &step).await {
            match answer {
                Answer::Surveyed(survey) => {
                    surveys.insert(site, Survey { accepts: survey.accepts || site == self.me(), ..survey });
                }
                answer if plan.validators.contains(&site) => {
                    let remedy = "every surviving validator takes part: bring it back, or name it with `--lost`";
                    return Err(self.failed_at(&site, &answer).remedy(remedy));
                }
                _ => {}
            }
        }
        let votes = |site: &&SiteId| surveys.get(site).is_some_and(|survey| survey.votes);
        if state.quorum().is_met(state.validators().iter().filter(votes).count()) {
            return Err(conflict("the validators still have a quorum, so the ledger needs no recovery")
                .remedy("a lost validator's seat passes to another site by itself; if there is none, add one with `godwit invite`"));
        }
        let highest = surveys.values().map(|survey| survey.height).max().unwrap_or_default();
        self.validator.0.core(move |core| follow_unless_built(core, highest)).await?;
        self.await_height(highest).await;
        // A member that claims blocks and gives none must not prevent the recovery.
        surveys.retain(|site, survey| survey.height <= state.height() || plan.validators.contains(site));
        if self.state().height() > state.height() || surveys.values().any(|survey| survey.height > state.height()) {
            return Err(conflict(format!(
                "another site has blocks up to {highest}, and this site had only {}",
                state.height()
            ))
            .remedy("run the command again, once this site has fetched them"));
        }
        Ok(surveys)
    }

    fn preview_recovery(
        &self,
        state: &State,
        plan: &RecoveryPlan,
        surveys: &BTreeMap<SiteId, Survey>,
        is_signed: bool,
    ) -> RecoveryView {
        let taking_part: BTreeSet<SiteId> =
            surveys.iter().filter(|(_, it)| it.accepts).map(|(site, _)| *site).collect();
        let sites = |is_so: &dyn Fn(&SiteId) -> bool| {
            let members = state.members().filter(|member| is_so(&member.site) && !state.is_banned(&member.site));
            members.map(|member| member.name.to_string()).collect()
        };
        let doubts: BTreeSet<ContainerId> =
            recover::doubts(state, &taking_part).into_iter().map(|(id, _)| id).collect();
        let (mut kept, mut at_lost_sites, mut in_doubt) = (Vec::new(), Vec::new(), Vec::new());
        for (id, known) in state.containers() {
            let list = match known.owner {
                _ if doubts.contains(&state.leader(id)) => &mut in_doubt,
                owner if plan.lost.contains(&owner) || state.is_banned(&owner) => &mut at_lost_sites,
                _ => &mut kept,
            };
            list.push(known.register.name.to_string());
        }
        RecoveryView {
            plan: plan.id(&state.mesh()),
            height: state.height().next().0,
            block: None,
            signed_by_operator: is_signed,
            lost: sites(&|site| plan.lost.contains(site)),
            validators: sites(&|site| plan.validators.contains(site)),
            taking_part: sites(&|site| taking_part.contains(site)),
            must_accept: sites(&|site| surveys.contains_key(site) && !taking_part.contains(site)),
            silent: sites(&|site| !surveys.contains_key(site) && !plan.lost.contains(site)),
            kept,
            at_lost_sites,
            in_doubt,
        }
    }

    /// Has each site that accepts the recovery stop following, and fetches the highest of their tips.
    async fn collect_tips(
        &self,
        plan: &RecoveryPlan,
        consents: &[Signed<Consent>],
        surveys: &BTreeMap<SiteId, Survey>,
    ) -> Result<Vec<Signed<Tip>>, ApiProblem> {
        let sites: Vec<SiteId> = surveys.iter().filter(|(_, survey)| survey.accepts).map(|(site, _)| *site).collect();
        let (mut tips, mesh) = (Vec::new(), self.context.net.mesh());
        let is_its = |tip: &Signed<Tip>, site| {
            (tip.author, tip.body.plan) == (site, plan.id(&mesh)) && tip.clone().verify(&mesh).is_ok()
        };
        for (site, answer) in self.ask_each(&sites, &RecoveryStep::Pledge(plan.clone(), consents.to_vec())).await {
            match answer {
                Answer::Pledged(tip) if is_its(&tip, site) => tips.push(*tip),
                answer if plan.validators.contains(&site) => return Err(self.failed_at(&site, &answer).remedy(AGAIN)),
                _ => {}
            }
        }
        let highest = tips.iter().map(|tip| tip.body.height).max().unwrap_or_default();
        self.validator.0.core(move |core| follow_unless_built(core, highest)).await?;
        self.await_height(highest).await;
        let state = self.state();
        let is_held =
            |tip: &Tip| tip.height < state.height() || (tip.height, tip.block) == (state.height(), state.tip());
        tips.retain(|tip| is_held(&tip.body) || plan.validators.contains(&tip.author));
        Ok(tips)
    }

    /// Builds the recovery's block and stores it, or returns the one of an interrupted run.
    async fn build_recovery(
        &self,
        plan: RecoveryPlan,
        consents: Vec<Signed<Consent>>,
        tips: Vec<Signed<Tip>>,
    ) -> Result<Block, ApiProblem> {
        let build = move |core: &mut LoopCore| {
            let pledge = core.ledger.pledge().filter(|pledge| pledge.plan == plan);
            if let Some(block) = pledge.ok_or_else(|| conflict("the recovery was cancelled"))?.block.clone() {
                return Ok(block);
            }
            let built =
                recover::build(core.ledger.committed(), &core.context.key, now(), (plan.clone(), consents), tips);
            let block =
                built.map_err(|why| conflict(format!("cannot build the recovery's block: {why}")).remedy(AGAIN))?;
            core.ledger.store_pledge(Pledge { plan, block: Some(block.clone()) }).map_err(unsaved).map(|()| block)
        };
        self.validator.0.core(build).await?
    }

    async fn commit_recovery(&self, plan: &RecoveryPlan, block: Block) -> Result<(), ApiProblem> {
        let (height, mut signatures) = (block.header.height, Vec::new());
        for (site, answer) in self.ask_each(&plan.validators, &RecoveryStep::Sign(block.clone())).await {
            let Answer::Signed(signature) = answer else { return Err(self.failed_at(&site, &answer).remedy(AGAIN)) };
            signatures.push((site, signature));
        }
        let committed = recover::certify(block, signatures).map_err(|bad| ApiProblem::failed(&bad).remedy(AGAIN))?;
        let input = Input::Message { from: self.me(), message: LedgerMessage::Blocks(List::first([committed])) };
        self.validator.0.core(|core| core.queue.push_back(Step::Replica(input))).await?;
        if self.await_height(height).await {
            return Ok(());
        }
        Err(ApiProblem::new(Kind::Failed, "this site has not followed the recovery's block").remedy(AGAIN))
    }

    /// Records that this site's root accepts a recovery, by its plan's id or its block's hash.
    pub(super) async fn accept_recovery(&self, hash: Hash) -> Result<(), ApiProblem> {
        let key = &self.context.config.key;
        recoveries::add(key, [hash]).map_err(|error| {
            ApiProblem::failed(&error).remedy(format!("make {} writable", recoveries::path(key).display()))
        })?;
        let accept = move |core: &mut LoopCore| {
            core.ledger.accept(Accepted::new([hash], []));
            core.queue.push_back(Step::Replica(Input::Tick));
        };
        self.validator.0.core(accept).await
    }

    /// Ends this site's part in a recovery whose block it has not signed. The initiator ends that of the others too.
    pub(super) async fn cancel_recovery(&self) -> Result<(), ApiProblem> {
        let pledge = self.validator.0.core(|core| core.ledger.pledge().cloned()).await?;
        let Pledge { plan, block } = pledge.ok_or_else(|| conflict("this site takes part in no recovery"))?;
        if plan.initiator == self.me() && block.is_none() {
            let state = self.state();
            let others = state.members().map(|member| member.site).filter(|site| self.context.net.is_reachable(site));
            let others: Vec<SiteId> = others.filter(|site| *site != self.me()).collect();
            self.ask_each(&others, &RecoveryStep::Cancel(plan.clone())).await;
        }
        self.validator.0.core(move |core| super::pledge::cancel(core, &plan)).await?
    }

    /// Whether the ledger has reached a height after a short wait.
    pub(super) async fn await_height(&self, height: Height) -> bool {
        let mut ledger = self.context.ledger.clone();
        timeout(scaled(FETCH_WAIT), ledger.wait_for(|state| state.height() >= height)).await.is_ok_and(|it| it.is_ok())
    }

    async fn ask_each(&self, sites: &[SiteId], step: &RecoveryStep) -> Vec<(SiteId, Answer)> {
        let ask = |site: &SiteId| self.ask(*site, Request::Recover(Box::new(step.clone())));
        sites.iter().copied().zip(join_all(sites.iter().map(ask)).await).collect()
    }

    fn failed_at(&self, site: &SiteId, answer: &Answer) -> ApiProblem {
        let why = if let Answer::Blocked(why) = answer { why.as_str() } else { "its answer is unexpected" };
        conflict(format!("the validator {} does not take part: {why}", self.context.name_of(site)))
    }
}

/// Lets a pledged initiator fetch another site's blocks, unless it has built the recovery's block on its own last one.
fn follow_unless_built(core: &mut LoopCore, height: Height) {
    if core.ledger.pledge().is_some_and(|pledge| pledge.block.is_none()) {
        core.ledger.follow_until(height.max(core.ledger.committed().height()));
        core.queue.push_back(Step::Replica(Input::Tick));
    }
}

/// The plan without the named validators, and the state that it is for.
fn plan(core: &LoopCore, lost: &[String]) -> Result<(State, RecoveryPlan), ApiProblem> {
    let (state, at) = (core.ledger.committed(), Instant::now());
    if state.height() == Height(0) && core.ledger.replica().has_forgotten() {
        let (mark, data) = (UsedMark::of(&core.context.config.key, &state.mesh()), &core.context.config.data_dir);
        return Err(conflict("this site has lost its ledger, and no other site has given it a block").remedy(format!(
            "add another site's id, which `godwit status` shows there, as a line of {}, and restart godwit; if the mesh has no other \
             site, delete {} instead, and it begins anew",
            mark.path.display(),
            data.join(FORGOT).display()
        )));
    }
    let validators = state.validators().iter().map(|site| Candidate { id: *site, name: core.history.site(site) });
    let validators: Vec<_> = validators.collect();
    let lost: BTreeSet<SiteId> =
        lost.iter().map(|name| one("validator", name, &validators)).collect::<Result<_, _>>()?;
    if let Some(site) = lost.iter().find(|site| core.contact.hears(site, at)) {
        return Err(conflict(format!("{} is still heard", core.history.site(site)))
            .remedy("name only validators that are lost for good; a site counts as silent after 15 s"));
    }
    let silent =
        validators.iter().filter(|it| !core.contact.hears(&it.id, at) && !core.context.net.is_connected(&it.id));
    let silent: Vec<&str> = silent.map(|it| it.name.as_str()).collect();
    if lost.is_empty() && !silent.is_empty() && !core.contact.hears_quorum(state, at) {
        return Err(conflict(format!("these validators are silent: {}", silent.join(", "))).remedy(format!(
            "if they are lost for good, name them: godwit recover --dry-run --lost {}",
            silent.join(",")
        )));
    }
    let plan = recover::plan(state, core.context.me, &lost).map_err(|why| conflict(why.to_string()))?;
    Ok((state.clone(), plan))
}
