//! The settings and the member line with which a site begins, and the defaults of a new mesh.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use godwit_config::{Config, DEFAULT_FILE};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_protocol::SiteId;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::record::membership::{Member, Role};
use libp2p::Multiaddr;

/// The defaults of a new mesh.
pub const DEFAULT_RANGE: &str = "10.77.0.0/16";
pub const DEFAULT_CLOCK_BOUND_MS: u64 = 500;

/// Arguments of `godwit init`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit init --name porto
  godwit init --name porto --address 192.0.2.7 --network harbour-lan > porto.json
  godwit -c ./site/godwit.toml init --key ./site/site.key --data-dir ./site/data

Existing files are kept, so it is safe to run twice. Pass the printed member line to `godwit genesis create`, or to
`godwit member admit` for an existing mesh.")]
pub struct InitArgs {
    /// The site's name in the mesh [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// The site's role: validator, member or observer [default: validator]
    #[arg(long, value_parser = input::role)]
    pub role: Option<Role>,
    /// The IPv4 or IPv6 address at which other sites reach this one [default: those of the default routes]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Address to listen on; repeatable
    #[arg(long, value_name = "MULTIADDR")]
    pub listen: Vec<Multiaddr>,
    /// Label of the network that this site is on
    #[arg(long, value_name = "LABEL")]
    pub network: Option<String>,
    /// The key file to create
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// The data directory
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The path that the mesh's genesis file will have
    #[arg(long, value_name = "FILE")]
    pub genesis: Option<PathBuf>,
    /// Serve the API and the dashboard on this address, and create a token file beside the configuration
    #[arg(long, value_name = "IP:PORT")]
    pub api_listen: Option<std::net::SocketAddr>,
}

/// What the flags set, as TOML. Paths that are not given lie beside a configuration file that is not the default one.
pub fn given(args: &InitArgs, file: &Path) -> Result<Vec<(&'static str, String)>, CliError> {
    let dir = file.parent().filter(|_| file != Path::new(DEFAULT_FILE));
    let place = |given: &Option<PathBuf>, name: &str| -> Result<Option<String>, CliError> {
        let path = match (given, dir) {
            (Some(path), _) => Some(absolute(path)?),
            (None, Some(dir)) => Some(dir.join(name)),
            (None, None) => None,
        };
        Ok(path.map(|path| quoted(&path.display().to_string())))
    };
    let mut set = vec![
        ("data_dir", place(&args.data_dir, "data")?),
        ("genesis", place(&args.genesis, "genesis.toml")?),
        ("key", place(&args.key, "site.key")?),
        ("address", args.address.map(|address| quoted(&address.to_string()))),
        ("network", args.network.as_deref().map(quoted)),
    ];
    if !args.listen.is_empty() {
        let items: Vec<_> = args.listen.iter().map(|address| quoted(&address.to_string())).collect();
        set.push(("listen", Some(format!("[{}]", items.join(", ")))));
    }
    if let Some(listen) = args.api_listen {
        let token = file.parent().unwrap_or(Path::new("/")).join("api.token");
        set.push(("api_listen", Some(quoted(&listen.to_string()))));
        set.push(("api_token_file", Some(quoted(&token.display().to_string()))));
    }
    if let Some(dir) = dir {
        set.push(("api_socket", Some(quoted(&dir.join("api.sock").display().to_string()))));
    }
    Ok(set.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())
}

pub fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

pub fn absolute(path: &Path) -> Result<PathBuf, CliError> {
    std::path::absolute(path).map_err(CliError::file("resolve the path", path))
}

/// Validates the text of a configuration before it is written.
pub fn check_text(text: &str) -> Result<(), CliError> {
    let dir = tempfile::tempdir()
        .map_err(|source| CliError::Io { what: "create a temporary directory".to_owned(), source })?;
    let scratch = dir.path().join("godwit.toml");
    std::fs::write(&scratch, text).map_err(CliError::file("write", &scratch))?;
    Config::load(Some(&scratch), [], &[])?;
    Ok(())
}

/// Name and role stay those of the line `before`, unless they are given.
pub fn member_of(args: &InitArgs, config: &Config, site: SiteId, before: Option<Member>) -> Result<Member, CliError> {
    let before = before.filter(|member| member.site == site);
    let role = args.role.or(before.as_ref().map(|member| member.role)).unwrap_or(Role::Validator);
    let name = match (&args.name, &before) {
        (Some(name), _) => name.clone(),
        (None, Some(before)) => before.name.to_string(),
        (None, None) => nix::unistd::gethostname()
            .map(|name| name.to_string_lossy().into_owned())
            .map_err(|error| CliError::Io { what: "read the host name".to_owned(), source: error.into() })?,
    };
    let refused = |what: &str, reason: String| CliError::Input {
        what: what.to_owned(),
        reason,
        remedy: "use a shorter value".to_owned(),
    };
    let addresses: Vec<Text<255>> = config
        .net
        .listen
        .iter()
        .filter_map(|listen| config.net.addresses.dialled(listen))
        .map(|dialled| Text::new(&dialled.to_string()))
        .collect::<Result<_, _>>()
        .map_err(|long| refused("--listen", long.to_string()))?;
    if addresses.is_empty() {
        return Err(CliError::Input {
            what: "--address".to_owned(),
            reason: "the site does not listen on that version of IP".to_owned(),
            remedy: "name an address of the version that `listen` has, or leave `listen` at its default".to_owned(),
        });
    }
    Ok(Member {
        site,
        role,
        name: Text::new(&name).map_err(|long| refused("--name", long.to_string()))?,
        addresses: List::new(addresses).map_err(|long| refused("--listen", long.to_string()))?,
    })
}
