//! The table of offers, and the remedies for those that have failed.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::text_causes::{is_disk_full, is_port_taken, is_register_misfit};
use godwit_api::view::{OfferState, OfferView};
use godwit_project::terminal::output::table::{or_dash, short, table, time_of_day};
use godwit_protocol::record::bid::Reason;

/// One line for each remedy, naming the containers whose last offer failed for that reason.
pub fn stayed(offers: &[OfferView]) -> Vec<String> {
    let (mut seen, mut by_remedy) = (BTreeSet::new(), BTreeMap::<String, Vec<&str>>::new());
    // The newest come first.
    for last in offers.iter().filter(|offer| seen.insert(offer.container)) {
        if let Some(advice) = remedies(last).filter(|_| last.state == OfferState::Ended) {
            by_remedy.entry(advice).or_default().push(&last.container_name);
        }
    }
    by_remedy.into_iter().map(|(advice, names)| format!("{} stayed: {advice}", names.join(", "))).collect()
}

/// The remedy for a container whose processes cannot move.
pub const RESTART_REMEDY: &str = "`godwit migrate --restart` moves it with its volumes and without its memory; \
    `godwit update --on-drain restart` lets a drain do that";

/// The remedy for a target with an older kernel.
const FORCE_REMEDY: &str = "`godwit migrate --force` tries an older kernel, which may lack what its programs use";

/// The remedies for a failed offer, derived from its declines.
pub fn remedies(offer: &OfferView) -> Option<String> {
    if offer.lost_memory {
        return Some("move it again once `godwit ps` shows it running".to_owned());
    }
    if offer.bids.is_empty() && offer.declines.is_empty() {
        return Some("no answer came in time: `godwit sites` shows which sites are up, and their load".to_owned());
    }
    if let Some(target) = &offer.winner_name
        && offer.ended.as_deref().is_some_and(is_port_taken)
    {
        return Some(format!(
            "free that port at {target}, where `ss -tulpn` names its program, or choose another site"
        ));
    }
    // A restart would need the room too.
    if let Some(target) = &offer.winner_name
        && offer.ended.as_deref().is_some_and(is_disk_full)
    {
        return Some(format!("free disk space, whose use `godwit df` shows at {target} and {}", offer.source_name));
    }
    let mut all: BTreeSet<&str> = offer.declines.iter().filter_map(|decline| remedy(&decline.reason)).collect();
    let is_older = offer.declines.iter().any(|decline| decline.reason == Reason::Kernel);
    all.extend((offer.carries_memory && is_older).then_some(FORCE_REMEDY));
    // If the winner has not declined, it fell silent, or the dump or the restore has failed.
    let has_failed = offer.winner.is_some_and(|winner| offer.declines.iter().all(|one| one.site != winner));
    let was_silent = offer.ended_by_silence;
    all.extend(
        (has_failed && was_silent)
            .then_some("move it again once `godwit sites` shows the target as up and not overloaded"),
    );
    all.extend((offer.carries_memory && (is_unfit(offer) || has_failed && !was_silent)).then_some(RESTART_REMEDY));
    (!all.is_empty()).then(|| all.into_iter().collect::<Vec<_>>().join("; "))
}

/// Whether a site has declined an offer because its machine does not fit.
pub fn is_unfit(offer: &OfferView) -> bool {
    offer.declines.iter().any(|decline| match &decline.reason {
        Reason::Architecture | Reason::CpuFeature(_) | Reason::Kernel | Reason::Criu | Reason::GpuState => true,
        other => is_register_misfit(other),
    })
}

/// What an operator can do about a decline.
fn remedy(reason: &Reason) -> Option<&'static str> {
    Some(match reason {
        Reason::Cpu => {
            "`godwit sites` shows each site's load: make room there, or lower its `--cpu-reservation` with `godwit update`"
        }
        Reason::Memory => {
            "`godwit sites` shows each site's load: make room there, or lower its `--memory-reservation` with `godwit update`"
        }
        Reason::Gpu => "`godwit sites` shows the load and the reservations of each device",
        Reason::Draining => "a draining site declines all containers: run `godwit drain --off` there",
        Reason::Criu | Reason::GpuState => "`godwit doctor` at the other sites shows what they lack",
        _ => return None,
    })
}

pub fn offers_table(offers: &[OfferView]) -> String {
    let row = |offer: &OfferView| {
        vec![
            short(&offer.offer),
            time_of_day(offer.opened),
            offer.container_name.clone(),
            offer.source_name.clone(),
            if offer.restarts { format!("{} (restart)", offer.why) } else { offer.why.clone() },
            state(offer.state).to_owned(),
            or_dash(offer.winner_name.clone()),
            offer.bids.len().to_string(),
            offer.declines.len().to_string(),
            offer.attempt.to_string(),
            or_dash(offer.ended.clone()),
        ]
    };
    let headings =
        ["OFFER", "OPENED", "CONTAINER", "SOURCE", "WHY", "STATE", "WINNER", ">BIDS", ">DECLINES", ">ATTEMPT", "ENDED"];
    table(&headings, &offers.iter().map(row).collect::<Vec<_>>())
}

pub fn state(state: OfferState) -> &'static str {
    match state {
        OfferState::Bidding => "bidding",
        OfferState::Awarded => "awarded",
        OfferState::Ready => "ready",
        OfferState::Received => "received",
        OfferState::Done => "done",
        OfferState::Ended => "ended",
    }
}
