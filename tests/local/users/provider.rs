//! How far the tokens and users of a real OpenID Connect provider get.

use std::process::Command;
use std::time::Duration;

use godwit_tests::provider::Provider;

use super::*;

pub(super) const ME: &str = "GET /v1/auth/me";
pub(super) const REDIRECT_URI: &str = "https://127.0.0.1/";

fn start(name: &str, options: &[&str]) -> Result<(Site, Provider)> {
    let site = Site::up(name, &Settings::usual())?;
    let provider = Provider::start(Command::new("node"), "127.0.0.1", &artifacts::scratch(name)?, REDIRECT_URI)?;
    provider.set_at(site.root(), options)?;
    Ok((site, provider))
}

impl Site {
    /// Signs in by the device flow, without the command's pause before its first poll.
    pub(super) fn sign_on(&self, provider: &mut Provider, user: &str) -> Result<String> {
        let begun = self.post(NOBODY, "/v1/auth/oidc/device", &json!({}))?;
        let poll = || {
            self.post(NOBODY, "/v1/auth/oidc/token", &json!({ "device_code": begun["device_code"], "label": "test" }))
        };
        ensure!(poll()?["token"].is_null());
        provider.ask(&json!(["approve", begun["url"], user]))?;
        Ok(bearer(&poll()?["token"]))
    }

    /// Signs in as the dashboard does, and returns the headers of the session. `browse` visits the provider's page, and returns
    /// the URL to which that leads back.
    pub(super) fn sign_on_by_code(&self, browse: impl FnOnce(&str) -> Result<String>) -> Result<String> {
        let begun = self.post(NOBODY, "/v1/auth/oidc/begin", &json!({ "redirect_uri": REDIRECT_URI }))?;
        let back = browse(text(&begun["url"]))?;
        let code = back.split(['?', '&']).find_map(|pair| pair.strip_prefix("code="));
        let code = code.with_context(|| format!("no code in `{back}`"))?;
        let finish = json!({ "code": code, "redirect_uri": REDIRECT_URI, "nonce": begun["nonce"], "verifier": begun["verifier"] });
        let response = std::io::read_to_string(self.request(NOBODY, "POST /v1/auth/oidc/finish", &finish)?)?;
        let session = session_in(&response)?;
        let cookie = session.lines().next().context("no cookie")?;
        ensure!(self.status(cookie, "GET /v1/auth/me")? == 401, "the cookie alone is a credential");
        Ok(session)
    }

    pub(super) fn comes_to(&self, who: &str, request: &str, expected: u16) -> Result<()> {
        self.mesh.until(&format!("{request} has status {expected}"), LONG, |_| {
            let status = self.status(who, request)?;
            ensure!(status == expected, "{status}");
            Ok(())
        })
    }
}

#[test]
fn only_a_valid_token_for_this_audience_counts_and_only_at_the_operators_sites() -> Result<()> {
    let (mut site, mut provider) = start("provider-tokens", &[])?;
    let valid = provider.ask(&json!(["token", "godwit"]))?;
    for (command, expected) in [
        (json!(["forge", {}, "own"]), "\"oidc:ci\""),
        (json!(["token", "another"]), "Invalid audience"),
        (json!(["forge", { "iss": "https://127.0.0.1:1" }, "own"]), "Invalid issuer"),
        (json!(["forge", {}, "other"]), "Signature verification failed"),
        (json!(["forge", {}, "none"]), "No signature"),
        (json!(["forge", { "exp": 1_000 }, "own"]), "Expired"),
        (json!(["forge", { "iat": 1_000 }, "own"]), "older than a session"),
        (json!(["forge", { "nbf": 99_000_000_000_u64 }, "own"]), "has not come"),
        (json!(["forge", { "client_id": "other" }, "own"]), "give no role"),
        (json!(["forge", { "sub": "impostor", "preferred_username": "ci" }, "own"]), "has had the name"),
    ] {
        let who = format!("authorization: Bearer {}", provider.ask(&command)?);
        let response = std::io::read_to_string(site.request(&who, ME, &Value::Null)?)?;
        ensure!(
            response.contains(expected) && response.starts_with("HTTP/1.0 200") == expected.starts_with('"'),
            "{command}: {response}"
        );
    }
    let ci = format!("authorization: Bearer {valid}");
    ensure!(site.status(&ci, "GET /v1/containers")? == 200 && site.status(&ci, "GET /v1/users")? == 403);
    ensure!(site.post(&ci, "/v1/tokens", &json!({ "label": "for ever" })).is_err());
    ensure!(site.root().say(&["user", "reset", "oidc:ci"]).is_err());

    for (name, options) in [("n2", &[][..]), ("n3", &["--independent"])] {
        site.mesh.join(
            Node::here(name, &artifacts::scratch(&format!("provider-{name}"))?)?,
            options,
            &Settings::usual(),
        )?;
    }
    ensure!(site.mesh.node(2).say(&["oidc", "show"]).is_ok() && site.mesh.node(3).say(&["oidc", "show"]).is_err());
    ensure!(format!("{:?}", site.mesh.node(2).say(&["oidc", "rm"])).contains("only the operator key"));
    provider.set_at(site.root(), &["--name-claim", "upn"])?;
    ensure!(
        format!("{:?}", site.sign_on(&mut provider, "ana")).contains("no claim `upn`") && site.status(&ci, ME)? == 200
    );
    site.root().say(&["oidc", "rm"])?;
    site.comes_to(&ci, ME, 401)
}

