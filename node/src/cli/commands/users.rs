//! `godwit user` and `godwit token`: this site's users, their API tokens, and the log of their actions.

use clap::{Args, Subcommand};
use godwit_api::caller::UserRole;
use godwit_api::view::{AddUser, CreateToken, Disclosure, NewToken, NewUserInvitation, Rights, TokenView, UserView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input::{self, read_password};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment, or_dash, table};
use godwit_protocol::Millis;
use reqwest::Method;

use crate::cli::actions;

/// `godwit user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// List this site's users, and the registrations that wait for approval
    #[command(after_help = "Examples:\n  godwit user list")]
    List,
    /// Print a link by which one person creates an account
    #[command(
        after_help = "Examples:\n  godwit user invite --role admin\n  godwit user invite --role deployer --tenant acme"
    )]
    Invite(RightsArgs),
    /// Add a user
    #[command(
        after_help = "Examples:\n  godwit user add ci --role deployer\n  godwit user add ana --role viewer --password"
    )]
    Add {
        /// The user's name
        name: String,
        #[command(flatten)]
        rights: RightsArgs,
        /// Read a password from the terminal or from standard input; without one the user has only tokens
        #[arg(long)]
        password: bool,
    },
    /// Approve a registration
    #[command(after_help = "Examples:\n  godwit user approve ana --role deployer --tenant acme")]
    Approve {
        /// The user's name
        name: String,
        #[command(flatten)]
        rights: RightsArgs,
    },
    /// Replace a user's role and tenant
    #[command(after_help = "Examples:\n  godwit user set ana --role viewer --tenant acme")]
    Set {
        /// The user's name
        name: String,
        #[command(flatten)]
        rights: RightsArgs,
    },
    /// Let a user see the positions and signals of vehicles, which otherwise only admins do
    #[command(after_help = "Examples:\n  godwit user positions ana\n  godwit user positions ana --deny")]
    Positions {
        /// The user's name
        name: String,
        /// Take the permission away
        #[arg(long)]
        deny: bool,
    },
    /// End a user's password, sessions and tokens, and print a link that sets a new password
    #[command(after_help = "Examples:\n  godwit user reset ana")]
    Reset {
        /// The user's name
        name: String,
    },
    /// Remove a user or a registration, with its sessions and tokens
    #[command(after_help = "Examples:\n  godwit user rm ana")]
    Rm {
        /// The user's name
        name: String,
    },
    /// Show who did what at this site, newest first
    #[command(after_help = "Examples:\n  godwit user log --most 200\n  godwit user log --export porto.log")]
    Log {
        /// The most entries, up to 1000
        #[arg(long, default_value_t = 50, value_name = "N")]
        most: u16,
        /// Show only entries with a lower number
        #[arg(long, value_name = "N")]
        before: Option<u64>,
        /// Write the whole log as evidence for `godwit audit --log`, to a file or to standard output
        #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "-", conflicts_with_all = ["most", "before"])]
        export: Option<std::path::PathBuf>,
    },
    /// Print the key that shows which hashed name in the ledger is a user's
    #[command(after_help = "Examples:\n  godwit user disclose ana\n  godwit user disclose oidc:ben")]
    Disclose {
        /// The user's name, as `godwit user list` shows it or has shown it
        name: String,
    },
}

/// A role and a tenant.
#[derive(Args, Debug)]
pub struct RightsArgs {
    /// viewer, deployer or admin
    #[arg(long, value_parser = input::user_role)]
    pub role: UserRole,
    /// Confine the user to this tenant [default: the user sees all containers]
    #[arg(long)]
    pub tenant: Option<String>,
}

impl From<RightsArgs> for Rights {
    fn from(RightsArgs { role, tenant }: RightsArgs) -> Self {
        Self { role, tenant }
    }
}

/// `godwit token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// List API tokens: all for an admin, and else the caller's
    #[command(after_help = "Examples:\n  godwit token list")]
    List,
    /// Create an API token, and print it once
    #[command(after_help = "Examples:\n  godwit token create nightly --user ci --expires 720h > ci.token")]
    Create {
        /// The token's purpose
        label: String,
        /// The user for whom it acts [default: the caller]
        #[arg(long)]
        user: Option<String>,
        /// Its lifetime [default: until it is revoked]
        #[arg(long, value_name = "TIME", value_parser = input::span)]
        expires: Option<Millis>,
        /// Ask for your password, so that the token does not end with your login
        #[arg(long)]
        password: bool,
    },
    /// Revoke an API token
    #[command(after_help = "Examples:\n  godwit token revoke 9c1f03aa77e2")]
    Revoke {
        /// The token's id
        id: String,
    },
}

