//! Hashed names in the ledger.

use super::*;

#[test]
fn a_hashed_name_shows_only_after_its_disclosure_and_the_log_outlasts_a_kill() -> Result<()> {
    let site = Site::up("users-hashed", &Settings::usual())?;
    let (root, token) = (site.root(), site.user("anastasia", "admin", None)?);
    let mut add = root.godwit()?;
    add.env("GODWIT_API_TOKEN", text(&token["secret"])).args(["--api", &format!("http://{}", site.api)]);
    artifacts::run(add.args(["profile", "add", "small", "--cpus", "1", "--memory", "64m"]))?;

    root.say(&["profile", "add", "large", "--cpus", "2", "--memory", "1g"])?;
    let table = site.request(&bearer(&token), "GET /v1/export/records.csv", &Value::Null)?;
    let (table, exported) = (std::io::read_to_string(table)?, root.show(&["export", "--live", "--format", "csv"])?);
    let actor = |csv: &str| Some(csv.replace('"', "").split_once("(socket),")?.1.lines().next()?.to_owned());
    ensure!(actor(&table).is_some() && actor(&table) == actor(&exported), "{table}\n{exported}");

    root.kill()?;
    root.start()?;
    site.mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    let disclosed: Value = root.ask(&["user", "disclose", "anastasia"])?;
    let (records, hashed) = (root.show(&["export", "--live"])?, text(&disclosed["ledger_name"]));
    ensure!(records.contains(hashed) && !records.contains("anastasia"), "{records}");
    for name in [hashed, "anastasia"] {
        ensure!(root.show(&["log", "--user", name])?.contains("profile small"), "{name}");
    }

    let [genesis, log, report] = [root.genesis(), root.path("actions.log"), root.path("report.html")];
    let audit = ["audit", "--live", "--genesis", &genesis];
    root.say(
        &[&audit[..], &["--report", &report, "--disclosed", &format!("anastasia={}", text(&disclosed["key"]))]]
            .concat(),
    )?;
    ensure!(std::fs::read_to_string(&report)?.contains("anastasia (token at n1)"));
    root.say(&["user", "log", "--export", &log])?;
    let audited: Value = root.ask(&[&audit[..], &["--log", &log]].concat())?;
    let mut entries = audited["logs"][0]["entries"].as_array().context("no entries")?.iter();
    ensure!(entries.any(|one| one["user"] == "anastasia" && one["records"][0].is_string()), "{audited}");
    Ok(())
}
