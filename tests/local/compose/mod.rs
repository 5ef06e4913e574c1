//! Compares `godwit apply --print` with `docker-compose config`, which `tests/run.sh` installs.
//!
//! `GODWIT_COMPOSE` names another such program, and `GODWIT_COMPOSE_SEEDS=FIRST..END` other projects.

mod generate;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use godwit_tests::artifacts;
use serde_json::Value;

#[test]
fn generated_projects_resolve_as_in_compose() -> Result<()> {
    let compose = artifacts::compose()?;
    let seeds = std::env::var("GODWIT_COMPOSE_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
    let (first, end) = seeds.split_once("..").context("expected FIRST..END")?;
    for seed in first.parse()?..end.parse::<u64>()? {
        let directory = tempfile::tempdir()?;
        let root = directory.path().canonicalize()?.join("My Shop");
        let project = generate::project(seed, &root.to_string_lossy());
        std::fs::create_dir_all(root.join("sub"))?;
        project.files.iter().try_for_each(|(name, text)| std::fs::write(root.join(name), text))?;
        if let Err(error) = compare(&compose, &root, &project.arguments) {
            bail!("seed {seed}, kept in {}, with {:?}: {error:#}", directory.keep().display(), project.arguments);
        }
    }
    Ok(())
}

fn compare(compose: &Path, root: &Path, arguments: &[&str]) -> Result<()> {
    let godwit = artifacts::godwit()?;
    let print = |further: &[&str]| output(Command::new(&godwit).args(["apply", "--print"]).args(further), root);
    let theirs = values(&output(Command::new(compose).args(arguments).args(["config", "--format", "json"]), root)?)?;
    let ours = values(&print(&[arguments, &["--json"]].concat())?)?;
    // Compose omits the volumes, networks, configs and secrets that no service uses.
    let paths = theirs.keys().chain(ours.keys().filter(|path| path.starts_with("/services/")));
    if let Some(path) = paths.into_iter().find(|path| ours.get(*path) != theirs.get(*path)) {
        bail!("{path} is {:?}, and in Compose {:?}", ours.get(path), theirs.get(path));
    }
    std::fs::write(root.join("printed.yaml"), print(arguments)?)?;
    let again = print(&["--json", "-f", "printed.yaml", "--profile", "*", "--env-file", "/dev/null"])?;
    ensure!(values(&again)? == ours, "printed.yaml means another project");
    Ok(())
}

fn output(command: &mut Command, root: &Path) -> Result<Vec<u8>> {
    let output = command.current_dir(root).env_clear().env("HOME", root.join("home")).env("OUTER", "outer").output()?;
    ensure!(output.status.success(), "{:?}: {}", command.get_program(), String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

/// Each scalar as a text, by its path, without the defaults that only one of the programs prints.
fn values(printed: &[u8]) -> Result<BTreeMap<String, String>> {
    let (mut found, mut open) = (BTreeMap::new(), vec![(String::new(), serde_json::from_slice::<Value>(printed)?)]);
    while let Some((path, value)) = open.pop() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match (&path.split('/').skip(1).collect::<Vec<_>>()[..], value) {
            ([.., "networks", "default"] | [.., "create_host_path"], _) => {}
            ([.., "read_only" | "user"], _) if ["false", ""].contains(&text.as_str()) => {}
            ([.., "command" | "entrypoint"], Value::Array(_)) => drop(found.insert(path, text)),
            ([.., "networks", _], Value::Null) => drop(found.insert(path, String::new())),
            ([.., "extra_hosts"], Value::Array(hosts)) => {
                found.extend(hosts.iter().map(|host| (format!("{path}/{host}"), String::new())));
            }
            ([top], _) if top.starts_with("x-") => {}
            (_, Value::Null) => {}
            (_, Value::Array(items)) => open.extend((0..).zip(items).map(|(at, item)| (format!("{path}/{at}"), item))),
            (_, Value::Object(keys)) => {
                open.extend(keys.into_iter().map(|(key, value)| (format!("{path}/{key}"), value)))
            }
            _ => drop(found.insert(path, text)),
        }
    }
    Ok(found)
}
