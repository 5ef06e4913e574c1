//! One-line descriptions of records, reasons and handoff steps.

use godwit_api::view::ConstraintsView;
use godwit_protocol::effect::Step;
use godwit_protocol::handoff::Action;
use godwit_protocol::parameters::Setting;
use godwit_protocol::protection::Protection;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::client::ClientChange;
use godwit_protocol::record::failover::{CopyStatus, Currency, FailoverChange, Takeover};
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::record::profile::ProfileChange;
use godwit_protocol::record::quorum_recovery::QuorumRecovery;
use godwit_protocol::record::reboot::{RebootChange, RebootStep};
use godwit_protocol::record::register::ActedAt;
use godwit_protocol::record::revision::RevisionChange;
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::record::volume::{VolumeChange, VolumeStep};
use godwit_protocol::returns::Returning;
use godwit_protocol::{Message, OfferId, SiteId, Time};
use time::UtcDateTime;

use super::History;

/// A human-readable, one-line summary of a record's message.
#[must_use]
pub fn summary(message: &Message, names: &History) -> String {
    let text = content(message, names);
    match message.attributes().get::<ActedAt>() {
        Some(ActedAt(at)) => format!("{text} (done at {} while cut off)", utc(at)),
        None => text,
    }
}

/// `2026-11-22 04:15:07 UTC`. A time beyond the year 9999 is shown as its number.
fn utc(at: Time) -> String {
    match UtcDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000) {
        Ok(t) => format!("{} {:02}:{:02}:{:02} UTC", t.date(), t.hour(), t.minute(), t.second()),
        Err(_) => at.to_string(),
    }
}

fn content(message: &Message, names: &History) -> String {
    let about = |offer: &OfferId| match names.container_of(offer) {
        Some(container) => format!("{}, offer {}", names.container(&container), offer.short()),
        None => format!("offer {}", offer.short()),
    };
    match message.untagged() {
        Message::Register(register) => {
            format!("{} ({}), {}", register.name, register.container.short(), register.image.reference)
        }
        Message::Retire(retire) => names.container(&retire.container),
        Message::Offer(offer) => {
            let why = why(&offer.why, message.attributes().has::<Returning>());
            format!("{}: {why}, {}", names.container(&offer.container), offer.size)
        }
        Message::Bid(bid) => {
            format!("{}, load {}, predicted {} of {}", about(&bid.offer), bid.load, bid.downtime_ms, bid.total_ms)
        }
        Message::Decline(decline) => format!("{}: {}", about(&decline.offer), say(&decline.reason)),
        Message::Ready(ready) => format!("{}, attempt {}", about(&ready.offer), ready.attempt),
        Message::Receipt(receipt) => {
            format!(
                "{}, attempt {}, state {}",
                about(&receipt.offer),
                receipt.attempt,
                receipt.yielded.body.root.short()
            )
        }
        Message::Abort(abort) => format!("{}, attempt {}: {}", about(&abort.offer), abort.attempt, say(&abort.reason)),
        Message::Done(done) => {
            let still = done.spans.standstill();
            let since = if super::outage::has_restarted(&done.spans) { " since the target's restart" } else { "" };
            format!("{}, {} transferred, downtime {still}{since}", about(&done.offer), done.bytes)
        }
        Message::Reclaim(reclaim) => about(&reclaim.offer),
        Message::Membership(membership) => match &membership.proposal.change {
            Change::Put(member) => format!("{} is {:?}", member.name, member.role).to_lowercase(),
            Change::Remove(site) => format!("{} leaves", names.site(site)),
            Change::Rotate(rotation) => {
                format!("{} is {} from now on", names.site(&rotation.body.old), rotation.author.short())
            }
        },
        Message::Amend(amendment) => named_change(&amendment.proposal.change, names),
        Message::Recover(record) => recovery(record, names),
        Message::Client(record) => match &record.change {
            ClientChange::Enroll { client, name, address } => format!("{name} ({}) at {address}", client.short()),
            ClientChange::Unenroll { client } => format!("client {}", client.short()),
            ClientChange::Bind { container, clients } => {
                format!("{}: {} clients", names.container(container), clients.len())
            }
        },
        Message::Profile(record) => match &record.change {
            ProfileChange::Add(profile) | ProfileChange::Replace(profile) => format!("profile {}", profile.name),
            ProfileChange::Remove(profile) => format!("profile {}", profile.short()),
        },
        Message::Failover(record) => failover(&record.change, names),
        Message::Trust(record) => trust(&record.change, names),
        Message::Revision(record) => revision(&record.change, names),
        Message::Volume(record) => volume(&record.change, names),
        Message::Fleet(record) => super::fleets::describe(record, names),
        Message::User(record) => super::actors::describe(&record.change),
        Message::Reboot(record) => reboot(&record.change, names),
        Message::Tagged(_) => content(message.untagged(), names),
        Message::Evidence(evidence) => {
            format!("{} equivocated at height {}", names.site(&evidence.culprit()), evidence.height())
        }
    }
}

