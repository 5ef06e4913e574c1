//! `godwit client token`: the tokens by which vehicles enrol themselves.

use clap::Subcommand;
use godwit_api::view::{ClientTokenView, NewClientToken};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, table};
use godwit_protocol::Millis;
use godwit_protocol::constraints::Label;
use hyper::Method;

/// The commands of `godwit client token`.
#[derive(Subcommand, Debug)]
pub enum TokenCommand {
    /// Make a token for `godwit-client join`; it is shown once
    #[command(after_help = "Examples:\n  godwit client token create --uses 500 --expires 7d --label kind=bus\n\n\
        A vehicle must reach this site to use it.")]
    Create {
        /// The number of vehicles that it enrols
        #[arg(long, default_value_t = 1)]
        uses: u32,
        /// The time after which it expires, at most a year
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = input::duration)]
        expires: Millis,
        /// A label for those vehicles, as KEY=VALUE; repeatable
        #[arg(long = "label", value_name = "LABEL")]
        labels: Vec<Label>,
    },
    /// List this site's tokens
    #[command(after_help = "Examples:\n  godwit client token list")]
    List,
    /// Revoke a token; the vehicles that it has enrolled stay
    #[command(after_help = "Examples:\n  godwit client token revoke 5f0c2a91")]
    Revoke {
        /// The token's id, as `list` shows it
        #[arg(value_parser = id)]
        id: String,
    },
}

/// Keeps a token's secret out of the request's path, which the site logs.
fn id(text: &str) -> Result<String, &'static str> {
    (text.len() <= 16).then(|| text.to_owned()).ok_or("expected the short id that `godwit client token list` shows")
}

pub async fn run(api: &ApiClient, command: TokenCommand, out: Out) -> Result<(), CliError> {
    match command {
        TokenCommand::Create { uses, expires, labels } => {
            let wanted =
                NewClientToken { uses, valid_ms: expires.0, labels: labels.iter().map(ToString::to_string).collect() };
            let made: ClientTokenView = api.post(&["v1", "client-tokens"], &wanted).await?;
            let until = moment(made.expires_ms);
            out.remark(&format!(
                "token {} enrols {uses} vehicle(s) until {until} UTC. In each: godwit-client join TOKEN",
                made.id
            ));
            out.show(&made, |made| format!("{}\n", made.token.as_deref().unwrap_or_default()))
        }
        TokenCommand::List => {
            let all: Vec<ClientTokenView> = api.get(&["v1", "client-tokens"], &[]).await?;
            let row = |its: &ClientTokenView| {
                let labels = or_dash((!its.labels.is_empty()).then(|| its.labels.join(",")));
                vec![its.id.clone(), format!("{} of {}", its.used, its.uses), moment(its.expires_ms), labels]
            };
            out.show(&all, |all| {
                table(&["ID", "USED", "EXPIRES (UTC)", "LABELS"], &all.iter().map(row).collect::<Vec<_>>())
            })
        }
        TokenCommand::Revoke { id } => {
            api.act(Method::DELETE, &["v1", "client-tokens", &id], &[]).await?;
            out.show(&serde_json::json!({ "token": id, "done": "revoked" }), |_| format!("{id} revoked\n"))
        }
    }
}
