//! `godwit offers`, `migrate` and `timeline`: start migrations and show their progress.

mod project;
pub(in crate::cli) mod rebalance;
mod request;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use clap::Args;
use futures::{Stream, StreamExt};
use godwit_api::request::Notice;
use godwit_api::view::{ContainerView, Migrate, OfferState, OfferView, Offered, TimelineView, TransferView};
use godwit_daemon_core::history::describe::say;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::table::{bytes, moment, short, span, table};
use godwit_project::terminal::output::{Out, measure_bytes};
use godwit_protocol::event::EndReason;
use godwit_protocol::{Event, Millis, OfferId};
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;

use self::request::{EndedOffer, offer_when_settled};
use crate::cli::losses::lost_memory;
use crate::cli::offers::{is_unfit, offers_table, remedies, state, stayed};
use crate::cli::passages::{baseline_remedy, one_way_note};
use crate::cli::subjects::{self, Parts, ScopeArgs, Subject};
use crate::cli::transfers;

/// The end of `godwit offers --help`.
pub const OFFERS_EXAMPLES: &str = "Examples:\n  godwit offers";

/// `godwit offers`.
pub async fn offers(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let offers: Vec<OfferView> = api.get(&["v1", "offers"], &[]).await?;
    out.show(&offers, |offers| offers_table(offers))?;
    stayed(&offers).iter().for_each(|stayed| out.remark(stayed));
    Ok(())
}

/// Arguments of `godwit migrate`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit migrate cam
  godwit migrate cam --to faro
  godwit migrate cam --prefer faro
  godwit migrate cam --restart

The bids decide the target. With `--prefer` it is that site if it bids, and else another. Neither flag moves a container that is there already.
The command waits for a move that is under way, and then for its own. Exit code 1 if the container stays, or loses its memory without leave to restart.
A stopped container stays stopped. A member moves with its whole group. A project moves part by part, and fails if a part stays.")]
pub struct MigrateArgs {
    /// Container name, id or unique id prefix; or else the name of a Compose project
    pub container: String,
    /// Move it to this site, or not at all: site name, id or unique id prefix
    #[arg(long, value_name = "SITE", conflicts_with = "prefer")]
    pub to: Option<String>,
    /// The preferred target: site name, id or unique id prefix
    #[arg(long, value_name = "SITE")]
    pub prefer: Option<String>,
    /// Wait for the handoff to end and print its timeline, which is the default
    #[arg(long, short, conflicts_with = "no_wait")]
    pub wait: bool,
    /// Return once it is offered
    #[arg(long)]
    pub no_wait: bool,
    /// Move it although that changes state which it may rely on, which `godwit check` names; or to an older kernel
    #[arg(long)]
    pub force: bool,
    /// Stop it, and start it at the target: it keeps its volumes, and loses its memory and connections
    #[arg(long, conflicts_with = "force")]
    pub restart: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

impl MigrateArgs {
    fn request(&self) -> Migrate {
        Migrate { prefer: self.prefer.clone(), to: self.to.clone() }
    }

