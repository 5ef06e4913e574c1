//! `godwit init`: writes a site's configuration, key and member line.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use godwit_api::auth::Token;
use godwit_config::storage::key;
use godwit_config::{Config, DEFAULT_FILE, example};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use crate::cli::founding::{InitArgs, absolute, check_text, given, member_of};
use crate::cli::members::read_members;

/// `godwit init`.
pub fn init(args: &InitArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let file = absolute(config.unwrap_or(Path::new(DEFAULT_FILE)))?;
    let given = given(args, &file)?;
    if file.exists() {
        refuse_changes(args, &file)?;
        out.remark(&format!("kept the configuration {}", file.display()));
    } else {
        check_text(&example(&given))?;
        write_config(&file, &given)?;
        out.remark(&format!("wrote the configuration {}", file.display()));
    }
    let config = Config::load(Some(&file), [], &[])?;
    let site_key = if config.key.exists() {
        out.remark(&format!("kept the key {}", config.key.display()));
        key::read(&config.key)?
    } else {
        let new = key::write_new(&config.key)?;
        out.remark(&format!("created the key {}: keep it secret and back it up", config.key.display()));
        new
    };
    if let Some(token) = &config.api.token_file
        && !token.exists()
    {
        Token::write_new(token).map_err(CliError::file("write the token", token))?;
        out.remark(&format!("created the API token {}", token.display()));
    }
    let line = file.with_file_name("member.json");
    let before = read_members(&line.display().to_string()).ok().and_then(|members| members.into_iter().next());
    let member = member_of(args, &config, site_key.verifying_key().into(), before)?;
    let text = serde_json::to_string(&member).map_err(|error| CliError::file("write", &line)(error.into()))?;
    std::fs::write(&line, text + "\n").map_err(CliError::file("write", &line))?;
    out.remark(&format!(
        "site {}\nits member line, for `godwit genesis create` or `godwit member admit`:",
        member.site
    ));
    out.json_line(&member)
}

fn write_config(file: &Path, given: &[(&'static str, String)]) -> Result<(), CliError> {
    if let Some(dir) = file.parent() {
        std::fs::create_dir_all(dir).map_err(CliError::file("create", dir))?;
    }
    let written =
        File::create_new(file).and_then(|mut f| f.write_all(example(given).as_bytes()).and_then(|()| f.sync_all()));
    written.map_err(CliError::file("write the configuration", file))
}

/// Flags cannot change a configuration that exists: silently ignoring them would be worse.
fn refuse_changes(args: &InitArgs, file: &Path) -> Result<(), CliError> {
    let flags = [
        ("--address", args.address.is_some()),
        ("--listen", !args.listen.is_empty()),
        ("--network", args.network.is_some()),
        ("--key", args.key.is_some()),
        ("--data-dir", args.data_dir.is_some()),
        ("--genesis", args.genesis.is_some()),
        ("--api-listen", args.api_listen.is_some()),
    ];
    match flags.iter().find(|(_, given)| *given) {
        None => Ok(()),
        Some((flag, _)) => Err(CliError::Input {
            what: flag.to_string(),
            reason: format!("the configuration {} already exists", file.display()),
            remedy: "change the setting in that file, or name another with `--config`".to_owned(),
        }),
    }
}
