//! The file by which `leave` tells a later `up` that the site has left its mesh.
//!
//! The site's ledger cannot say so: that of a site which has joined again also ends with its removal, until it has caught up.

use godwit_api::view::StatusView;
use godwit_config::Config;
use godwit_config::storage::layout::LEFT;
use godwit_config::storage::operator;
use godwit_os::file::WriteOptions;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;

use super::files::SiteFiles;

/// A failure is only a warning, because the site has left all the same.
pub(super) fn record(config: &Config, out: Out) {
    let path = config.data_dir.join(LEFT);
    if let Err(error) = godwit_os::file::write(&path, String::new(), WriteOptions::DURABLE) {
        out.remark(&format!("warning: cannot write {}: {error}", path.display()));
    }
}

pub(super) fn forget(config: &Config) {
    drop(std::fs::remove_file(config.data_dir.join(LEFT)));
}

/// Fails if the site has left, unless it runs and is a member again.
pub(super) async fn check(files: &SiteFiles, mesh: &str) -> Result<(), CliError> {
    let config = &files.config;
    let marker = config.data_dir.join(LEFT);
    if !marker.exists() {
        return Ok(());
    }
    let api = ApiClient::local(config)?;
    if api.get::<StatusView>(&["v1", "status"], &[]).await.is_ok_and(|status| status.role.is_some()) {
        return Ok(());
    }
    Err(CliError::Input {
        what: "start the site".to_owned(),
        reason: format!("it has left the mesh {mesh}"),
        remedy: format!(
            "to join again, run `godwit invite` at a site of that mesh, and `godwit join` here; after `godwit member admit`, \
             delete {} instead. To found a new mesh, run `godwit teardown`, move {} away, and run `godwit up`",
            marker.display(),
            files_of_mesh(files)
        ),
    })
}

/// Lists the files that tie a site to its mesh.
pub(super) fn files_of_mesh(SiteFiles { file, config }: &SiteFiles) -> String {
    let all = [file.clone(), config.genesis.clone(), operator::mandate_path(&config.key), config.data_dir.clone()];
    all.iter().filter(|path| path.exists()).map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ")
}
