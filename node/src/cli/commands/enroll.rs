//! `godwit client enroll`, `list` and `unenroll`, and `godwit update`: enrols vehicles and binds them to containers.

use clap::{ArgGroup, Args};
use godwit_protocol::ClientId;
use godwit_protocol::bounded::{List, Text};
use reqwest::Method;

use crate::api::view::{ClientView, ContainerView, Enroll, Enrolled, OnSiteLoss, Update, Updated};
use crate::cli::client::ApiClient;
use crate::cli::constraints::ConstraintArgs;
use crate::cli::error::CliError;
use crate::cli::output::Out;
use crate::cli::output::table::{or_dash, short, table};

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
    for container in &args.containers {
        let _: Updated = api.post(&["v1", "containers", container, "update"], &update).await?;
        out.remark(&format!("it is bound to {container}"));
    }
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

/// Arguments of `godwit update`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args(["sites", "operators", "require", "pin"])), after_help = "\
Examples:
  godwit update profiler --client car-7
  godwit update profiler --client car-8 --remove-client car-7
  godwit update redis --on-site-loss resume --checkpoint-every 10s
  godwit update redis --operators own --sites any

A bound client can reach the container, and the container follows it. A constraint that is not given stays as it is.
The container keeps running.")]
pub struct UpdateArgs {
    /// Container name, id or unique id prefix
    pub container: String,
    /// Bind this client, by id or enrolled name; repeatable
    #[arg(long = "client", value_name = "CLIENT", group = "change")]
    pub add: Vec<String>,
    /// Unbind this client, by id or enrolled name; repeatable
    #[arg(long = "remove-client", value_name = "CLIENT", group = "change")]
    pub remove: Vec<String>,
    /// What happens to the container when its site is lost
    #[arg(long, value_enum, value_name = "ACTION", group = "change")]
    pub on_site_loss: Option<OnSiteLoss>,
    /// The time between two checkpoints of a protected container
    #[arg(long, value_name = "TIME", value_parser = crate::cli::input::duration, group = "change")]
    pub checkpoint_every: Option<godwit_protocol::Millis>,
    /// The sites that may have it
    #[command(flatten)]
    pub constraints: ConstraintArgs,
}

/// `godwit update`.
pub async fn update(api: &ApiClient, args: UpdateArgs, out: Out) -> Result<(), CliError> {
    let bounded = |flag: &str, clients: Vec<String>| {
        List::new(clients).map_err(|long| CliError::Input {
            what: flag.to_owned(),
            reason: format!("it is given {} times", long.got),
            remedy: format!("a container has at most {} clients", long.most),
        })
    };
    let update = Update {
        add_clients: bounded("--client", args.add)?,
        remove_clients: bounded("--remove-client", args.remove)?,
        on_site_loss: args.on_site_loss,
        checkpoint_every_ms: args.checkpoint_every,
        constraints: args.constraints.into(),
    };
    let updated: Updated = api.post(&["v1", "containers", &args.container, "update"], &update).await?;
    if !update.constraints.is_empty() {
        let container: ContainerView = api.get(&["v1", "containers", &updated.container.to_string()], &[]).await?;
        super::containers::warn_if_excluded(&container, out);
        let summary = container.confinement.map_or_else(|| "none".to_owned(), |its| its.summary);
        return out.show(&updated, |_| format!("{} updated; its constraints: {summary}\n", args.container));
    }
    out.show(&updated, |updated| {
        if update.add_clients.is_empty() && update.remove_clients.is_empty() {
            return format!("{} updated; `godwit ps` shows its standby\n", args.container);
        }
        let clients: Vec<String> = updated.clients.iter().map(short).collect();
        let listed = if clients.is_empty() { "none".to_owned() } else { clients.join(", ") };
        format!("clients of {}: {listed}\n", args.container)
    })
}
