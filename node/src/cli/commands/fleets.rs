//! `godwit fleets` and `scale`: list fleets and their slots, and change the number of replicas.

use clap::Args;
use godwit_api::view::{ChangeFleet, FleetOptions, FleetView, SlotView};
use godwit_project::client::ApiClient;
use godwit_project::client::fleets::{print_failures, word};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, or_dash, short, span, table};
use godwit_protocol::fleet::MAX_REPLICAS;

use crate::cli::fleet_changes::{self, WaitArgs};

/// Arguments of `godwit fleets`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit fleets\n  godwit fleets web")]
pub struct FleetsArgs {
    /// Show this fleet's slots: which site has which revision, and what each waits for
    fleet: Option<String>,
}

/// `godwit fleets`.
pub async fn fleets(api: &ApiClient, args: &FleetsArgs, out: Out) -> Result<(), CliError> {
    let Some(name) = &args.fleet else {
        let all: Vec<FleetView> = api.get(&["v1", "fleets"], &[]).await?;
        let headings = ["NAME", "RULE", ">SERVING", ">READY", ">REVISION", "STATE", "IMAGE", "TENANT"];
        out.show(&all, |all| table(&headings, &all.iter().map(row).collect::<Vec<_>>()))?;
        all.iter().for_each(|fleet| fleet.failure.iter().for_each(|why| out.remark(&format!("{}: {why}", fleet.name))));
        return Ok(());
    };
    let fleet: FleetView = api.get(&["v1", "fleets", name], &[]).await?;
    out.show(&fleet, details)?;
    if !out.json {
        print_failures(api, &fleet, out).await;
    }
    Ok(())
}

fn rule(fleet: &FleetView) -> String {
    if fleet.options.every_site {
        "every site"
    } else if fleet.options.each_client {
        "each client"
    } else {
        "replicas"
    }
    .to_owned()
}

fn row(fleet: &FleetView) -> Vec<String> {
    let FleetView { name, revision, state, image, tenant, slots, .. } = fleet;
    let [serving, ready] = [fleet.serving(), fleet.ready()].map(|count| format!("{count}/{}", slots.len()));
    vec![
        name.clone(),
        rule(fleet),
        serving,
        ready,
        revision.to_string(),
        word(state),
        image.clone(),
        or_dash(tenant.clone()),
    ]
}

fn details(fleet: &FleetView) -> String {
    let FleetOptions { update, replace_after_ms, max_per_site, .. } = fleet.options;
    let at_once = update.parallelism.filter(|count| *count > 0).map_or("all".to_owned(), |count| count.to_string());
    let mut lines = vec![
        ("rule", rule(fleet)),
        ("state", format!("{}, {}", word(&fleet.state), fleet.readiness())),
        ("revision", format!("{} with {}, kept by {}", fleet.revision, fleet.image, fleet.keepers.join(", "))),
        (
            "updates",
            format!("{at_once} at once, {}, {} after a failure", word(&update.order), word(&update.failure_action)),
        ),
        ("constraints", fleet.constraints.clone()),
    ];
    lines.extend(fleet.schedule.as_ref().map(|schedule| ("schedule", schedule.as_str().to_owned())));
    lines.extend(max_per_site.filter(|most| *most > 0).map(|most| ("max per site", most.to_string())));
    lines.extend(replace_after_ms.filter(|after| after.0 > 0).map(|after| ("replace after", span(after))));
    lines
        .extend(Some(&fleet.options.client_labels).filter(|all| !all.is_empty()).map(|all| ("clients", all.join(","))));
    lines.extend(fleet.failure.clone().map(|why| ("last failure", why)));
    let row = |SlotView { name, client_name, container, site_name, revision, state, reason, .. }: SlotView| {
        let revision = or_dash(revision.map(|number| number.to_string()));
        let name = client_name.map_or(name.clone(), |client| format!("{name} ({client})"));
        vec![name, or_dash(container.as_ref().map(short)), or_dash(site_name), revision, word(&state), or_dash(reason)]
    };
    let headings = ["NAME", "CONTAINER", "SITE", ">REVISION", "STATE", "REASON"];
    format!("{}\n{}", fields(&lines), table(&headings, &fleet.slots.iter().cloned().map(row).collect::<Vec<_>>()))
}

/// Arguments of `godwit scale`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  godwit scale web 5\n  godwit scale web=0\n\nThe replicas with the highest numbers go first."
)]
pub struct ScaleArgs {
    /// The fleet's name, or NAME=REPLICAS
    fleet: String,
    /// The number of replicas
    replicas: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// `godwit scale`.
pub async fn scale(api: &ApiClient, args: &ScaleArgs, out: Out) -> Result<(), CliError> {
    let given = args.replicas.as_deref().map(|count| (args.fleet.as_str(), count)).or(args.fleet.split_once('='));
    let parsed =
        given.and_then(|(name, count)| Some((name, count.parse().ok().filter(|count| *count <= MAX_REPLICAS)?)));
    let (name, replicas) = parsed.ok_or_else(|| CliError::Input {
        what: "the number of replicas".to_owned(),
        reason: format!("expected 0 to {MAX_REPLICAS}"),
        remedy: "write `godwit scale NAME 3`".to_owned(),
    })?;
    let fleet: FleetView = api.get(&["v1", "fleets", name], &[]).await?;
    let options = FleetOptions { replicas: Some(replicas), ..FleetOptions::default() };
    fleet_changes::run(api, Some(&fleet), &ChangeFleet { options, ..ChangeFleet::default() }, args.wait, out).await
}
