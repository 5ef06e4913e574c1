//! Collects the inputs of each handoff step from the ledger and the site's state.

use std::sync::Arc;

use godwit_checkpoint::inventory::Terms;
use godwit_containers::containers::FilePlan;
use godwit_daemon_core::handoff::{Arrival, Guard, Haste, Incoming, Order, Preparation, Step, image_transfer, terms};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_options::clock::now;
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::device::{BidDevices, MoveWay};
use godwit_protocol::handoff::files::FileMove;
use godwit_protocol::handoff::{Action, Task};
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::returns::Returning;
use godwit_protocol::version::{RELEASE_5_RULES, Software};
use godwit_protocol::{ContainerId, Millis, SiteId};

/// The order for a task that the site state machine has just requested.
pub(super) fn of(core: &LoopCore, task: &Task, guard: Arc<dyn Guard>) -> Order {
    let (state, members) = (core.ledger.committed(), core.with_followers(&task.container));
    let profile = |id: &ContainerId| state.container(id).map(|known| known.register.profile);
    let mode =
        profile(&task.container).map(|profile| core.site.offered_mode(&task.offer, profile.mode)).unwrap_or_default();
    let (source, elsewhere) = (state.offer(&task.offer).map(|auction| auction.source), !core.owns(&task.container));
    let step = match task.action {
        Action::Serve { target } => {
            let mode = core.site.mode_towards(&target, mode);
            Step::Serve { target, mode, terms: terms_with(core, &target, task), files: file_plan(core, task, &target) }
        }
        Action::Prepare { source } => Step::Prepare(preparation(core, task, source, mode)),
        Action::Freeze { target } => {
            let limits = members.iter().filter_map(|(id, _)| Some(profile(id)?.max_downtime_ms));
            let within = Haste::Within(limits.filter(|limit| *limit > Millis(0)).min());
            let haste = if core.site.is_without_postcopy(&task.offer) { Haste::Deadline } else { within };
            Step::Freeze { target, mode: core.site.mode_towards(&target, mode), haste }
        }
        Action::Fetch { source, root } => Step::Fetch { source, root },
        Action::Restore => Step::Restore { source },
        Action::Resume => {
            Step::Resume { source, is_returned: elsewhere && state.taker(&task.offer) != Some(core.context.me) }
        }
        Action::Fill { source } => Step::Fill { source, places_late: core.site.places_pages_late(&task.container) },
        Action::Discard => Step::Discard { elsewhere },
        Action::Thaw => Step::Thaw,
        Action::Release => Step::Release,
    };
    Order { task: task.clone(), step, members, is_group: state.group(&task.container).is_some(), guard }
}

fn preparation(core: &LoopCore, task: &Task, source: SiteId, mode: Mode) -> Preparation {
    let (state, context) = (core.ledger.committed(), &core.context);
    let crosses = changes_architecture(core, task, &context.me);
    let incoming = |arrival: Arrival| {
        let (home, variant) =
            (state.home(&arrival.container), core.site.image_of(&arrival.container).filter(|_| crosses));
        // No site of another architecture has judged a variant.
        let (sender, image) = variant.as_ref().map_or((Some(&source), arrival.expected.image), |its| (None, its.id));
        Incoming {
            variant,
            image_holders: image_transfer::members_with(arrival.expected.image, source, state, &context.net),
            disk: context.disk.guest_of(&arrival.container),
            room: context.disk.check_reserve(),
            owed: context.owed_proof(state, home.as_ref(), sender, image),
            arrival,
        }
    };
    let members = core.arrivals(&task.container).into_iter().map(incoming).collect();
    Preparation {
        source,
        mode: core.site.mode_towards(&context.me, mode),
        needs: core.site.arriving_needs(&task.offer),
        terms: context.terms,
        unasked: core.site.unasked_bytes(now(), &task.offer),
        files: file_plan(core, task, &context.me),
        keeps_architecture: is_stateful(core, task) && state.protected(&task.container).is_some(),
        members,
    }
}

fn is_stateful(core: &LoopCore, task: &Task) -> bool {
    core.ledger
        .committed()
        .container(&task.container)
        .is_some_and(|known| known.register.profile.kind == Kind::Stateful)
}

/// Whether a handoff's target is known to have another architecture than its source.
fn changes_architecture(core: &LoopCore, task: &Task, target: &SiteId) -> bool {
    let offer = core.ledger.committed().offer(&task.offer);
    offer
        .zip(core.site.architecture_of(target))
        .is_some_and(|(offer, its)| offer.body.needs.architecture.as_str() != its)
}

/// The plan of a move of files to this target; none for another handoff.
fn file_plan(core: &LoopCore, task: &Task, target: &SiteId) -> Option<FilePlan> {
    let state = core.ledger.committed();
    let files: FileMove = state.offer_attributes(&task.offer)?.offer.get()?;
    let drops_layer = files.may_restart && changes_architecture(core, task, target);
    let sleep =
        files.is_asleep.then_some(godwit_containers::containers::SleepPlan { keeps_memory: files.keeps_memory() });
    let other = if *target == core.context.me { state.offer(&task.offer)?.source } else { *target };
    Some(FilePlan {
        sleep,
        is_stopped: files.is_stopped,
        has_layer: is_stateful(core, task) && !drops_layer,
        has_unnamed_volumes: has_release_5(core, &other),
    })
}

/// Whether a site is known to run 0.5.0 or later.
pub(super) fn has_release_5(core: &LoopCore, site: &SiteId) -> bool {
    let software = core.site.announced(now(), site).and_then(|attributes| attributes.get::<Software>());
    core.ledger.committed().rules().max(software.map_or(0, |its| its.newest_rules)) >= RELEASE_5_RULES
}

/// The terms of an attempt, by the winner's bid. For a bid without attributes its announcement counts.
fn terms_with(core: &LoopCore, target: &SiteId, task: &Task) -> Terms {
    let state = core.ledger.committed();
    let mut bids = state.offer_attributes(&task.offer).into_iter().flat_map(|tagged| &tagged.bids);
    let bid = bids.find(|(site, _)| site == target).map(|(_, attributes)| attributes.clone());
    let way = bid.as_ref().and_then(|bid| bid.get()).map(|devices: BidDevices| devices.way);
    let announced = bid.or_else(|| core.site.announced(now(), target)).unwrap_or_default();
    let is_manual = state.offer(&task.offer).is_some_and(|it| matches!(it.body.why, OfferReason::Manual { .. }))
        && !state.offer_attributes(&task.offer).is_some_and(|its| its.offer.has::<Returning>());
    let is_forced = core.context.config.force_moves || is_manual && core.forced.contains(&task.container);
    let mut terms = core.context.terms.common(terms::announced(&announced)).forced(is_forced);
    let is_of_other = !state.are_of_one_operator(target, &core.context.me);
    terms.is_verified = *target != core.context.me && terms::verifies(&announced, is_of_other);
    terms.has_gpu_state = way == Some(MoveWay::Driver);
    terms.bundles_sockets = has_release_5(core, target);
    terms
}
