//! Runs the dashboard's Playwright tests in Chromium against three real sites.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::{Mesh, artifacts, workload};
use serde_json::Value;

#[test]
fn the_dashboard_works_in_a_browser() -> Result<()> {
    let settings =
        ["44.5052,11.3441", "44.4941,11.3568", "44.4843,11.3302"].map(|at| Settings::for_tests().with("position", at));
    let mesh = Mesh::joined_in_lab(&["--cpus", "1", "--memory", "2g"], &settings)?;
    let site = mesh.node(1);
    site.put("/tmp/delays.csv", b"workload,cpu_percent,delay_s\nhd,10,1.2\nhd,25,0.46\nhd,50,0.3\nhd,100,0.2\n")?;
    site.say(&["profile", "measure", "detect:3", "--from", "/tmp/delays.csv", "--save", "detect"])?;
    let invitation: Value = site.ask(&["user", "invite", "--role", "admin"])?;

    let mut playwright = Command::new("nsenter");
    playwright
        .arg(format!("--net=/proc/{}/ns/net", site.site().init()?))
        .arg("node_modules/.bin/playwright")
        .arg("test");
    playwright.current_dir(artifacts::root().join("node/dashboard"));
    playwright.env("GODWIT_INVITATION", invitation["link"].as_str().context("no link")?);
    playwright
        .env("GODWIT_IMAGE", workload::build()?.0)
        .env("GODWIT_RESULTS", artifacts::target()?.join("e2e/dashboard"));
    let passed = playwright.status().context("start Playwright")?.success();
    ensure!(passed, "the browser tests have failed; `npm ci` in node/dashboard installs them\n{}", mesh.explain());
    Ok(())
}
