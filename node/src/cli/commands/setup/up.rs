//! `godwit up`: turns this machine into a mesh of one, or starts the site that it has.

use std::path::Path;

use clap::Args;
use godwit_config::storage::genesis;
use godwit_ledger::genesis::{Genesis, VersionedGenesis};
use godwit_options::clock::now;
use godwit_project::deployment::text::plain;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::Address;
use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::Role;
use godwit_protocol::version::NEWEST_RULES;

use super::files::SiteFiles;
use super::{SiteArgs, departure, join, launch, unfinished};
use crate::cli::founding::{DEFAULT_CLOCK_BOUND_MS, DEFAULT_RANGE};

/// Arguments of `godwit up`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit up
  godwit up --name porto --mesh harbour --set engine=runc

Creates the keys, the configuration and a new mesh, checks the machine, starts the service, and prints the dashboard's
address. On a machine that has a site already, it only starts that site, and it finishes a `godwit join` that was
interrupted. To enter an existing mesh, use `godwit join`.
Exit code 1 if a check of `godwit doctor` other than the clock's fails, although the site then runs.")]
pub struct UpArgs {
    /// The new mesh's name [default: the site's name]
    #[arg(long, value_name = "NAME")]
    pub mesh: Option<String>,
    /// The new mesh's address range for containers; it must not overlap any site's own network
    #[arg(long, value_name = "IPV4/PREFIX", default_value = DEFAULT_RANGE, value_parser = input::range)]
    pub range: (std::net::Ipv4Addr, u8),
    #[command(flatten)]
    pub site: SiteArgs,
}

/// `godwit up`.
pub async fn up(args: &UpArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let files = SiteFiles::configure(&args.site, config, out)?;
    if let Some(begun) = unfinished::read(&files.config)?.into_iter().next() {
        if args.mesh.is_none() {
            return join::finish(files, begun, &args.site, out).await;
        }
        return Err(CliError::Input {
            what: "found a mesh".to_owned(),
            reason: "this machine has begun to join another one".to_owned(),
            remedy: format!(
                "`godwit up` without `--mesh` finishes that. To found a new mesh instead, delete {}",
                unfinished::path(&files.config).display()
            ),
        });
    }
    if files.config.genesis.exists() {
        let mesh = genesis::load(&files.config.genesis)?.body.name.to_string();
        departure::check(&files, &mesh).await?;
        out.remark(&format!("this machine has a site of the mesh {mesh}"));
    } else {
        found(args, &files, out)?;
    }
    launch(&files.file, &files.config, &args.site, true, out).await
}

fn found(args: &UpArgs, files: &SiteFiles, out: Out) -> Result<(), CliError> {
    let (_, member) = files.identity(&args.site, Role::Validator, out)?;
    let body = Genesis {
        name: plain(args.mesh.as_deref().unwrap_or(member.name.as_str()), "--mesh")?,
        founded: now(),
        network: Address(args.range.0),
        prefix: args.range.1,
        clock_bound_ms: DEFAULT_CLOCK_BOUND_MS,
        members: List::first([member]),
    };
    let founding = VersionedGenesis { rules: NEWEST_RULES, body };
    founding.check().map_err(|bad| CliError::Input {
        what: "the new mesh".to_owned(),
        reason: bad.to_string(),
        remedy: "see `godwit up --help`".to_owned(),
    })?;
    files.create_operator_key(out)?;
    // Last, because the genesis marks the site as complete.
    Ok(genesis::create(&files.config.genesis, &founding)?)
}