#[test]
fn a_session_follows_the_provider_and_outlasts_it_only_for_a_time() -> Result<()> {
    // Without `offline_access` there is no refresh token, and the userinfo endpoint confirms a session.
    let (site, mut provider) = start("provider-sessions", &["--recheck", "1s", "--scope", "profile,groups"])?;
    ensure!(format!("{:?}", site.sign_on(&mut provider, "cy")).contains("godwit tenant add"));
    site.root().say(&["tenant", "add", "acme"])?;
    let cy = site.sign_on(&mut provider, "cy")?;
    ensure!(site.status(&cy, "GET /v1/containers")? == 200 && site.status(&cy, "GET /v1/blocks")? == 403);
    let ben = site.sign_on(&mut provider, "ben")?;
    provider.ask(&json!(["regroup", "ben", null]))?;
    site.comes_to(&ben, ME, 401)?;
    provider.ask(&json!(["regroup", "ben", "developers"]))?;
    provider.ask(&json!(["disable", "cy"]))?;
    site.comes_to(&cy, ME, 401)?;

    provider.set_at(site.root(), &["--recheck", "1s", "--consent"])?;
    let begun = site.post(NOBODY, "/v1/auth/oidc/begin", &json!({ "redirect_uri": "https://127.0.0.1/" }))?;
    ensure!(text(&begun["url"]).contains("prompt=consent"));
    let (ana, ben) = (site.sign_on(&mut provider, "ana")?, site.sign_on(&mut provider, "ben")?);
    ensure!(site.status(&ana, "GET /v1/users")? == 200);
    let stream = site.request(&ben, "GET /v1/events", &Value::Null)?;
    ensure!(status(&stream)? == 200);
    provider.ask(&json!(["regroup", "ana", "developers"]))?;
    provider.ask(&json!(["disable", "ben"]))?;
    site.comes_to(&ana, "GET /v1/users", 403)?;
    std::io::read_to_string(stream).context("the disabled user's stream goes on")?;
    ensure!(site.status(&ben, ME)? == 401);

    provider.ask(&json!(["up", false]))?;
    std::thread::sleep(Duration::from_secs(1));
    ensure!(site.status(&ana, ME)? == 200, "a session has ended with its provider");
    provider.ask(&json!(["up", true]))?;
    provider.set_at(site.root(), &["--recheck", "1s", "--offline", "2s"])?;
    ensure!(site.status(&ana, ME)? == 401, "a session has outlasted its settings");
    let ana = site.sign_on(&mut provider, "ana")?;
    drop(provider);
    site.comes_to(&ana, ME, 401)?;

    site.user("ana", "admin", None)?;
    site.comes_to(NOBODY, "POST /v1/auth/oidc/device", 429)?;
    let local =
        site.post(NOBODY, "/v1/auth/token", &json!({ "name": "ana", "password": PASSWORD, "label": "test" }))?;
    ensure!(site.status(&bearer(&local), "GET /v1/users")? == 200);
    Ok(())
}
