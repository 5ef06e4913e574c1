//! `godwit client enroll`, `list` and `unenroll`: enrols vehicles and binds them to containers.

use clap::Args;
use godwit_protocol::ClientId;
use godwit_protocol::bounded::{List, Text};
use reqwest::Method;

use crate::api::view::{ClientView, Enroll, Enrolled, Update, Updated};
use crate::cli::several::Failures;
use crate::client::ApiClient;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;
use crate::terminal::output::table::{or_dash, short, table};

/// Arguments of `godwit client enroll`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit client enroll 0f3c...9a --name car-7
  godwit client enroll 0f3c...9a --name car-7 --container profiler

A client that is enrolled keeps its name and address, so the command can be repeated.")]
pub struct EnrollArgs {
    /// The client's id, which `godwit-client init` prints
    #[arg(value_name = "ID")]
    pub client: ClientId,
    /// A name for the client
    #[arg(long, value_parser = name)]
    pub name: Text<63>,
    /// Also bind the client to this container; repeatable
    #[arg(long = "container", value_name = "CONTAINER")]
    pub containers: Vec<String>,
}

fn name(text: &str) -> Result<Text<63>, String> {
    Text::new(text).map_err(|long| format!("expected at most {} bytes", long.most))
}

/// `godwit client enroll`.
pub async fn enroll(api: &ApiClient, args: EnrollArgs, out: Out) -> Result<(), CliError> {
    let request = Enroll { client: args.client, name: args.name };
    let enrolled: Enrolled = api.post(&["v1", "clients"], &request).await?;
    out.remark(&format!("client {} is enrolled as {}", short(&enrolled.client), enrolled.name));
    let update = Update { add_clients: List::first([args.client.to_string()]), ..Update::default() };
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

/// `godwit client list`.
pub async fn list(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let mut clients: Vec<ClientView> = api.get(&["v1", "clients"], &[]).await?;
    clients.sort_by(|a, b| a.name.cmp(&b.name));
    let row = |client: &ClientView| {
        vec![
            client.name.clone(),
            short(&client.client),
            client.address.to_string(),
            client.home_name.clone(),
            or_dash((!client.containers.is_empty()).then(|| client.containers.join(","))),
        ]
    };
    let headings = ["NAME", "CLIENT", "ADDRESS", "ENROLLED AT", "CONTAINERS"];
    out.show(&clients, |clients| table(&headings, &clients.iter().map(row).collect::<Vec<_>>()))
}

/// Arguments of `godwit client unenroll`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit client unenroll car-7

Run it at a validator or at the site that enrolled the client. Containers that name the client still follow its signal
reports until `godwit update CONTAINER --remove-client ID` unbinds it.")]
pub struct UnenrollArgs {
    /// Client name, id or unique id prefix
    pub client: String,
}

/// `godwit client unenroll`.
pub async fn unenroll(api: &ApiClient, UnenrollArgs { client }: &UnenrollArgs, out: Out) -> Result<(), CliError> {
    api.act(Method::DELETE, &["v1", "clients", client], &[]).await?;
    out.show(&serde_json::json!({ "client": client, "done": "unenrolled" }), |_| format!("{client} unenrolled\n"))
}
