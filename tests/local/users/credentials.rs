//! Who gets a session, a token or a link, and with what each of them ends.

use super::*;

impl Site {
    fn admits(&self, token: &Value) -> Result<bool> {
        Ok(self.status(&bearer(token), "GET /v1/status")? == 200)
    }

    fn is_open(&self, link: &Value) -> Result<bool> {
        Ok(self.root().get("/v1/user-invitations")?.contains(text(&link["id"])))
    }

    fn session(&self, name: &str) -> Result<String> {
        let login = self.request(NOBODY, "POST /v1/auth/login", &json!({ "name": name, "password": PASSWORD }))?;
        session_in(&std::io::read_to_string(login)?)
    }
}

#[test]
fn what_a_token_makes_expires_and_is_revoked_with_it() -> Result<()> {
    let site = Site::up("users-tokens", &Settings::usual())?;
    let (first, unrelated) = (site.user("ana", "admin", None)?, site.user("bo", "admin", None)?);
    site.user("cy", "viewer", None)?;
    let child = site.post(&bearer(&first), "/v1/tokens", &json!({ "label": "child" }))?;
    let make = |path, body| site.post(&bearer(&child), path, &body);
    let grandchild = make("/v1/tokens", json!({ "label": "a", "user": "bo", "ttl_ms": 86_400_000 }))?;
    let links = [make("/v1/user-invitations", json!({ "role": "admin" }))?, make("/v1/users/cy/reset", Value::Null)?];
    for made in links.iter().chain([&child, &grandchild]) {
        ensure!(made["expires_ms"] == first["expires_ms"], "it expires at {}", made["expires_ms"]);
    }
    let invited = make("/v1/invitations", json!({ "expires_ms": 86_400_000 }))?;
    ensure!(invited["expires"].as_u64() < first["expires_ms"].as_u64().map(|ms| ms + 600_000));
    ensure!(site.admits(&grandchild)? && site.is_open(&links[0])?);

    site.root().say(&["token", "revoke", text(&first["id"])])?;
    ensure!(!site.admits(&child)? && !site.admits(&grandchild)? && site.admits(&unrelated)?);
    ensure!(!site.is_open(&links[0])? && !site.is_open(&links[1])?);
    site.mesh.until("the site's invitation is revoked", LONG, |_| {
        ensure!(site.root().get("/v1/invitations")?.contains("revoked"));
        Ok(())
    })?;

    let borrowed = site.post(&bearer(&unrelated), "/v1/tokens", &json!({ "label": "a", "user": "ana" }))?;
    site.root().say(&["user", "set", "bo", "--role", "viewer"])?;
    ensure!(!site.admits(&borrowed)?, "a demoted admin keeps another admin's token");
    Ok(())
}

#[test]
fn a_token_lasts_on_its_own_if_a_session_or_the_password_has_made_it() -> Result<()> {
    let site = Site::up("users-sessions", &Settings::usual())?;
    let (first, session) = (site.user("ana", "admin", None)?, site.session("ana")?);
    let confirm = |password| site.post(&bearer(&first), "/v1/tokens", &json!({ "label": "a", "password": password }));
    ensure!(confirm("a wrong guess").is_err());
    let tokens = [confirm(PASSWORD)?, site.post(&session, "/v1/tokens", &json!({ "label": "b" }))?];
    let link = site.post(&session, "/v1/user-invitations", &json!({ "role": "admin" }))?;
    site.post(&session, "/v1/auth/logout", &Value::Null)?;
    site.root().say(&["token", "revoke", text(&first["id"])])?;
    for token in &tokens {
        ensure!(token["expires_ms"].is_null() && site.admits(token)?);
    }
    ensure!(site.is_open(&link)?);
    site.post(&site.session("ana")?, "/v1/auth/password", &json!({ "current": PASSWORD, "new": "another password" }))?;
    ensure!(!site.is_open(&link)?, "a link outlives a change of password");
    Ok(())
}

