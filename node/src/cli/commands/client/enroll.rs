//! `godwit client enroll`, `list` and `unenroll`: enrols vehicles and binds them to containers.

use std::path::{Path, PathBuf};

use clap::Args;
use futures::StreamExt;
use godwit_api::view::{ClientView, Enroll, Enrolled, Update, Updated};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{or_dash, short, table};
use godwit_protocol::ClientId;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Label;
use reqwest::Method;

use super::roster::{self, Roster};
use crate::cli::several::Failures;

/// The enrolments of a file that are under way at once, and so share blocks.
const AT_ONCE: usize = 8;

/// Arguments of `godwit client enroll`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit client enroll 0f3c...9a --name car-7
  godwit client enroll 0f3c...9a --name car-7 --container profiler
  godwit client enroll --from vehicles.csv --label kind=bus

A client that is enrolled keeps its name and address, so the command can be repeated. Labels that are given replace its own.")]
pub struct EnrollArgs {
    /// The client's id, which `godwit-client init` prints
    #[arg(value_name = "ID", required_unless_present = "from")]
    pub client: Option<ClientId>,
    /// A name for the client
    #[arg(long, value_parser = name, required_unless_present = "from")]
    pub name: Option<Text<63>>,
    /// Enrol the clients of a CSV file with the columns `id`, and optionally `name` and `labels`; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["client", "name", "containers"])]
    pub from: Option<PathBuf>,
    /// A label, as KEY=VALUE, by which `deploy --each-client` selects clients; repeatable
    #[arg(long = "label", value_name = "LABEL")]
    pub labels: Vec<Label>,
    /// Also bind the client to this container; repeatable
    #[arg(long = "container", value_name = "CONTAINER")]
    pub containers: Vec<String>,
}

fn name(text: &str) -> Result<Text<63>, String> {
    Text::new(text).map_err(|long| format!("expected at most {} bytes", long.most))
}

/// `godwit client enroll`.
pub async fn enroll(api: &ApiClient, args: EnrollArgs, out: Out) -> Result<(), CliError> {
    let labels = (!args.labels.is_empty()).then(|| args.labels.iter().map(ToString::to_string).collect());
    let Some((client, name)) = args.client.zip(args.name) else {
        return enroll_all(api, &args.from.unwrap_or_default(), labels, out).await;
    };
    let request = Enroll { client, name, labels };
    let enrolled: Enrolled = api.post(&["v1", "clients"], &request).await?;
    out.remark(&format!("client {} is enrolled as {}", short(&enrolled.client), enrolled.name));
    let update = Update { add_clients: List::first([client.to_string()]), ..Update::default() };
    let mut failures = Failures::default();
    for container in &args.containers {
        let answer = api.post::<_, Updated>(&["v1", "containers", container, "update"], &update).await;
        if failures.check(container, answer)?.is_some() {
            out.remark(&format!("it is bound to {container}"));
        }
    }
    failures.finish()?;
    out.show(&enrolled, |enrolled| format!("{}\n", enrolled.address))
}

async fn enroll_all(api: &ApiClient, file: &Path, common: Option<Vec<String>>, out: Out) -> Result<(), CliError> {
    let remedy = "no client was enrolled. Each row needs an `id`, and may have a `name` and `labels`".to_owned();
    let Roster { clients, ignored } = roster::parse(&input::read_edited(file)?).map_err(|reason| CliError::Input {
        what: file.display().to_string(),
        reason,
        remedy,
    })?;
    if !ignored.is_empty() {
        out.remark(&format!("note: these columns are ignored: {}", ignored.join(", ")));
    }
    let (count, mut failures, mut enrolled) = (clients.len(), Failures::default(), Vec::new());
    let requests = futures::stream::iter(clients).map(async |mut one| {
        one.labels = one.labels.take().into_iter().chain(common.clone()).reduce(|own, common| [own, common].concat());
        (api.post::<_, Enrolled>(&["v1", "clients"], &one).await, one.name)
    });
    let mut answers = std::pin::pin!(requests.buffered(AT_ONCE).enumerate());
    while let Some((index, (answer, name))) = answers.next().await {
        enrolled.extend(failures.check(name.as_str(), answer)?);
        if (index + 1) % 100 == 0 || index + 1 == count {
            out.remark(&format!("{} of {count} clients are enrolled", enrolled.len()));
        }
    }
    let row = |one: &Enrolled| vec![one.name.clone(), short(&one.client), one.address.to_string()];
    out.show(&enrolled, |all| table(&["NAME", "CLIENT", "ADDRESS"], &all.iter().map(row).collect::<Vec<_>>()))?;
    failures.finish()
}

/// `godwit client list`.
pub async fn list(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let mut clients: Vec<ClientView> = api.get(&["v1", "clients"], &[]).await?;
    clients.sort_by(|a, b| a.name.cmp(&b.name));
    let columns = 5 + usize::from(clients.iter().any(|client| !client.labels.is_empty()));
    let row = |client: &ClientView| {
        vec![
            client.name.clone(),
            short(&client.client),
            client.address.to_string(),
            client.home_name.clone(),
            or_dash((!client.containers.is_empty()).then(|| client.containers.join(","))),
            or_dash((!client.labels.is_empty()).then(|| client.labels.join(","))),
        ][..columns]
            .to_vec()
    };
    let headings = ["NAME", "CLIENT", "ADDRESS", "ENROLLED AT", "CONTAINERS", "LABELS"];
    out.show(&clients, |clients| table(&headings[..columns], &clients.iter().map(row).collect::<Vec<_>>()))
}

/// Arguments of `godwit client unenroll`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit client unenroll car-7

Run it at a validator or at the site that enrolled the client. Containers that name the client still follow its signal
reports until `godwit update CONTAINER --remove-client ID` unbinds it. Its own members of fleets are removed, and their
sites keep their volumes until `godwit volume rm`, or for `keep_client_volumes_days`.")]
pub struct UnenrollArgs {
    /// Client name, id or unique id prefix
    pub client: String,
}

/// `godwit client unenroll`.
pub async fn unenroll(api: &ApiClient, UnenrollArgs { client }: &UnenrollArgs, out: Out) -> Result<(), CliError> {
    api.act(Method::DELETE, &["v1", "clients", client], &[]).await?;
    out.show(&serde_json::json!({ "client": client, "done": "unenrolled" }), |_| format!("{client} unenrolled\n"))
}
