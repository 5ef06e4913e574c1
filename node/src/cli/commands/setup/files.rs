//! Writes the configuration and the keys of a site that `up` or `join` sets up.

use std::path::{Path, PathBuf};

use ed25519_dalek::SigningKey;
use godwit_config::storage::{key, operator};
use godwit_config::{Config, DEFAULT_FILE, example};
use godwit_containers::engine::kubernetes::containerd;
use godwit_os::file::WriteOptions;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_protocol::record::membership::{Member, Role};

use super::{SiteArgs, service};
use crate::cli::founding::{self, InitArgs, quoted};
use crate::cli::settings::SettingArgs;

const DEFAULT_API: &str = "0.0.0.0:4180";

/// A site's files.
pub(super) struct SiteFiles {
    pub file: PathBuf,
    pub config: Config,
}

impl SiteArgs {
    fn as_init(&self, role: Option<Role>) -> InitArgs {
        InitArgs {
            name: self.name.clone(),
            role,
            address: self.address,
            listen: self.listen.clone(),
            network: self.network.clone(),
            key: None,
            data_dir: None,
            genesis: None,
            api_listen: None,
        }
    }
}

impl SiteFiles {
    /// Creates the configuration, or changes those settings of an existing one that the arguments give.
    pub fn configure(args: &SiteArgs, file: Option<&Path>, out: Out) -> Result<Self, CliError> {
        let file = founding::absolute(file.unwrap_or(Path::new(DEFAULT_FILE)))?;
        // Without a default route, a configuration that lacks an address loads only with the flag.
        let address = SettingArgs { address: args.address.map(|address| address.to_string()), ..Default::default() };
        let before = file.exists().then(|| Config::load(Some(&file), [], &address.settings())).transpose()?;
        let mut settings: Vec<(&str, String)> = founding::given(&args.as_init(None), &file)?;
        if before.is_some() {
            settings.retain(|(key, _)| ["address", "network", "listen"].contains(key));
        }
        let is_new = before.as_ref().is_none_or(|config| !config.genesis.exists() && config.api.listen.is_none());
        let api = args.api_listen.map(|address| address.to_string()).or(is_new.then(|| DEFAULT_API.to_owned()));
        settings.extend(api.map(|address| ("api_listen", quoted(&address))));
        if before.is_none() && containerd::is_node() && args.set.iter().all(|(key, _)| key != "engine") {
            out.remark(
                "this machine is a Kubernetes node, so its site runs MobilePods; `--set engine=docker` overrides that",
            );
            settings.push(("engine", quoted("kubernetes")));
        } else if before.is_none() && containerd::has_kubelet() && args.set.iter().all(|(key, _)| key != "engine") {
            out.remark(
                "this machine has a kubelet but no containerd that godwit knows, so its site uses Docker and takes no Pods; \
                 see docs/kubernetes-distributions.md",
            );
        }
        settings.extend(args.set.iter().map(|(key, value)| (key.as_str(), literal(value))));
        if write(&file, &settings)? {
            out.remark(&format!("wrote the configuration {}", file.display()));
            if before.as_ref().is_some_and(service::is_running) {
                out.remark("the site is running: the new settings apply from its next start");
            }
        }
        Ok(Self { config: Config::load(Some(&file), std::env::vars(), &[])?, file })
    }

    /// Changes settings, whose values are TOML.
    pub fn set(&mut self, settings: &[(&str, String)]) -> Result<(), CliError> {
        write(&self.file, settings)?;
        self.config = Config::load(Some(&self.file), std::env::vars(), &[])?;
        Ok(())
    }

    /// The site's key, which is created if it is absent, and its member line.
    pub fn identity(&self, args: &SiteArgs, role: Role, out: Out) -> Result<(SigningKey, Member), CliError> {
        let path = &self.config.key;
        if !path.exists() {
            key::write_new(path)?;
            out.remark(&format!("created the site's key {}: keep it secret and back it up", path.display()));
        }
        let key = key::read(path)?;
        let member = founding::member_of(&args.as_init(Some(role)), &self.config, key.verifying_key().into(), None)?;
        Ok((key, member))
    }

    /// Creates the operator key if it is absent.
    pub fn create_operator_key(&self, out: Out) -> Result<(), CliError> {
        let path = operator::key_path(&self.config.key);
        if !path.exists() {
            key::write_new(&path)?;
            out.remark(&format!(
                "created the operator key {}: back it up. Whoever steals it can admit and remove sites, and can run and read \
                 containers at every site that joins by this site's invitations",
                path.display()
            ));
        }
        Ok(())
    }
}

/// A value of `--set` as TOML.
fn literal(value: &str) -> String {
    let is_plain =
        value.parse::<i64>().is_ok_and(|number| number.to_string() == value) || value.parse::<bool>().is_ok();
    if is_plain { value.to_owned() } else { quoted(value) }
}

/// Sets values in a configuration file, unless the result would be invalid. Returns whether the file has changed.
fn write(file: &Path, settings: &[(&str, String)]) -> Result<bool, CliError> {
    let before =
        file.exists().then(|| std::fs::read_to_string(file)).transpose().map_err(CliError::file("read", file))?;
    let text = settings
        .iter()
        .fold(before.clone().unwrap_or_else(|| example(&[])), |text, (key, value)| with(&text, key, value));
    if before.as_ref() == Some(&text) {
        return Ok(false);
    }
    founding::check_text(&text)?;
    let dir = file.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(dir).map_err(CliError::file("create", dir))?;
    godwit_os::file::write(file, text, WriteOptions::DURABLE)
        .map_err(CliError::file("write the configuration", file))?;
    Ok(true)
}

/// The text with a setting in place of its line, or else of its commented default, or else at the end.
fn with(text: &str, key: &str, value: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let find = |prefix: &str| {
        let is_key =
            |line: &str| Some(line.trim_start().strip_prefix(prefix)?.strip_prefix(key)?.trim_start().starts_with('='));
        lines.iter().position(|line| is_key(line) == Some(true))
    };
    let line = format!("{key} = {value}");
    match find("").or_else(|| find("# ")) {
        Some(index) => lines[index] = &line,
        None => lines.push(&line),
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_replaces_its_own_line_and_keeps_all_others() {
        let text = "# mine\n# log = \"info\"\nlog_format=\"text\"\n# key = \"/a\"\nkey = \"/b\"";
        let changed = [("log", "1"), ("log_format", "2"), ("key", "3"), ("class", "4")]
            .into_iter()
            .fold(text.to_owned(), |text, (key, value)| with(&text, key, value));
        assert_eq!(changed, "# mine\nlog = 1\nlog_format = 2\n# key = \"/a\"\nkey = 3\nclass = 4\n");
    }
}
