//! `godwit logs`: prints the log of a container, or those of a fleet's members.

use std::collections::BTreeMap;

use clap::Args;
use futures::StreamExt;
use godwit_api::view::{FleetView, LogItem, SlotState, SlotView, Stream};
use godwit_project::client::{ApiClient, fleets};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;

/// Arguments of `godwit logs`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit logs --tail 20 cam\n  godwit logs --follow cam")]
pub struct LogsArgs {
    /// Container name, id or unique id prefix, or a fleet's name
    pub container: String,
    /// Print only the last LINES lines
    #[arg(long, short = 'n', value_name = "LINES")]
    pub tail: Option<u32>,
    /// Keep printing new output, also when the container moves
    #[arg(long, short)]
    pub follow: bool,
}

/// `godwit logs`: what the container wrote to standard output and error goes to ours.
pub async fn logs(api: &ApiClient, args: &LogsArgs, out: Out) -> Result<(), CliError> {
    match fleets::named(api, &args.container).await? {
        Some(fleet) => fleet_logs(api, fleet, args, out).await,
        None => print_log(api, (&args.container, None), (args.tail, args.follow), out).await,
    }
}

/// Prints the members' logs one after the other, or follows all, also through rollouts.
async fn fleet_logs(api: &ApiClient, mut fleet: FleetView, args: &LogsArgs, out: Out) -> Result<(), CliError> {
    let read = async |slot: SlotView, id: String, tail| match print_log(
        api,
        (&id, Some(&slot.name)),
        (tail, args.follow),
        out,
    )
    .await
    {
        Err(error) if error.is_broken_pipe() => Err(error),
        ended => {
            ended.unwrap_or_else(|error| eprintln!("warning: {}: {error}", slot.name));
            Ok(id)
        }
    };
    // Each member so far, with whether its log is being read.
    let (mut seen, mut readers) = (BTreeMap::new(), futures::stream::FuturesUnordered::new());
    loop {
        for (id, slot) in fleet.slots.into_iter().filter_map(|slot| Some((slot.container?.to_string(), slot))) {
            let tail = match seen.get(&id) {
                None => args.tail,
                Some(false)
                    if matches!(
                        slot.state,
                        SlotState::Ready | SlotState::Asleep | SlotState::Updating | SlotState::Starting
                    ) =>
                {
                    Some(0)
                }
                Some(_) => continue,
            };
            seen.insert(id.clone(), true);
            if args.follow { readers.push(read(slot, id, tail)) } else { drop(read(slot, id, tail).await?) }
        }
        if !args.follow {
            return Ok(());
        }
        let until = tokio::time::Instant::now() + std::time::Duration::from_secs(1);
        while let Ok(Some(ended)) = tokio::time::timeout_at(until, readers.next()).await {
            seen.insert(ended?, false);
        }
        tokio::time::sleep_until(until).await;
        let Some(present) = fleets::named(api, &fleet.fleet.to_string()).await? else { return Ok(()) };
        fleet = present;
    }
}

/// Prints a container's log; each line of a fleet's member after its name.
async fn print_log(
    api: &ApiClient,
    (container, member): (&str, Option<&str>),
    (tail, follow): (Option<u32>, bool),
    out: Out,
) -> Result<(), CliError> {
    let prefix = member.map(|name| format!("{name} | ")).unwrap_or_default();
    let mut query = vec![("follow", follow.to_string())];
    query.extend(tail.map(|tail| ("tail", tail.to_string())));
    let mut lines = api.json_lines::<LogItem>(&["v1", "containers", container, "logs"], &query, "log lines").await?;
    while let Some(line) = lines.next().await {
        let line = match line? {
            LogItem::Line(line) => line,
            LogItem::Cut(problem) => return Err(ApiError::Refused(problem).into()),
        };
        match line.stream {
            stream if out.json && member.is_some() => {
                out.json_line(&serde_json::json!({ "stream": stream, "line": line.line, "container": member }))?;
            }
            _ if out.json => out.json_line(&line)?,
            Stream::Stdout => out.text(&format!("{prefix}{}\n", line.line))?,
            Stream::Stderr => eprintln!("{prefix}{}", line.line),
        }
    }
    Ok(())
}
