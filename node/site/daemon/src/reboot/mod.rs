//! Reboots in turn: checks and appends an operator's request. `keeper` does this site's part in the round.

mod keeper;

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::handles::ReadApi;
use godwit_api::view::{Reboot, RebootRound};
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_ledger::reboot::{missing_quorum, pauses_ledger};
use godwit_protocol::bounded::List;
use godwit_protocol::record::reboot::{MAX_SITES, MAX_TIMEOUT, RebootChange};
use godwit_protocol::{Millis, SiteId};

use crate::reads::Reads;

/// The default time for each stage. A server's firmware alone can take ten minutes.
const TIMEOUT: Millis = Millis(1_200_000);

/// The handle of reboots.
pub(super) struct Reboots {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle,
    pub lifecycle: Lifecycle,
    pub reads: Reads,
}

impl Reboots {
    /// Adds sites to the round. `named` is the site that the request names.
    pub async fn ask_reboot(self: Arc<Self>, named: Option<SiteId>, wanted: Reboot) -> Result<RebootRound, ApiProblem> {
        let snapshot = self.reads.snapshots.latest().await?;
        let (state, me) = (&snapshot.state, snapshot.me);
        let timeout = wanted.timeout_ms.unwrap_or(TIMEOUT);
        if !(Millis(1_000)..=MAX_TIMEOUT).contains(&timeout) {
            return Err(ApiProblem::new(Kind::Invalid, "a reboot's timeout must be from 1 s to 1 h"));
        }
        let mut candidates = vec![named.unwrap_or(me)];
        if wanted.all {
            candidates =
                state.members().map(|member| member.site).filter(|site| !snapshot.is_foreign_site(site)).collect();
            // The command follows the round for as long as its own machine is up.
            candidates.sort_by_cached_key(|site| (*site == me, snapshot.history.site(site)));
        }
        let (mut sites, mut notes) = (Vec::new(), Vec::new());
        for site in candidates {
            match exclusion(&snapshot, &site, self.context.net.is_reachable(&site)) {
                Some(why) => notes.push(format!("{} cannot be rebooted: {why}", snapshot.history.site(&site))),
                None => sites.push(site),
            }
        }
        if sites.is_empty() {
            return Err(ApiProblem::new(Kind::Conflict, notes.join("; ")));
        }
        notes.extend(sites.iter().flat_map(|site| consequences(&snapshot, site)));
        let too_many = |_| ApiProblem::new(Kind::Invalid, format!("a round has at most {MAX_SITES} sites"));
        let ask = RebootChange::Ask {
            sites: List::new(sites.clone()).map_err(too_many)?,
            if_needed: wanted.if_needed,
            timeout,
        };
        self.event_loop.append(ask.into()).await?;
        let all = self.reads.reboots().await?.sites.into_iter();
        Ok(RebootRound { sites: all.filter(|one| sites.contains(&one.site)).collect(), notes })
    }

    pub async fn cancel_reboots(self: Arc<Self>) -> Result<(), ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        if state.reboot_round(&self.context.me).and_then(|round| round.current()).is_none() {
            return Err(ApiProblem::new(Kind::Conflict, "no reboot is under way"));
        }
        self.event_loop.append(RebootChange::Cancel.into()).await.map(drop)
    }
}

/// The reason why a site would only hold the round up.
fn exclusion(snapshot: &Snapshot, site: &SiteId, is_connected: bool) -> Option<String> {
    let why = match () {
        () if !snapshot.state.is_eligible(site) => "an observer or a suspended site takes no turn",
        () if !snapshot.state.may_reboot(&snapshot.me, site) => {
            "this site does not command for its operator, so run the command there"
        }
        () if !snapshot.is_heard(site) && !is_connected => "it is silent",
        () if snapshot.runs_only_pods(site) => "it is a Kubernetes node, whose other Pods need `kubectl drain`",
        () => return missing_quorum(&snapshot.state, site, |_| true),
    };
    Some(why.to_owned())
}

/// The interruptions that a site's reboot can be foreseen to cause.
fn consequences(snapshot: &Snapshot, site: &SiteId) -> Vec<String> {
    let (state, name) = (&snapshot.state, snapshot.history.site(site));
    let staying = state.containers_of(site).filter(|(id, _)| state.member_count() == 1 || state.must_stay(id));
    let staying: Vec<_> = staying.map(|(id, _)| snapshot.history.container(id)).collect();
    let pinned = (!staying.is_empty())
        .then(|| format!("{} cannot leave {name}, and will be down while it reboots", staying.join(", ")));
    let pause = pauses_ledger(state, site).then(|| format!("the ledger pauses while {name} reboots"));
    let guarded = state.protected_by(site).filter(|(id, ..)| state.protector(id).is_some_and(|(by, _)| by == *site));
    let guarded: Vec<_> = guarded.map(|(id, ..)| snapshot.history.container(&id)).collect();
    let copies = (!guarded.is_empty()).then(|| {
        format!("{name} has the only checkpoint of {}: a takeover may have to wait for its reboot", guarded.join(", "))
    });
    pinned.into_iter().chain(copies).chain(pause).collect()
}
