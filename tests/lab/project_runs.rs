//! The rights of a project that a user sends to the API.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use crate::applying::{MAKE_IMAGE, ended};

const PASSWORD: &str = "correct horse battery";

/// Its run waits until the job has the file `/go`.
const WAITING: &str = "
services:
  job: { image: shell, entrypoint: [sh, -c, 'until test -e /go; do sleep 0.2; done'] }
  web: { image: shell, entrypoint: [sleep, infinity], depends_on: { job: { condition: service_completed_successfully } } }
";

fn site() -> Result<Mesh> {
    let settings = Settings::default().with("api_listen", "127.0.0.1:4180").with("shared_images", "shell");
    let mesh = Mesh::joined_in_lab(&[], &[settings])?;
    mesh.node(1).site().shell(MAKE_IMAGE)?;
    Ok(mesh)
}

/// Adds a deployer. Returns the id of its token, and the options with which curl sends that.
fn deployer(node: &Node, name: &str, tenant: Option<&str>) -> Result<(String, String)> {
    let user = json!({ "name": name, "role": "deployer", "tenant": tenant, "password": PASSWORD });
    node.post("/v1/users", &user.to_string())?;
    let token = node.post("/v1/tokens", &json!({ "label": "test", "user": name }).to_string())?;
    Ok((token["id"].as_str().context("no id")?.to_owned(), format!("--oauth2-bearer {}", token["secret"])))
}

fn curl(node: &Node, options: &str, path: &str) -> Result<Value> {
    let line = format!("curl -sS --noproxy '*' -H 'x-godwit-csrf: 1' {options} 'http://127.0.0.1:4180/v1{path}'");
    Ok(serde_json::from_str(&node.site().shell(&line)?).unwrap_or_default())
}

fn post(node: &Node, options: &str, path: &str, body: &Value) -> Result<Value> {
    node.put("/tmp/body", body.to_string().as_bytes())?;
    curl(node, &format!("{options} --json @/tmp/body"), path)
}

/// Starts a run of [`WAITING`], and returns it once it waits.
fn begin(mesh: &Mesh, who: &str, name: &str) -> Result<Value> {
    let run = post(mesh.node(1), who, "/projects/apply", &json!({ "name": name, "compose": WAITING }))?;
    ensure!(run["state"] == "running", "{run}");
    mesh.until("the job runs", LONG, |mesh| mesh.node(1).container(&format!("{name}-job")))?;
    Ok(run)
}

#[test]
fn a_run_ends_with_its_token_or_password_and_outlasts_a_sign_out() -> Result<()> {
    let mesh = site()?;
    let (node, session) = (mesh.node(1), r#"-b /tmp/cookies -H "$(grep ^x-godwit-session /tmp/headers | tr -d '\r')""#);
    let (token, ana) = deployer(node, "ana", None)?;
    let sign_in = || {
        post(node, "-c /tmp/cookies -D /tmp/headers", "/auth/login", &json!({ "name": "ana", "password": PASSWORD }))
    };
    let ends = |run: Value, name: &str, expected: &str| {
        // The job's exit may end this session too.
        drop(node.show(&["exec", &format!("{name}-job"), "sh", "-c", ">/go"]));
        let (run, has_web) = (ended(&mesh, &run)?, node.container(&format!("{name}-web")).is_ok());
        ensure!(run.to_string().contains(expected) && has_web == (run["state"] == "done"), "{run}");
        Ok(())
    };
    let run = begin(&mesh, &ana, "one")?;
    node.say(&["token", "revoke", &token])?;
    ends(run, "one", "was revoked")?;

    let run = sign_in().and_then(|_| begin(&mesh, session, "two"))?;
    post(node, session, "/auth/logout", &json!({}))?;
    ends(run, "two", r#""state":"done""#)?;

    let run = sign_in().and_then(|_| begin(&mesh, session, "three"))?;
    post(node, session, "/auth/password", &json!({ "current": PASSWORD, "new": "another password" }))?;
    ends(run, "three", "has changed")
}

#[test]
fn a_file_is_read_without_privileges_or_not_at_all() -> Result<()> {
    let mesh = site()?;
    let node = mesh.node(1);
    begin(&mesh, &deployer(node, "ana", None)?.1, "shop")?;
    let child = "cd $(dirname $(grep -slx godwit-project /proc/[0-9]*/comm))";
    let threads = "awk '/^(Uid|Gid|CapPrm):/ { print $1, $2 }' task/*/status | sort -u";
    let found = node.site().shell(&format!("{child}; ls root/; {threads}"))?;

    node.put(
        "/tmp/job",
        json!({ "kind": "plan", "file": { "name": "a", "compose": WAITING } }).to_string().as_bytes(),
    )?;
    let said = node.site().shell("cd /tmp; setpriv --bounding-set -sys_chroot godwit run-project <job || true")?;
    let is_confined = found.trim() == "api.sock\nCapPrm: 0000000000000000\nGid: 65534\nUid: 65534";
    ensure!(is_confined && said.contains("cannot confine"), "{found}\n{said}");
    Ok(())
}

#[test]
fn the_applied_file_is_kept_without_values_for_users_with_its_authors_rights() -> Result<()> {
    let mesh = site()?;
    let node = mesh.node(1);
    for tenant in ["acme", "zenith"] {
        node.say(&["tenant", "add", tenant])?;
    }
    let (ana, zoe) = (deployer(node, "ana", Some("acme"))?.1, deployer(node, "zoe", Some("zenith"))?.1);
    let (dora, root) = (deployer(node, "dora", None)?.1, format!("--unix-socket {}", node.socket()));
    let compose =
        "services: { a: { image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL, environment: [KEY] } }";
    let run = |who: &str, kind: &str, compose: &str, state: &str| {
        let file =
            json!({ "name": "shop", "tenant": "acme", "compose": compose, "env": "KEY='a\r\nhush=1'\r\nhush2==" });
        let run = ended(&mesh, &post(node, who, &format!("/projects/{kind}"), &file)?)?;
        ensure!(run["state"] == state, "{run}");
        Ok(())
    };
    let file = |who: &str| curl(node, who, "/projects/shop/file?tenant=acme");
    let stored = || node.site().shell(&format!("find {}/projects -type f -exec cat {{}} +", node.data()));
    for (author, readers) in [(&root, 1), (&dora, 2), (&ana, 3)] {
        run(author, "apply", compose, "done")?;
        for (rank, reader) in [&root, &dora, &ana, &zoe].into_iter().enumerate() {
            let got = file(reader)?;
            ensure!(
                if rank < readers { got["compose"] == compose } else { got["kind"] == "forbidden" },
                "{rank}: {got}"
            );
        }
    }
    ensure!(curl(node, &zoe, "/projects/shop/file")?["kind"] == "not-found");
    ensure!(stored()?.contains("KEY") && !stored()?.contains("hush"));

    run(&ana, "plan", &compose.replace("infinity", "1d"), "done")?;
    run(&ana, "apply", &compose.replace("sleep", "absent"), "failed")?;
    node.stop().and_then(|()| node.start())?;
    let kept = mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes).and_then(|_| file(&ana)))?;
    ensure!(kept["compose"] == compose && kept["variables"] == json!(["KEY"]) && kept["outdated"] == false, "{kept}");
    node.say(&["update", "shop-a", "--memory", "96m"])?;
    ensure!(file(&ana)?["outdated"] == true);

    node.say(&["rm", "--force", "shop-a"])?;
    ensure!(file(&ana)?["kind"] == "not-found");
    mesh.until("the file is deleted", LONG, |_| {
        ensure!(stored()?.is_empty());
        Ok(())
    })
}
