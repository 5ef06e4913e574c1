//! Two users of a real OpenID Connect provider work at two sites, and an auditor finds each of their actions offline.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Site;
use godwit_tests::provider::Provider;
use godwit_tests::wait::LONG;
use serde_json::Value;

const ANA: &str = "ana (oidc at s1)";
const BEN: &str = "ben (oidc at s2)";
const AUDIT: &str = "cd /root; godwit audit --genesis genesis.toml ledger";

/// A program of this machine in the desktop's network.
fn at(desktop: &Site, program: &str) -> Result<Command> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{}/ns/net", desktop.init()?)).arg(program);
    Ok(command)
}

fn browse(desktop: &Site, tag: &str, url: &str) -> Result<()> {
    let mut command = at(desktop, "node_modules/.bin/playwright")?;
    command
        .args(["test", "sign-on", "--grep", &format!("@{tag}")])
        .current_dir(artifacts::root().join("node/interface/dashboard"));
    command.env("GODWIT_SIGN_ON", url).env("GODWIT_RESULTS", artifacts::target()?.join(format!("e2e/sign-on-{tag}")));
    run(&mut command).map(drop)
}

/// Checks that one line has all of some words.
fn has_line(text: &str, words: &[&str]) -> Result<()> {
    ensure!(text.lines().any(|line| words.iter().all(|word| line.contains(word))), "no line has {words:?}:\n{text}");
    Ok(())
}

#[test]
fn an_auditor_finds_the_person_behind_each_action() -> Result<()> {
    let settings = Settings::default().with("ledger_names", "plain");
    let mesh = Mesh::joined_in_lab(&["--cpus", "1", "--memory", "2g"], &[settings.clone(), settings])?;
    let (first, second, lab) = (mesh.node(1), mesh.node(2), mesh.node(1).site().lab());
    lab.adjust(3, &[])?;
    let (desktop, [url1, url2]) =
        (lab.site(3), [first, second].map(|node| format!("https://{}:4180", node.site().address())));
    let mut provider =
        Provider::start(at(&desktop, "node")?, &desktop.address(), lab.logs(), &format!("{url1}/sign-in/oidc"))?;
    provider.set_at(first, &[])?;
    mesh.nodes.iter().try_for_each(|node| node.site().shell(crate::dashboard::IMAGES).map(drop))?;
    browse(&desktop, "user", &url1).map_err(|why| mesh.explained(why))?;

    let link: Value = second.ask(&["user", "invite", "--role", "admin"])?;
    let fingerprint = link["fingerprint"].as_str().context("no fingerprint")?;
    provider.approve(desktop.command("godwit").args(["login", &url2, "--fingerprint", fingerprint]), "ben")?;
    work_as_ben(&mesh, &desktop)?;

    for node in [first, second] {
        desktop.put(node.show(&["user", "log", "--export"])?.as_bytes(), &format!("/root/{}.log", node.name))?;
    }
    first.stop()?;
    let copy = first.site().shell("tar -czf - -C /etc/godwit genesis.toml -C /var/lib/godwit ledger | base64")?;
    desktop.put(copy.as_bytes(), "/root/copy")?;
    lab.cut_off(&desktop)?;
    desktop.shell("cd /root; base64 -d copy | tar -xzf -")?;
    audit(&desktop)?;
    let report = lab.logs().join("report.html");
    std::fs::write(&report, desktop.shell("cat /root/report.html")?)?;
    browse(&desktop, "report", &format!("file://{}", report.display()))
}