#[test]
fn requests_in_progress_end_with_their_token() -> Result<()> {
    let site = Site::up("users-revoked", &Settings::usual())?;
    let (token, body) = (site.user("ana", "deployer", None)?, r#"{"label":"late"}"#);
    let begin = |request| send(0, site.api, &head(&bearer(&token), request, body.len()));
    let (upload, mut late) = (begin("POST /v1/images/upload")?, begin("POST /v1/tokens")?);
    site.mesh.until("both requests have begun", LONG, |_| {
        ensure!(site.root().get("/v1/actions")?.matches(r#""user":"ana""#).count() == 2);
        Ok(())
    })?;
    site.root().say(&["token", "revoke", text(&token["id"])])?;
    drop(late.write_all(body.as_bytes()));
    ensure!(status(&late).ok() != Some(201), "a revoked token has made another");
    ensure!(std::io::read_to_string(upload)?.is_empty(), "the upload went on");
    Ok(())
}

#[test]
fn the_cookie_that_other_ports_of_the_host_get_authorises_nothing() -> Result<()> {
    let site = Site::up("users-cookie", &Settings::usual())?;
    site.user("ana", "admin", None)?;
    let (session, other) = (site.session("ana")?, site.session("ana")?);
    let ((cookie, half), others_half) = session.split_once("\r\n").zip(other.lines().last()).context("no header")?;
    let as_token = format!("authorization: Bearer {}", cookie.split_once('=').context("no value")?.1);
    for who in [cookie, half, &as_token, &format!("{cookie}\r\n{others_half}")] {
        for request in [
            "GET /v1/users",
            "GET /v1/overview/events",
            "GET /v1/export/records.csv",
            "POST /v1/containers/db/terminal",
        ] {
            ensure!(site.status(who, request)? == 401, "{request} is answered with `{who}`");
        }
    }
    ensure!(site.status(&session, "GET /v1/users")? == 200);
    Ok(())
}

#[test]
fn nobody_registers_without_an_invitation() -> Result<()> {
    let site = Site::up("users-invited", &Settings::usual())?;
    let mut account = json!({ "name": "ana", "password": PASSWORD });
    ensure!(status(&site.request(NOBODY, "POST /v1/auth/register", &account)?)? == 403, "anyone can register");
    account["secret"] = site.root().ask::<Value>(&["user", "invite", "--role", "admin"])?["secret"].clone();
    ensure!(site.post(NOBODY, "/v1/auth/redeem", &account)?["role"] == "admin");
    Ok(())
}

#[test]
fn a_reset_ends_the_password_the_sessions_and_the_tokens_before_its_link_is_used() -> Result<()> {
    let site = Site::up("users-reset", &Settings::usual())?;
    let (token, session) = (site.user("ana", "admin", None)?, site.session("ana")?);
    let unrelated = site.user("bo", "admin", None)?;
    let invitation = site.post(&session, "/v1/user-invitations", &json!({ "role": "admin" }))?;
    let borrowed = site.post(&bearer(&token), "/v1/tokens", &json!({ "label": "a", "user": "bo" }))?;
    let body = r#"{"label":"late"}"#;
    let mut late = send(0, site.api, &head(&session, "POST /v1/tokens", body.len()))?;

    let link = site.post(&bearer(&unrelated), "/v1/users/ana/reset", &Value::Null)?;
    drop(late.write_all(body.as_bytes()));
    ensure!(site.status(&session, "GET /v1/status")? == 401, "the session outlives the reset");
    ensure!(!site.admits(&token)? && !site.admits(&borrowed)? && site.admits(&unrelated)?);
    ensure!(site.session("ana").is_err() && !site.is_open(&invitation)?);
    ensure!(status(&late).ok() != Some(201), "the ended session has made a token");

    site.post(NOBODY, "/v1/auth/redeem", &json!({ "secret": link["secret"], "password": PASSWORD }))?;
    let session = site.session("ana")?;
    let borrowed = site.post(&bearer(&unrelated), "/v1/tokens", &json!({ "label": "a", "user": "ana" }))?;
    for (who, user) in [(session, "ana"), (bearer(&borrowed), "bo")] {
        ensure!(site.status(&who, &format!("POST /v1/users/{user}/reset"))? == 409, "the caller is locked out");
    }
    Ok(())
}