/// Runs a subcommand of `godwit user`.
pub async fn user(api: &ApiClient, command: UserCommand, out: Out) -> Result<(), CliError> {
    let changed: UserView = match command {
        UserCommand::List => return out.show(&api.get(&["v1", "users"], &[]).await?, |all: &Vec<_>| users_table(all)),
        UserCommand::Invite(rights) => {
            return link(&api.post(&["v1", "user-invitations"], &Rights::from(rights)).await?, out);
        }
        UserCommand::Reset { name } => return link(&api.post(&["v1", "users", &name, "reset"], &()).await?, out),
        UserCommand::Rm { name } => {
            api.act(Method::DELETE, &["v1", "users", &name], &[]).await?;
            return out.done(&format!("removed the user {name}"));
        }
        UserCommand::Disclose { name } => {
            let disclosure: Disclosure = api.post(&["v1", "users", &name, "disclose"], &()).await?;
            if !disclosure.exists {
                out.remark(&format!("warning: this site has no user `{name}` now; a provider's user is `oidc:NAME`"));
            }
            return out.show(&disclosure, |Disclosure { user, ledger_name, key, .. }| {
                fields(&[("in the ledger", ledger_name.clone()), ("for `audit --disclosed`", format!("{user}={key}"))])
            });
        }
        UserCommand::Log { export: Some(file), .. } => return actions::export(api, &file, out).await,
        UserCommand::Log { most, before, export: None } => {
            let mut query = vec![("most", most.to_string())];
            query.extend(before.map(|before| ("before", before.to_string())));
            return out.show(&api.get(&["v1", "actions"], &query).await?, |all: &Vec<_>| actions::table(all));
        }
        UserCommand::Add { name, rights: RightsArgs { role, tenant }, password } => {
            let password = password.then(read_password).transpose()?;
            api.post(&["v1", "users"], &AddUser { name, role, tenant, password }).await?
        }
        UserCommand::Approve { name, rights } => {
            api.post(&["v1", "users", &name, "approve"], &Rights::from(rights)).await?
        }
        UserCommand::Positions { name, deny } => {
            api.post(&["v1", "users", &name, "positions"], &serde_json::json!({ "allowed": !deny })).await?
        }
        UserCommand::Set { name, rights } => api.post(&["v1", "users", &name], &Rights::from(rights)).await?,
    };
    out.show(&changed, |user| users_table(std::slice::from_ref(user)))
}

fn link(invitation: &NewUserInvitation, out: Out) -> Result<(), CliError> {
    out.remark(&format!("the link works once, until {} UTC", moment(invitation.expires_ms)));
    if let Some(fingerprint) = &invitation.fingerprint {
        out.remark(&format!("the site's certificate has the SHA-256 fingerprint {fingerprint}"));
    }
    if invitation.link.is_none() {
        out.remark("this site has no dashboard: set `api_listen`, restart the site, and append this to its address");
    }
    out.show(invitation, |it| it.link.clone().unwrap_or_else(|| format!("/#/invite/{}", it.secret)) + "\n")
}

fn users_table(users: &[UserView]) -> String {
    let row = |user: &UserView| {
        let role = if user.pending { "waits for approval".to_owned() } else { user.role.to_string() };
        let role = if user.positions && user.role != UserRole::Admin { role + ",positions" } else { role };
        vec![user.name.clone(), role, or_dash(user.tenant.clone()), moment(user.created_ms)]
    };
    table(&["NAME", "ROLE", "TENANT", "CREATED (UTC)"], &users.iter().map(row).collect::<Vec<_>>())
}

/// Runs a subcommand of `godwit token`.
pub async fn token(api: &ApiClient, command: TokenCommand, out: Out) -> Result<(), CliError> {
    match command {
        TokenCommand::List => {
            let all: Vec<TokenView> = api.get(&["v1", "tokens"], &[]).await?;
            let row = |one: &TokenView| {
                vec![
                    one.id.clone(),
                    one.user.clone(),
                    one.label.clone(),
                    moment(one.created_ms),
                    or_dash(one.expires_ms.map(moment)),
                ]
            };
            let headings = ["ID", "USER", "LABEL", "CREATED (UTC)", "EXPIRES (UTC)"];
            out.show(&all, |all| table(&headings, &all.iter().map(row).collect::<Vec<_>>()))
        }
        TokenCommand::Create { label, user, expires, password } => {
            let password = password.then(read_password).transpose()?;
            let is_confirmed = password.is_some();
            let new: NewToken =
                api.post(&["v1", "tokens"], &CreateToken { label, user, ttl_ms: expires, password }).await?;
            out.remark(&format!("created the token {}; it is not shown again", new.id));
            // The socket and the token file have names in parentheses, and never end.
            let has_login = |me: godwit_api::view::IdentityView| !me.name.starts_with('(');
            if !is_confirmed && api.get(&["v1", "auth", "me"], &[]).await.is_ok_and(has_login) {
                out.remark("it ends when your own login or token does; `--password` creates one that does not");
            }
            out.show(&new, |new| format!("{}\n", new.secret))
        }
        TokenCommand::Revoke { id } => {
            api.act(Method::DELETE, &["v1", "tokens", &id], &[]).await?;
            out.done(&format!("revoked the token {id}"))
        }
    }
}
