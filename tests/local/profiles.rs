//! Profiles in the ledger, and the fits of delay models.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

fn fits(file: &str, plot: &str) -> Result<Vec<Value>> {
    let arguments = ["--json", "profile", "measure", "--from", file, "--plot", plot];
    Ok(serde_json::from_str(&run(Command::new(artifacts::godwit()?).args(arguments))?)?)
}

#[test]
fn a_service_is_fitted_saved_replaced_and_removed_and_an_impossible_deadline_is_named() -> Result<()> {
    let dir = artifacts::scratch("profiles")?;
    let mesh = Mesh::up(Node::here("n1", &dir)?, &Settings::usual())?;
    let (site, [file, plot]) = (mesh.node(1), ["delays.csv", "delays.svg"].map(|name| mesh.node(1).path(name)));
    site.put(&file, b"workload,cpu_percent,delay_s\nhd,10,1.1\nhd,25,0.5\nhd,100,0.2\n")?;
    ensure!(fits(&file, &plot)?[0]["kept"]["form"] == "inverse");
    ensure!(std::fs::read_to_string(&plot)?.contains("100.0 / cpu + 100.0"), "the plot lacks the formula");

    let save = ["profile", "measure", "detect:1", "--from", &file, "--save", "detect"];
    site.say(&save)?;
    ensure!(site.say(&save).is_err_and(|why| format!("{why:#}").contains("--replace")));
    site.say(&[&save[..], &["--replace", "--priority", "8"]].concat())?;
    let listed: Value = site.ask(&["profile", "list"])?;
    ensure!(
        listed[0]["priority"] == 8 && listed[0]["deadline_ms"].as_u64().is_some_and(|ms| ms.abs_diff(400) <= 1),
        "{listed}"
    );

    let refusal = |body: &str| {
        Ok::<_, anyhow::Error>(format!("{:#}", site.post("/v1/assignments", body).err().context("it is assigned")?))
    };
    mesh.until("the site has measured itself", LONG, |_| {
        let refusal = refusal(r#"{"service":"detect","deadline_ms":50}"#)?;
        ensure!(refusal.contains("the fastest would take 22"), "{refusal}");
        Ok(())
    })?;
    ensure!(refusal(r#"{"service":"detect","workload":"uhd"}"#)?.contains("name one of: hd"));
    let beyond = site.say(&["deploy", "--profile", "detect", "--cpus", "2", "detect:1"]);
    ensure!(beyond.is_err_and(|why| format!("{why:#}").contains("allows at most")));
    site.say(&["profile", "rm", "detect"])?;
    ensure!(refusal(r#"{"service":"detect"}"#)?.contains("no profile `detect`"));
    Ok(())
}

#[test]
#[ignore = "reads delay-by-cpu.csv from the directory that GODWIT_TRACES names"]
fn the_published_delays_give_the_published_fits() -> Result<()> {
    let file = PathBuf::from(std::env::var("GODWIT_TRACES")?).join("delay-by-cpu.csv");
    let found = fits(&file.to_string_lossy(), &artifacts::scratch("fits")?.join("plot.svg").to_string_lossy())?;
    let published = [(85.05, -4.447, 2.0), (264.5, -6.357, 34.0), (262.49, -2.878, 9.0)];
    ensure!(found.len() == published.len());
    for (fits, (a, b, percent)) in found.iter().zip(published) {
        let is_near = |value: &Value, scale: f64, wanted: f64, by: f64| {
            value.as_f64().is_some_and(|it| (it * scale - wanted).abs() <= by)
        };
        ensure!(is_near(&fits["other"]["a"], 1e-3, a, 0.05) && is_near(&fits["other"]["b"], 1.0, b, 0.001), "{fits}");
        ensure!(
            fits["kept"]["form"] == "inverse" && is_near(&fits["kept"]["worst_error"], 100.0, percent, 0.9),
            "{fits}"
        );
    }
    Ok(())
}