fn recovery(QuorumRecovery { plan, tips, .. }: &QuorumRecovery, names: &History) -> String {
    let (lost, validators) = (site_list(&plan.lost, names), site_list(&plan.validators, names));
    format!(
        "recovery without a quorum: lost and banned: {lost}. Validators: {validators}. Sites that signed: {}",
        tips.len()
    )
}

fn site_list(sites: &[SiteId], names: &History) -> String {
    if sites.is_empty() {
        return "none".to_owned();
    }
    sites.iter().map(|site| names.site(site)).collect::<Vec<_>>().join(", ")
}

fn reboot(change: &RebootChange, names: &History) -> String {
    match change {
        RebootChange::Ask { sites, if_needed: true, .. } => format!("{}, if needed", site_list(sites, names)),
        RebootChange::Ask { sites, .. } => site_list(sites, names),
        RebootChange::Cancel => "the reboots that have not begun".to_owned(),
        RebootChange::Step(_, RebootStep::Wait(why)) => format!("waits: {why}"),
        RebootChange::Step(_, RebootStep::Take(_)) => "takes the turn, and drains".to_owned(),
        RebootChange::Step(_, RebootStep::Go(None)) => "reboots".to_owned(),
        RebootChange::Step(_, RebootStep::Go(Some(losses))) => format!("reboots: {losses}"),
        RebootChange::Step(_, RebootStep::End) => "is done".to_owned(),
        RebootChange::Step(_, RebootStep::Fail(why)) => format!("has failed: {why}"),
    }
}

fn volume(change: &VolumeChange, names: &History) -> String {
    match change {
        VolumeChange::Declare { volumes, .. } => match &volumes[..] {
            [one] => one.name.to_string(),
            all => format!("{} volumes", all.len()),
        },
        VolumeChange::Rescope { .. } => "under the operator's new key".to_owned(),
        VolumeChange::Step(entry, VolumeStep::Yield(target)) => format!("{} to {}", entry.id.name, names.site(target)),
        VolumeChange::Step(entry, VolumeStep::Receipt) => format!("{} from {}", entry.id.name, names.site(&entry.site)),
        VolumeChange::Step(entry, _) => format!("{} at {}", entry.id.name, names.site(&entry.site)),
    }
}

fn revision(change: &RevisionChange, names: &History) -> String {
    let name = names.container(&change.container());
    match change {
        RevisionChange::Begin(signed) => {
            let (new, signer) = (&signed.body, names.site(&signed.author));
            let changed = new.changed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            format!("{name}: revision {} by {signer}, {}, changes {changed}", new.number, new.image.reference)
        }
        RevisionChange::RollBack { number, reason, .. } => format!("{name}: revision {number}: {reason}"),
        RevisionChange::Keep { number, .. } | RevisionChange::Restore { number, .. } => {
            format!("{name}: revision {number}")
        }
    }
}

