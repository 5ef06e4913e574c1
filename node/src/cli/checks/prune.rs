//! Warns that Docker's prunes delete sleepers. Docker has no mark that protects an exited container, but its client has default filters.

use std::path::{Path, PathBuf};
use std::{env, fs};

use godwit_config::Config;
use godwit_config::storage::layout::ENGINE;
use godwit_containers::config::EngineKind;
use godwit_containers::containers::{PRUNE_WARNING, Sleepers};
use godwit_containers::engine::docker::LABEL_MESH;

use super::check::{CheckResult, Verdict};

/// The check of this user's Docker client, at a site with Docker where containers sleep.
pub(super) fn check(config: &Config) -> Option<CheckResult> {
    let is_used = config.sleep_on_shutdown || Sleepers::were_kept_in(&config.data_dir.join(ENGINE));
    if !is_used || !matches!(config.engine, EngineKind::Docker(_)) {
        return None;
    }
    let in_home = || env::home_dir().unwrap_or_else(|| "/root".into()).join(".docker");
    let file = env::var_os("DOCKER_CONFIG").map_or_else(in_home, PathBuf::from).join("config.json");
    let (name, filter) = ("engine: prunes", format!("label!={LABEL_MESH}"));
    if exclusions(&file).is_some_and(|all| all == [filter.as_str()]) {
        return Some(CheckResult::new(name, true, format!("{} excludes sleepers", file.display()), ""));
    }
    let remedy =
        format!(r#"set "pruneFilters": ["{filter}"] in {}, and for each other user who prunes"#, file.display());
    Some(CheckResult { verdict: Verdict::Warn, ..CheckResult::new(name, false, PRUNE_WARNING, remedy) })
}

/// The client's default `label!` filters. Docker spares only a container that has the labels of all of them.
fn exclusions(file: &Path) -> Option<Vec<String>> {
    let settings: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    let filters = settings.get("pruneFilters")?.as_array()?.iter().filter_map(|filter| filter.as_str());
    Some(filters.filter(|filter| filter.starts_with("label!")).map(str::to_owned).collect())
}