/// The container is at s1 when it is updated and entered, so the user passes with the commands.
fn work_as_ben(mesh: &Mesh, desktop: &Site) -> Result<()> {
    let ben = |command: &str| desktop.shell(&format!("godwit {command}"));
    ben("deploy --name scale --memory 64m tools:1 -- sleep 1d")?;
    ben("migrate scale --to s1 --wait")?;
    ben("update scale --memory 96m")?;
    has_line(&ben("exec scale -- seq 42 42")?, &["42"])?;
    ensure!(ben("exec scale -- '<img src=x>'").is_err() && ben("user list").is_err());
    ensure!(ben("history scale")?.matches(BEN).count() == 2);
    let own: Vec<Value> = serde_json::from_str(&ben("log --json --user ben --container scale --since 1h")?)?;
    ensure!(own.iter().map(|one| &one["record"]["kind"]).eq(["register", "offer", "revise"].iter()), "{own:?}");
    has_line(&ben(&format!("timeline {}", own[1]["record"]["record"]))?, &[BEN])?;
    has_line(&ben("log --most 200")?, &["revise", "till", ANA])?;
    ensure!(ben("log --json --until 1h")?.trim() == "[]");

    let (first, second) = (mesh.node(1), mesh.node(2));
    desktop.lab().cut(first.site(), second.site())?;
    mesh.until("s2 knows that it is cut off", LONG, |_| {
        ensure!(second.logged("is cut off from the ledger")? > 0);
        Ok(())
    })?;
    ben("deploy --name late --memory 64m tools:1 -- sleep 1d")?;
    desktop.lab().heal()?;
    mesh.until("the ledger has the pending change", LONG, |_| first.container("late"))?;
    second.say(&["drain", "--wait"])?;
    has_line(&first.show(&["log", "--container", "late"])?, &["drain", "uid 0 (socket at s2)"])
}

fn audit(desktop: &Site) -> Result<()> {
    let godwit = |command: &str| desktop.shell(&format!("cd /root; godwit {command}"));
    let audited: Value = serde_json::from_str(
        &desktop.shell(&format!("{AUDIT} --json --log s1.log --log s2.log --report report.html"))?,
    )?;
    let records = godwit("export --format csv ledger")?;
    for (log, user, shell) in [(0, "ana", "/terminal"), (1, "ben", "/exec")] {
        let entries = audited["logs"][log]["entries"].as_array().context("no entries")?;
        let entry = |path: &str| {
            let is_it = |one: &&Value| {
                one["user"] == format!("oidc:{user}") && one["path"].as_str().is_some_and(|its| its.ends_with(path))
            };
            entries
                .iter()
                .filter(is_it)
                .max_by_key(|one| one["records"].as_array().map(Vec::len))
                .with_context(|| format!("{user} has no {path}: {entries:?}"))
        };
        ensure!(entry(shell)?["records"][0].is_null() && audited["logs"][log]["unconfirmed"][0].is_null());
        for (path, kind) in [("/containers", ",register,"), ("/revisions", ",revise,"), ("/migrate", ",offer,")] {
            let record =
                entry(path)?["records"][0].as_str().with_context(|| format!("{user}'s {path} has no record"))?;
            has_line(&records, &[record, kind, &format!(",{user},oidc,")])?;
            let trust = "--genesis genesis.toml";
            let proof = godwit(&format!("prove --dir ledger {trust} {record} | godwit verify {trust} -"))?;
            has_line(&proof, &["caused by", &format!("{user} (oidc at ")])?;
        }
    }
    let automatic =
        |line: &&str| [",bid,", ",receipt,", ",keep-revision,", ",log-head,"].iter().any(|kind| line.contains(kind));
    ensure!(
        records.lines().filter(automatic).all(|line| line.ends_with(",,,")),
        "a policy's record names a user:\n{records}"
    );
    has_line(&records, &[",attribution,", "socket:0"])?;
    has_line(&godwit("custody --genesis genesis.toml scale ledger")?, &["winner", "offer", BEN])?;
    for (edit, problem) in [
        (r#"/"seq"/s/oidc:ben/oidc:ana/"#, "was changed"),
        (r#"/"seq"/d"#, "were removed"),
        ("$d", "signature"),
        (r#"/"seq"/s/"user"/"approved":true,&/"#, "signature"),
    ] {
        let failed =
            desktop.shell(&format!("sed '{edit}' /root/s2.log >/root/edited.log; {AUDIT} --log edited.log")).err();
        has_line(
            &format!("{:#}", failed.context("an edited log has passed")?),
            &["edited.log does not verify", problem],
        )?;
    }
    Ok(())
}