fn trust(change: &TrustChange, names: &History) -> String {
    match change {
        TrustChange::Declare(Declaration { mandate, labels, replaced }) => {
            let mut parts = vec![
                mandate.as_ref().map_or("no operator".to_owned(), |its| format!("operator {}", its.author.short())),
            ];
            parts.extend(labels.iter().map(ToString::to_string));
            parts.extend(replaced.iter().map(|one| format!("{} replaces {}", one.new.short(), one.old.short())));
            parts.join(", ")
        }
        TrustChange::Revoke(its) => {
            format!("{} is no site of operator {}", names.site(&its.body.site), its.author.short())
        }
        TrustChange::Agree(all) => {
            let partners: Vec<_> = all.body.partners.iter().map(|its| its.operator.short()).collect();
            let partners = if partners.is_empty() { "nobody".to_owned() } else { partners.join(", ") };
            format!("operator {} has agreements on hosting with {partners}", all.author.short())
        }
        TrustChange::Constrain { container, constraints } => {
            format!(
                "{}: {}",
                names.container(container),
                ConstraintsView::describe(constraints, |site| names.site(site))
            )
        }
    }
}

fn failover(change: &FailoverChange, names: &History) -> String {
    let name = change.container().map(|container| names.container(&container)).unwrap_or_default();
    match change {
        FailoverChange::Protect { protection: None, .. } => format!("{name}: wait"),
        FailoverChange::Protect { protection: Some(Protection { recovery, every }), .. } => {
            format!("{name}: {}, a checkpoint every {every}", format!("{recovery:?}").to_lowercase())
        }
        FailoverChange::SeekStandby { named, .. } => format!("{name}: {} sites named", named.len()),
        FailoverChange::StandbyBid { bid, .. } => format!("{name}: load {}", bid.load),
        FailoverChange::AppointStandby { .. } | FailoverChange::Evicted { .. } | FailoverChange::ConfirmCopy { .. } => {
            name
        }
        FailoverChange::CopyStatus(CopyStatus { currency: Currency::Stale, .. }) => {
            format!("{name}: its copies are stale")
        }
        FailoverChange::CopyStatus(_) => format!("{name}: its standby is in step"),
        FailoverChange::PassOn(pass) => format!("{name}: {}", pass.reason),
        FailoverChange::TakeBack(claim) => format!("{name}, {} approvals", claim.approvals.len()),
        FailoverChange::Recovered(recovered) => format!("{name}: {}", recovered.outcome),
        FailoverChange::Suspect { site } => format!("{} is silent", names.site(site)),
        FailoverChange::Alive { suspicion } => format!("refutes {}", suspicion.short()),
        FailoverChange::Takeover(Takeover { checkpoint, approvals, .. }) => format!(
            "{name} from {}, checkpoint {} with root {}, {} approvals",
            approvals.first().map(|approval| names.site(&approval.body.site)).unwrap_or_default(),
            checkpoint.body.sequence,
            checkpoint.body.root.short(),
            approvals.len()
        ),
        FailoverChange::LeasesEnded { membership } => format!("of membership epoch {membership}"),
    }
}

/// The one-word name of an offer's reason. `returns` says that the offer has the attribute [`Returning`].
#[must_use]
pub fn why(why: &OfferReason, returns: bool) -> &'static str {
    match why {
        _ if returns => "return",
        OfferReason::Overload { .. } => "overload",
        OfferReason::Mobility { .. } => "mobility",
        OfferReason::Drain => "drain",
        OfferReason::Manual { .. } => "manual",
        OfferReason::Approaching { .. } => "approaching",
        OfferReason::Consolidate { .. } => "consolidate",
        OfferReason::Return => "return",
        OfferReason::Displaced => "displaced",
        OfferReason::Unreliable => "unreliable",
    }
}

/// Human-readable text for the reason of a decline, an abort or a failed task.
#[must_use]
pub fn say(reason: &Reason) -> String {
    match reason {
        Reason::Cpu => "it has too little free CPU time".to_owned(),
        Reason::Memory => "it has too little free memory".to_owned(),
        Reason::Gpu => "not enough GPUs, or no room on them for the reservation or the load".to_owned(),
        Reason::Draining => "it is being drained".to_owned(),
        Reason::Architecture => "its CPU architecture differs".to_owned(),
        Reason::CpuFeature(name) => format!("its CPU lacks {name}"),
        Reason::Kernel => "its kernel is too old".to_owned(),
        Reason::Criu => "its CRIU is missing or too old".to_owned(),
        Reason::Image(cause) => format!("cannot get the image: {cause}"),
        Reason::Failed(cause) => cause.to_string(),
        Reason::Silent => "no response in time".to_owned(),
        Reason::Downtime(predicted) => format!("the predicted downtime of {predicted} exceeds the container's limit"),
        Reason::GpuState => "it cannot restore the container's GPU state".to_owned(),
        Reason::Operator => "requested by an operator".to_owned(),
    }
}

