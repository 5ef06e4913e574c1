//! Flags that override settings, shared by the commands that load the configuration.

use std::path::{Path, PathBuf};

use clap::Args;
use godwit_config::{Config, Setting};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;

/// Flags that override settings.
#[derive(Args, Clone, Debug, Default)]
pub struct SettingArgs {
    /// Override any setting; repeatable
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = input::setting)]
    pub set: Vec<(String, String)>,
    /// The data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The mesh's genesis file
    #[arg(long, value_name = "FILE")]
    pub genesis: Option<PathBuf>,
    /// The site's key file
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Address to listen on; repeatable
    #[arg(long, value_name = "MULTIADDR")]
    pub listen: Vec<String>,
    /// Bootstrap peer to connect to; repeatable
    #[arg(long = "peer", value_name = "MULTIADDR")]
    pub peers: Vec<String>,
    /// The IPv4 or IPv6 address at which other sites reach this one
    #[arg(long, value_name = "IP")]
    pub address: Option<String>,
    /// Label of the network that this site is on
    #[arg(long, value_name = "LABEL")]
    pub network: Option<String>,
    /// Log filter, such as info,godwit_net=debug
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Log format: text or json
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
}

impl SettingArgs {
    /// The flags as settings. Relative paths are resolved against the current directory.
    #[must_use]
    pub fn settings(&self) -> Vec<Setting> {
        let path = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone()).display().to_string();
        let list = |items: &[String]| (!items.is_empty()).then(|| items.join(","));
        let flags = [
            ("data_dir", "--data-dir", self.data_dir.as_ref().map(path)),
            ("genesis", "--genesis", self.genesis.as_ref().map(path)),
            ("key", "--key", self.key.as_ref().map(path)),
            ("listen", "--listen", list(&self.listen)),
            ("peers", "--peer", list(&self.peers)),
            ("address", "--address", self.address.clone()),
            ("network", "--network", self.network.clone()),
            ("log", "--log", self.log.clone()),
            ("log_format", "--log-format", self.log_format.clone()),
        ];
        let named = flags.into_iter().filter_map(|(key, flag, value)| {
            value.map(|value| Setting { flag: flag.to_owned(), key: key.to_owned(), value })
        });
        let set = self.set.iter().map(|(key, value)| Setting {
            flag: format!("--set {key}"),
            key: key.clone(),
            value: value.clone(),
        });
        named.chain(set).collect()
    }
}

/// Reads the configuration, and applies its `deadline_scale` to this process.
pub fn load(config: Option<&Path>, settings: &SettingArgs) -> Result<Config, CliError> {
    let config = Config::load(config, std::env::vars(), &settings.settings())?;
    godwit_os::deadline::set_scale(config.deadline_scale);
    Ok(config)
}