    /// The name of the preferred or only target.
    fn site(&self) -> Option<&str> {
        self.to.as_deref().or(self.prefer.as_deref())
    }
}

/// `godwit migrate`.
pub async fn migrate(api: &ApiClient, args: MigrateArgs, out: Out) -> Result<(), CliError> {
    if args.restart {
        out.remark(
            "note: a restart loses memory and connections, and on another architecture the files outside volumes",
        );
    }
    let container = match subjects::find_container_first(api, &args.container, &args.scope).await? {
        Subject::Container { key, .. } => key,
        // The name is that of an absent first replica, whose move must not become one of all the others.
        Subject::Fleet { .. } if !args.scope.all => {
            return Err(CliError::Verdict(format!("{} is a fleet: name a member, or add `--all`", args.container)));
        }
        Subject::Fleet { members: containers, .. } | Subject::Project(Parts { containers, .. }) => {
            return project::migrate(api, &containers, &args, out).await;
        }
    };
    let before: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    // Listening first: the handoff may be over before the answer is read.
    let mut notices = api.notices().await?;
    let offer = offer_when_settled(api, &container, &args.request(), &args, out).await?;
    let Some(offer) = offer else {
        let text = format!("{} is at {} already\n", args.container, args.site().unwrap_or_default());
        return out.show(&json!({ "offer": null }), |_| text);
    };
    if args.no_wait {
        let view = api.get::<OfferView>(&["v1", "offers", &offer.to_string()], &[]).await.ok();
        view.and_then(|view| one_way_note(&view, args.to.as_deref())).iter().for_each(|note| out.remark(note));
        return out.show(&Offered { offer }, |_| {
            format!("offered as {offer}; `godwit timeline {}` shows the progress\n", short(&offer))
        });
    }
    let bar = out.progress(&format!("offer {}", short(&offer)));
    let stayed = follow(api, &mut notices, offer, &bar, out).await;
    bar.finish_and_clear();
    let stayed = stayed?;
    timeline(api, &offer.to_string(), out).await?;
    let Some(why) = stayed else {
        let moved = EndedOffer::read(&api.retrying(), offer, args.site()).await?;
        one_way_note(&moved.offer, None).iter().for_each(|note| out.remark(note));
        if let Some(refusal) = moved.refusal() {
            out.remark(&format!("it went to another site, since {refusal}; with `--to` it would have stayed"));
        }
        return lost_memory(api, &moved.offer, &before).await?.map_or(Ok(()), |loss| Err(CliError::Verdict(loss)));
    };
    let ended = EndedOffer::read(api, offer, args.site()).await.ok();
    let refusal = ended.as_ref().and_then(EndedOffer::refusal);
    let (why, ended) = match args.to {
        Some(_) => (refusal.unwrap_or(why), ended.map(EndedOffer::of_named_site)),
        None => (why, ended.map(|ended| ended.offer)),
    };
    let mut remedy = ended.as_ref().and_then(remedies);
    if let Some(remedy) = remedy.as_mut().filter(|_| ended.as_ref().is_some_and(is_unfit))
        && let Ok(check) = api.get(&["v1", "containers", &container, "check"], &[]).await
    {
        remedy.extend(baseline_remedy(&check).map(|advice| format!("; {advice}")));
    }
    Err(CliError::Stayed { why, remedy })
}

/// Waits for the end of a handoff; why the container stayed, if it did.
async fn follow(
    api: &ApiClient,
    notices: &mut (impl Stream<Item = Result<Notice, ApiError>> + Unpin),
    offer: OfferId,
    bar: &ProgressBar,
    out: Out,
) -> Result<Option<String>, CliError> {
    let is_owner_silent = AtomicBool::new(false);
    let mut progress = std::pin::pin!(transfers::show_move(api, offer, bar, &is_owner_silent, out));
    while let Some(notice) = tokio::select! { notice = notices.next() => notice, never = &mut progress => never } {
        match notice? {
            Notice::Committed { event, .. } if event.offer() == Some(offer) => match *event {
                Event::Closed { .. } => return Ok(None),
                Event::Ended { reason, .. } => return Ok(Some(why(&reason))),
                Event::Returned { possible_loss: true, .. } => {
                    return Ok(Some("operators have reclaimed it from its target".to_owned()));
                }
                Event::Returned { .. } => {
                    let ended = api.get::<OfferView>(&["v1", "offers", &offer.to_string()], &[]).await?.ended;
                    return Ok(Some(ended.unwrap_or_else(|| "the target could not restore it".to_owned())));
                }
                event => bar.set_message(stage(&event)),
            },
            Notice::Step { offer: about, step } if about == offer => bar.set_message(step.name),
            // This site's own part in the transfer.
            Notice::Progress { subject, task, done, total }
                if is_owner_silent.load(Relaxed) && subject == offer.to_string() =>
            {
                measure_bytes(bar, &task, done, total);
            }
            // Its end may be among what was missed.
            Notice::Missed { .. } => {
                let now: OfferView = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
                match now.state {
                    OfferState::Done => return Ok(None),
                    OfferState::Ended => return Ok(Some(now.ended.unwrap_or_default())),
                    _ => {}
                }
            }
            _ => {}
        }
    }
    Err(CliError::Verdict(format!("the site stopped before the handoff ended; `godwit timeline {}`", short(&offer))))
}

fn stage(event: &Event) -> String {
    match event {
        Event::Opened { .. } => "bidding",
        Event::BidPlaced { .. } => "receiving bids",
        Event::Awarded { .. } => "sending",
        Event::Passed { .. } => "sending to the next bidder",
        Event::Readied { .. } => "ready",
        Event::Received { .. } => "received",
        _ => "in progress",
    }
    .to_owned()
}

fn why(reason: &EndReason) -> String {
    match reason {
        EndReason::OwnerLost => "its owner was lost".to_owned(),
        EndReason::NoBids => "no site bid for it".to_owned(),
        EndReason::NoneLeft(last) => format!("all bidders gave up, the last one: {}", say(last)),
        EndReason::Aborted(why) => format!("the source aborted the offer: {}", say(why)),
    }
}

/// Arguments of `godwit timeline`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit offers\n  godwit timeline 9c1f")]
pub struct TimelineArgs {
    /// Id or unique id prefix of an offer, or of a takeover's record
    pub offer: String,
}

/// The output of `godwit timeline`.
#[derive(Serialize)]
struct Timeline {
    #[serde(flatten)]
    timeline: TimelineView,
    /// The progress of a move that is under way, if its owner answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    transfer: Option<TransferView>,
}

/// `godwit timeline`.
pub async fn timeline(api: &ApiClient, offer: &str, out: Out) -> Result<(), CliError> {
    let timeline: TimelineView = api.get(&["v1", "offers", offer, "timeline"], &[]).await?;
    let transfer = match transfers::is_under_way(timeline.state) {
        true => transfers::snapshot(api, timeline.container, timeline.offer).await,
        false => None,
    };
    out.show(&Timeline { timeline, transfer }, |Timeline { timeline, transfer }| {
        let progress = transfer.map(|now| format!("\n{}", transfers::text(&timeline.container_name, &now)));
        timeline_table(timeline) + &progress.unwrap_or_default()
    })
}

pub(in crate::cli) fn timeline_table(timeline: &TimelineView) -> String {
    let target = timeline.target_name.as_deref().unwrap_or("(no target yet)");
    let mut text = format!(
        "{} {}: {} from {} to {target}, {}\n",
        if timeline.steps.iter().any(|step| step.name == "takeover") { "takeover" } else { "offer" },
        short(&timeline.offer),
        timeline.container_name,
        timeline.source_name,
        state(timeline.state)
    );
    text.extend(timeline.actor.iter().map(|actor| format!("asked for by {actor}\n")));
    let Some(first) = timeline.steps.first().map(|step| step.at_ms) else { return text };
    text.push_str(&format!("from {} UTC\n\n", moment(first)));
    let rows: Vec<_> = timeline
        .steps
        .iter()
        .map(|step| {
            let since = format!("+{}", span(step.since_previous_ms));
            vec![span(step.at_ms.since(first)), since, step.name.clone(), step.site.clone(), step.detail.clone()]
        })
        .collect();
    text.push_str(&table(&[">AT", ">SINCE LAST", "STEP", "SITE", "DETAIL"], &rows));
    if let Some(downtime) = &timeline.downtime_ms {
        let parts: Vec<_> = downtime.iter().map(|(name, ms)| format!("{name} {ms} ms")).collect();
        let total = span(Millis(downtime.values().sum()));
        text.push_str(&format!("\nmeasured by the target: downtime {total} ({})\n", parts.join(", ")));
    }
    if let Some(total) = timeline.total_ms {
        text.push_str(&format!("from the award to the end of the transfer: {}\n", span(total)));
    }
    if let Some(moved) = timeline.bytes {
        text.push_str(&format!("moved {}\n", bytes(moved)));
    }
    text
}