pub(super) fn action_name(action: &Action) -> &'static str {
    match action {
        Action::Serve { .. } => "Serve",
        Action::Prepare { .. } => "Prepare",
        Action::Freeze { .. } => "Freeze",
        Action::Fetch { .. } => "Fetch",
        Action::Restore => "Restore",
        Action::Resume => "Resume",
        Action::Fill { .. } => "Fill",
        Action::Discard => "Discard",
        Action::Thaw => "Thaw",
        Action::Release => "Release",
    }
}

pub(super) fn step_name(step: Step) -> &'static str {
    match step {
        Step::Serving => "serving",
        Step::Prepared => "prepared",
        Step::Freezing => "freezing",
        Step::Frozen => "frozen",
        Step::Yielded => "yield",
        Step::YieldReceived => "yield received",
        Step::Fetched => "fetched",
        Step::Restored => "restored",
        Step::Resuming => "resuming",
        Step::Resumed => "resumed",
        Step::Filled => "filled",
        Step::Thawing => "thawing",
        Step::Thawed => "thawed",
        Step::Discarded => "discarded",
        Step::Released => "released",
    }
}

/// A one-line description of an amendment to the mesh.
#[must_use]
pub fn mesh_change(change: &MeshChange) -> String {
    named_change(change, &History::default())
}

fn named_change(change: &MeshChange, names: &History) -> String {
    let setting = |Setting { key, value }: &Setting| match value {
        Some(value) => format!("set {key}={value}"),
        None => format!("unset {key}"),
    };
    match change {
        MeshChange::Abandon { site, restart } => {
            let verb = if *restart { "start anew at their homes" } else { "give up" };
            format!("{verb} the containers of site {}: possible second copy", names.site(site))
        }
        MeshChange::Upgrade { rules } => format!("upgrade the mesh to rules {rules}"),
        MeshChange::Parameters(settings) => settings.iter().map(setting).collect::<Vec<_>>().join(", "),
        MeshChange::Seats(seating) => {
            let (seated, unseated) = (site_list(&seating.seated, names), site_list(&seating.unseated, names));
            match (seating.seated.is_empty(), seating.unseated.is_empty()) {
                (false, false) => format!("pass the vote of {unseated} to {seated}"),
                (false, true) => format!("give a vote to {seated}"),
                (true, _) => format!("take the vote from {unseated}"),
            }
        }
        MeshChange::SetTimeBack => "set the ledger's time back".to_owned(),
        MeshChange::Reclaim { container } => {
            format!("reclaim {}, which a recovery left in doubt: possible second copy", names.container(container))
        }
    }
}

/// The words for the rate with which a bid has predicted.
pub(super) fn link(link: godwit_protocol::site::LinkRate) -> String {
    let (tenths, how) = (link.rate.0 / 12_500, if link.is_measured { "measured" } else { "guessed" });
    format!(" at a {how} {}.{} Mbit/s", tenths / 10, tenths % 10)
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, container, site};
    use godwit_protocol::attributes::Attributes;
    use godwit_protocol::bounded::List;
    use godwit_protocol::record::register::Retire;
    use godwit_protocol::seats::Seating;

    use super::*;

    #[test]
    fn a_change_made_while_cut_off_shows_its_time() {
        let attributes = Attributes::default().with(&ActedAt(Time(86_461_000)));
        let retire = Message::Retire(Retire { container: container(1) }).with_attributes(attributes);
        assert_eq!(summary(&retire, &History::default()), "01010101 (done at 1970-01-02 00:01:01 UTC while cut off)");
    }

    #[test]
    fn a_change_of_seats_names_its_sites() {
        let mut names = History::default();
        names.name_site(site(0), "porto");
        names.name_site(site(4), "faro");
        let seating = Seating { seated: List::first([site(4)]), unseated: List::first([site(0)]) };
        let message = Mesh::new().amendment(MeshChange::Seats(seating), &[]);
        assert_eq!(summary(&message, &names), "pass the vote of porto to faro");
    }
}
