//! Prints and exports a site's log of actions.

use std::io::{self, BufRead, Write};
use std::path::Path;

use futures::TryStreamExt;
use godwit_api::evidence::Line;
use godwit_api::view::ActionView;
use godwit_os::file::{PendingFile, WriteOptions};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::table::{moment, or_dash, short};
use godwit_project::terminal::output::{self, Out};
use serde_json::json;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::cli::blocking::on_thread;

/// The records that a row names. JSON has all.
const RECORDS_SHOWN: usize = 3;

/// A user with the way in.
pub fn user(action: &ActionView) -> String {
    match (action.uid, action.via.as_deref(), or_dash(action.user.clone())) {
        (Some(uid), ..) => format!("(socket) uid {uid}"),
        (_, Some(via @ ("password" | "token")), user) if !user.starts_with('(') => format!("{user} ({via})"),
        (.., user) => user,
    }
}

pub fn request(action: &ActionView) -> String {
    let times = if action.times > 1 { format!(" ({} times)", action.times) } else { String::new() };
    format!("{} {}{times}", action.method, action.path)
}

pub fn records(action: &ActionView) -> String {
    let mut shown: Vec<_> = action.records.iter().take(RECORDS_SHOWN).map(short).collect();
    shown.extend(
        (action.records.len() > RECORDS_SHOWN).then(|| format!("and {} more", action.records.len() - RECORDS_SHOWN)),
    );
    or_dash(Some(shown.join(" ")))
}

pub fn table(actions: &[ActionView]) -> String {
    let row = |action: &ActionView| {
        let (status, subject) =
            (or_dash(action.status.map(|status| status.to_string())), or_dash(action.detail.clone()));
        let cells = [
            action.sequence.to_string(),
            moment(action.time_ms),
            user(action),
            action.from.clone(),
            request(action),
            status,
            subject,
            records(action),
        ];
        // An exported log is another party's file.
        cells.map(|cell| cell.replace(char::is_control, "?")).to_vec()
    };
    let headings = [">N", "TIME (UTC)", "USER", "FROM", "REQUEST", ">STATUS", "SUBJECT", "RECORDS"];
    output::table::table(&headings, &actions.iter().map(row).collect::<Vec<_>>())
}

/// `godwit user log --export`. A file is replaced only by a whole export.
pub async fn export(api: &ApiClient, path: &Path, out: Out) -> Result<(), CliError> {
    let create = || PendingFile::create(path, WriteOptions::DURABLE.mode(0o600).concurrent());
    let pending = (path != Path::new("-")).then(create).transpose().map_err(CliError::file("create", path))?;
    let bar = out.progress("wait until the ledger has the log's head, for up to a minute");
    let response = api.download(&["v1", "actions", "export"], &[]).await;
    bar.finish_and_clear();
    let mut log = SyncIoBridge::new(StreamReader::new(response?.bytes_stream().map_err(io::Error::other)));
    let mut copy = move |mut target: &mut dyn Write| {
        let mut header = String::new();
        log.read_line(&mut header)?;
        target.write_all(header.as_bytes())?;
        io::copy(&mut log, &mut target).and_then(|_| target.flush()).map(|()| header)
    };
    let is_file = pending.is_some();
    let written = on_thread("export the log", move || match pending {
        Some(pending) => copy(&mut pending.file()).and_then(|header| Ok(pending.commit().map(|_| header)?)),
        None => copy(&mut io::stdout().lock()),
    });
    let header = written.await?.map_err(CliError::file("export the log to", path))?;
    let height = if let Ok(Line::Log(header)) = serde_json::from_str(&header) { header.height } else { None };
    let Some(height) = height else {
        return Err(CliError::Input {
            what: "the log".to_owned(),
            reason: "it is exported, but this site could not put its head into the ledger, so its newest entries will not verify".to_owned(),
            remedy: "see `godwit health`, and export again once the site has a quorum. An observer appends no head".to_owned(),
        });
    };
    out.remark(&format!("exported the log; `godwit audit --log` verifies it with a ledger that has block {height}"));
    if is_file && out.json { out.json(&json!({ "file": path, "height": height })) } else { Ok(()) }
}
