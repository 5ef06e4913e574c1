//! `godwit login`, `logout` and `whoami`: the command line on another machine than the site.

use std::time::{Duration, Instant};

use clap::Args;
use godwit_api::error::Kind;
use godwit_api::view::{AuthView, IdentityView, NewToken, OidcDevice, OidcPoll, OidcPolled, TokenLogin};
use godwit_project::client::ApiClient;
use godwit_project::client::login::{Pin, SavedLogin};
use godwit_project::terminal::endpoint::Endpoint;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input::{ask, read_password};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, or_dash};
use reqwest::Method;

/// Arguments of `godwit login`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit login https://porto.example:4180
  godwit login https://192.0.2.7:4180 --user ana --fingerprint 3F:A1:...:9C < password.txt

Later commands go to that site until `godwit logout`, unless they have `--api` or `--config`. The password is read from the
terminal, or from standard input.")]
pub struct LoginArgs {
    /// The site's dashboard address
    pub url: String,
    /// A local user's name [default: sign in at the site's identity provider, or without one, ask]
    #[arg(long, short)]
    pub user: Option<String>,
    /// The SHA-256 fingerprint of a self-signed certificate, as `godwit up` prints it [default: ask]
    #[arg(long, value_name = "HEX")]
    pub fingerprint: Option<String>,
}

/// The end of `godwit logout --help`.
pub const LOGOUT_EXAMPLES: &str = "Examples:\n  godwit logout";

/// The end of `godwit whoami --help`.
pub const WHOAMI_EXAMPLES: &str = "Examples:\n  godwit whoami";

fn refused(reason: String, remedy: &str) -> CliError {
    CliError::Input { what: "log in".to_owned(), reason, remedy: remedy.to_owned() }
}

/// `godwit login`.
pub async fn login(args: LoginArgs, out: Out) -> Result<(), CliError> {
    let url = if args.url.contains("://") { args.url } else { format!("https://{}", args.url) };
    let Ok(Endpoint::Http(mut parsed)) = url.parse() else {
        return Err(refused(format!("`{url}` is not a site's address"), "give one such as https://192.0.2.7:4180"));
    };
    parsed.set_fragment(None);
    let (is_tls, endpoint) = (parsed.scheme() == "https", Endpoint::Http(parsed));
    let fingerprint = match args.fingerprint {
        None if is_tls => confirm_certificate(&endpoint).await?,
        given => given,
    };
    let api = ApiClient::at(endpoint.clone(), None, fingerprint.as_deref().map(Pin::new).as_ref())?;
    if !is_tls && !api.is_loopback() {
        return Err(refused("the password would cross the network unencrypted".to_owned(), "use https://"));
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().chars().take(40).collect::<String>();
    let label = format!("godwit login at {host}");
    let has_provider = args.user.is_none() && api.get::<AuthView>(&["v1", "auth"], &[]).await?.oidc_issuer.is_some();
    let NewToken { id, secret, .. } =
        if has_provider { by_provider(&api, label, out).await? } else { by_password(&api, args.user, label).await? };
    let login = SavedLogin { url: endpoint.to_string(), token: secret, token_id: id, fingerprint };
    let path = login.save()?;
    let IdentityView { name, .. } = ApiClient::logged_in(&login)?.get(&["v1", "auth", "me"], &[]).await?;
    out.done(&format!("logged in to {endpoint} as {name}; the token is in {}", path.display()))
}

async fn by_password(api: &ApiClient, user: Option<String>, label: String) -> Result<NewToken, CliError> {
    let name = user.map_or_else(|| ask("User:"), |user| Ok(Some(user)))?;
    let name = name.ok_or_else(|| refused("no user is named".to_owned(), "pass `--user NAME`"))?;
    Ok(api.post(&["v1", "auth", "token"], &TokenLogin { name, password: read_password()?, label }).await?)
}

/// The device flow of RFC 8628, through the site.
async fn by_provider(api: &ApiClient, label: String, out: Out) -> Result<NewToken, CliError> {
    let OidcDevice { url, user_code, device_code, mut interval_s, expires_in_s } =
        api.post(&["v1", "auth", "oidc", "device"], &()).await?;
    if out.json {
        eprintln!("{}", serde_json::json!({ "url": url, "user_code": user_code }));
    } else {
        eprintln!("Open this page in a browser, and enter or confirm the code {user_code}:\n\n  {url}\n");
    }
    let (poll, begun) = (OidcPoll { device_code, label }, Instant::now());
    while begun.elapsed().as_secs() < expires_in_s {
        tokio::time::sleep(Duration::from_secs(interval_s.clamp(1, 60))).await;
        match api.post(&["v1", "auth", "oidc", "token"], &poll).await? {
            OidcPolled { token: Some(token), .. } => return Ok(token),
            OidcPolled { slow_down_s, .. } => interval_s = interval_s.saturating_add(slow_down_s),
        }
    }
    Err(refused("the code has expired".to_owned(), "run the command again"))
}

/// None if the system's authorities vouch for the site's certificate, and else its fingerprint if the user confirms it.
async fn confirm_certificate(endpoint: &Endpoint) -> Result<Option<String>, CliError> {
    let probe = async |pin| {
        Ok::<AuthView, CliError>(ApiClient::at(endpoint.clone(), None, pin)?.get(&["v1", "auth"], &[]).await?)
    };
    let Err(unverified) = probe(None).await else { return Ok(None) };
    let nothing = Pin::new("");
    drop(probe(Some(&nothing)).await);
    let found = nothing.other.get().ok_or(unverified)?;
    let reason = format!("no known authority has signed the site's certificate. Its SHA-256 fingerprint is {found}");
    match ask(&format!("{reason}\nIs that the one that `godwit up` has printed at the site? [y/N]"))? {
        Some(answer) if matches!(answer.to_lowercase().as_str(), "y" | "yes") => Ok(Some(found.clone())),
        _ => Err(refused(reason, "compare it with the one in the site's log, and pass that as `--fingerprint`")),
    }
}

/// `godwit logout`.
pub async fn logout(out: Out) -> Result<(), CliError> {
    let (Some(login), Some(path)) = (SavedLogin::load()?, SavedLogin::path()) else { return out.done("not logged in") };
    let revoked = ApiClient::logged_in(&login)?.act(Method::DELETE, &["v1", "tokens", &login.token_id], &[]).await;
    std::fs::remove_file(&path).map_err(CliError::file("remove", &path))?;
    match revoked {
        Ok(()) => {}
        // The token has expired, or was revoked before.
        Err(ApiError::Refused(problem)) if matches!(problem.kind, Kind::Unauthorized | Kind::NotFound) => {}
        Err(error) => {
            return Err(CliError::Part {
                what: "this machine has forgotten the token, but it is still valid",
                source: error.into(),
                remedy: Some(format!("run `godwit token revoke {}` at {}", login.token_id, login.url)),
            });
        }
    }
    out.done(&format!("logged out of {}", login.url))
}

/// `godwit whoami`.
pub async fn whoami(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let me: IdentityView = api.get(&["v1", "auth", "me"], &[]).await?;
    out.show(&me, |me| {
        let (site, tenant) = (api.endpoint().to_string(), or_dash(me.tenant.clone()));
        fields(&[("site", site), ("user", me.name.clone()), ("role", me.role.to_string()), ("tenant", tenant)])
    })
}
