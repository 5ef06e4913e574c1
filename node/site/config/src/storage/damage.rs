//! Sets the damaged files of a data directory aside, so that the site starts without them, and keeps a report of each.
//!
//! Each case gets a directory in [`ASIDE`], named by the time, with the files and a [`REPORT`]. `godwit health` shows the report for as
//! long as that directory exists.
//!
//! Invariant: the report is on disk before a file is moved, and nothing is deleted.
//! Invariant: a site without one of these files grants no more than it did with it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_api::ApiProblem;
use godwit_api::tls::Identity;
use godwit_api::users::Users;
use godwit_api::view::{Problem, Registration};
use godwit_ledger::{frames, wal};
use godwit_options::clock::now;
use godwit_os::file::WriteOptions;
use godwit_protocol::protection::LEASE_MAX;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Millis, RecordId, decode};
use nix::libc;
use serde::de::{DeserializeOwned, IgnoredAny};
use tracing::warn;

use super::layout::{self, INVITATIONS, LEDGER, OTHER_VALIDATORS, RELEASE, USERS, WAL};
use super::markers::Markers;
use super::rebuild::{self, ASIDE, FORGOT, UNDATED};

/// The report in a directory of [`ASIDE`]. Its first line is for `godwit health`, and its second has the cause.
pub const REPORT: &str = "DAMAGE";

/// The most reports in `godwit health`.
const SHOWN_MAX: usize = 32;

/// A disk that damages the ledger more often than this in a day is failing, and each rebuild would leave another copy on it.
const REBUILDS_MAX: usize = 3;
const DAY: Millis = Millis(86_400_000);

/// A file that the disk fails to read so often, with this pause between the attempts, has a bad sector.
const READS: u32 = 3;
const READ_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
enum Format {
    Json,
    Number,
    Certificate,
}

/// The side files, or directories of them, each with the consequence of its loss. `docs/damage.md` lists them too.
const SIDE_FILES: &[(&str, Format, &str)] = &[
    (layout::ADDRESS_BOOK, Format::Json, "the site learns its peers' addresses again"),
    (layout::API_IDENTITY, Format::Certificate, "the API has a new certificate, which its clients must accept again"),
    (layout::BACKUP_BOOK, Format::Json, "add the backup stores again, unless another site of the operator has them"),
    (layout::CLIENT_TOKENS, Format::Json, "this site's tokens enrol no more vehicles"),
    (layout::DISK_ACCOUNTS, Format::Json, "guests' earlier images no longer count for their limits"),
    (layout::DRAIN_REPORT, Format::Json, "the report of the last drain is lost"),
    (layout::FAILURES, Format::Json, "the log of failures starts empty"),
    (layout::FORMER_CLIENTS, Format::Json, "a former vehicle's volumes are not deleted"),
    (layout::HOMES, Format::Json, "a container may not be started anew if its site is lost"),
    (INVITATIONS, Format::Json, "this site's invitations have ended"),
    (layout::MACHINE, Format::Json, "the disk is bound to this machine anew"),
    (layout::OWED_PROTECTION, Format::Json, "a new container may lack its protection: see `godwit ps`"),
    (layout::PROBLEMS_BEFORE_REBOOT, Format::Json, "all problems count as new after this site's turn to reboot"),
    (layout::PROPOSALS, Format::Json, "open proposals must be made again"),
    (layout::REVISIONS, Format::Json, "this site cannot roll back to that revision"),
    (layout::SET_ASIDE_BOOK, Format::Json, "set-aside data ages anew, and the record of its collection is lost"),
    (layout::UNFENCED, Format::Json, "newly protected containers are fenced before their first checkpoint"),
    (layout::WAITING_REVISIONS, Format::Json, "a job's waiting update must be repeated"),
    ("engine/image-book.json", Format::Json, "the present images are not collected"),
    ("engine/ports.json", Format::Json, "the ports are booked anew, without those of containers that have left"),
];

/// Sets aside each side file that is not in its format. A failure is logged: the file's reader decides whether the site can start.
pub fn check_side_files(data: &Path) {
    if stored_release(data) < own_release() {
        drop(godwit_os::file::write(&data.join(RELEASE), env!("CARGO_PKG_VERSION"), WriteOptions::DURABLE));
    }
    for (entry, format, loss) in SIDE_FILES {
        for name in files_of(data, entry) {
            let checked = flaw(&data.join(&name), *format)
                .and_then(|why| why.map(|why| set_aside(data, &[&name], loss, &why)).transpose());
            if let Err(error) = checked {
                warn!(%error, "cannot check {name}, or cannot set it aside");
            }
        }
    }
    // Its reader replaces this file. A missing one would mean that an earlier release has run here.
    if let Ok(Some(why)) = flaw(&data.join(layout::ARCHIVE_BOOK), Format::Json) {
        drop(report_once(data, "`archives.json` was damaged: the site learns the mesh's archives again", &why));
    }
    // These files are replaced by their most cautious value, because a site grants more without them.
    for (name, format, value, loss) in [
        (FORGOT, Format::Number, UNDATED.0.to_string(), "a validator abstains until the next block"),
        (
            layout::LONGEST_LEASE,
            Format::Number,
            LEASE_MAX.0.to_string(),
            "a validator approves no takeover until the longest possible lease has ended",
        ),
        (
            layout::INHERITED,
            Format::Json,
            "{}".to_owned(),
            "containers from before the upgrade get only what the settings grant",
        ),
    ] {
        if let Ok(Some(why)) = flaw(&data.join(name), format)
            && let Err(error) = report(data, &format!("`{name}` was damaged: {loss}"), &why)
                .and_then(|_| godwit_os::file::write(&data.join(name), format!("{value}\n"), WriteOptions::DURABLE))
        {
            warn!(%error, "cannot replace {name}");
        }
    }
}

/// Fails if a stored verdict is unreadable. Without it the site might start a container that it has passed on.
pub fn check_verdicts(data: &Path) -> io::Result<()> {
    for container in Markers(data.join(layout::VERDICTS)).all() {
        let path = data.join(layout::VERDICTS).join(container.to_string());
        let bytes = insist(|| fs::read(&path));
        if let Err(why) = bytes.and_then(|bytes| decode::<FailoverChange>(&bytes).map_err(io::Error::other)) {
            return Err(io::Error::other(format!(
                "{} is unreadable ({why}), so this site might start a container that it has passed on: leave the site \
                 stopped for ten minutes, and then move that file away",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Replaces a container's unreadable activation marker by the ledger's `record` of its takeover, and returns whether it was
/// unreadable. Without the marker the site would bring the container up again, and discard its files.
pub fn repair_activation(data: &Path, container: ContainerId, record: RecordId) -> bool {
    let name = format!("{}/{container}", layout::ACTIVATED);
    let path = data.join(&name);
    let why = match insist(|| fs::read_to_string(&path)) {
        Ok(text) if text.trim().parse::<RecordId>().is_ok() => return false,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return false,
        Ok(_) => "it has no record's id".to_owned(),
        Err(error) => error.to_string(),
    };
    let summary = format!("`{name}` was damaged: the container counts as brought up after its takeover");
    let replace = |()| godwit_os::file::write(&path, record.to_string(), WriteOptions::DURABLE.mode(0o600));
    if let Err(error) = report_once(data, &summary, &why).and_then(replace) {
        warn!(%error, "cannot replace {name}");
    }
    true
}

/// A file's name, or the names of a directory's files without the temporary ones.
fn files_of(data: &Path, entry: &str) -> Vec<String> {
    let Ok(files) = fs::read_dir(data.join(entry)) else { return vec![entry.to_owned()] };
    let names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
    names.filter(|name| !name.starts_with('.')).map(|name| format!("{entry}/{name}")).collect()
}

/// The damage of a file; none if it is whole or absent.
fn flaw(path: &Path, format: Format) -> io::Result<Option<String>> {
    let bytes = match insist(|| fs::read(path)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_bad_sector(&error) => return Ok(Some(error.to_string())),
        Err(error) => return Err(error),
    };
    Ok(match format {
        Format::Json => serde_json::from_slice::<IgnoredAny>(&bytes).err().map(|error| error.to_string()),
        Format::Number => String::from_utf8_lossy(&bytes).trim().parse::<u64>().err().map(|error| error.to_string()),
        Format::Certificate => Identity::read(path, path).err().map(|_| "no certificate with its key".to_owned()),
    })
}

fn is_bad_sector(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
}

/// Repeats a read that the disk has failed, because a loose cable or a reset of the controller passes.
fn insist<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..READS {
        match read() {
            Err(error) if is_bad_sector(&error) => std::thread::sleep(READ_PAUSE),
            result => return result,
        }
    }
    read()
}

/// The value of a side file, or the default if the file is absent. One that holds no such value is set aside, unless a newer release
/// has run here and may have written it.
pub fn read_json<T: DeserializeOwned + Default>(data: &Path, name: &str) -> io::Result<T> {
    let error = match super::json::read(&data.join(name)) {
        Ok(value) => return Ok(value.unwrap_or_default()),
        Err(error) if error.get_ref().is_some_and(|cause| cause.is::<serde_json::Error>()) => error,
        Err(error) => return Err(error),
    };
    if stored_release(data) > own_release() {
        return Err(io::Error::other(format!("a newer godwit has written {name} ({error}): upgrade godwit")));
    }
    let loss = SIDE_FILES.iter().find(|(its, ..)| *its == name).map_or("its content is lost", |(.., loss)| loss);
    set_aside(data, &[name], loss, &error.to_string()).map(|()| T::default())
}

fn stored_release(data: &Path) -> Vec<u32> {
    numbers_of(&fs::read_to_string(data.join(RELEASE)).unwrap_or_default())
}

fn own_release() -> Vec<u32> {
    numbers_of(env!("CARGO_PKG_VERSION"))
}

fn numbers_of(version: &str) -> Vec<u32> {
    version.trim().split(['.', '-']).map_while(|number| number.parse().ok()).collect()
}

/// Opens the store of users. A damaged one gives way to an empty one, with which only the socket and the token file grant access.
pub fn open_users(data: &Path, registration: Registration) -> Result<Users, ApiProblem> {
    let directory = data.join(USERS);
    Users::open(&directory, registration).or_else(|error| {
        let why = Users::damage(&directory).ok_or(error)?;
        let loss = "this site's users, tenants, tokens, invitations and log of actions are gone: see `godwit user add`";
        // An invitation ends with the token that has made it, and only the store knows which token that was.
        set_aside(data, &[INVITATIONS, USERS], loss, &why).map_err(|error| ApiProblem::failed(&error))?;
        Users::open(&directory, registration)
    })
}

/// Stores whether the validators form a quorum without this site. A damaged ledger cannot tell that itself.
pub fn note_other_validators(data: &Path, has_others: bool) -> io::Result<()> {
    let marker = data.join(OTHER_VALIDATORS);
    match (marker.exists(), has_others) {
        (false, true) => godwit_os::file::write(&marker, "", WriteOptions::DURABLE),
        (true, false) => godwit_os::file::remove(&marker),
        _ => Ok(()),
    }
}

/// Sets a damaged ledger aside with its write-ahead log, so that the next start fetches it. The error says why the site must not.
pub fn rebuild_ledger(data: &Path, why: &str) -> Result<(), String> {
    let is_recent =
        |(time, directory): &(u64, PathBuf)| time.abs_diff(now().0) < DAY.0 && directory.join(LEDGER).exists();
    let refusal = if fs::read(data.join(WAL)).is_ok_and(|log| frames::is_of_another_version(wal::KIND, &log)) {
        "another release of godwit has written its write-ahead log".to_owned()
    } else if !data.join(OTHER_VALIDATORS).exists() {
        "this site may be the mesh's only validator, or the others may have no quorum without it (see `godwit recover --help`)".to_owned()
    } else if super::archive::is_last(data, true) {
        "this site may be the mesh's last archive".to_owned()
    } else if cases(data).into_iter().filter(is_recent).count() >= REBUILDS_MAX {
        format!("it was rebuilt {REBUILDS_MAX} times within a day, so the disk may be failing")
    } else {
        let loss = "the site fetches the ledger from the other sites";
        // After a power cut the clock may be behind, so the loss gets its time later, from the validators.
        let moved = rebuild::write_forgot(data, UNDATED).and_then(|()| set_aside(data, &[LEDGER, WAL], loss, why));
        let Err(error) = moved else { return Ok(()) };
        format!("it cannot be set aside: {error}")
    };
    Err(format!("the ledger is not rebuilt without a command, because {refusal}"))
}

/// Moves those of the named files that exist aside, in their order, with a report of the consequence `loss` and the cause `why`.
pub(super) fn set_aside(data: &Path, names: &[&str], loss: &str, why: &str) -> io::Result<()> {
    let names: Vec<&str> = names.iter().copied().filter(|name| data.join(name).exists()).collect();
    let listed: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    let directory = report(data, &format!("damage has cost this site {}: {loss}", listed.join(" and ")), why)?;
    for name in names {
        let from = data.join(name);
        if let Err(error) = fs::rename(&from, directory.join(name.replace('/', "-"))) {
            // Each further start would add a report.
            if fs::read_dir(&directory).is_ok_and(|files| files.count() == 1) {
                drop(fs::remove_file(directory.join(REPORT)).and_then(|()| fs::remove_dir(&directory)));
            }
            return Err(error);
        }
        for changed in [&directory, from.parent().unwrap_or(data)] {
            File::open(changed)?.sync_all()?;
        }
    }
    Ok(())
}

/// Reports damage that stays where it is, unless the same report exists.
pub fn report_once(data: &Path, summary: &str, why: &str) -> io::Result<()> {
    let is_known = cases(data).iter().any(|(_, directory)| summary_in(directory).as_deref() == Some(summary));
    if is_known { Ok(()) } else { report(data, summary, why).map(drop) }
}

/// Creates a directory with a report.
fn report(data: &Path, summary: &str, why: &str) -> io::Result<PathBuf> {
    let directory = rebuild::create_aside(data, now())?;
    if let Err(error) =
        godwit_os::file::write(&directory.join(REPORT), format!("{summary}\n{why}\n"), WriteOptions::DURABLE)
    {
        drop(fs::remove_dir(&directory));
        return Err(error);
    }
    warn!(cause = why, aside = %directory.display(), "{summary}");
    File::open(data.join(ASIDE))?.sync_all().map(|()| directory)
}

/// The directories in [`ASIDE`] with their times, the newest first.
fn cases(data: &Path) -> Vec<(u64, PathBuf)> {
    let entries = fs::read_dir(data.join(ASIDE)).into_iter().flatten().flatten();
    let mut all: Vec<(u64, PathBuf)> =
        entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect();
    all.sort_by(|one, other| other.cmp(one));
    all
}

fn summary_in(directory: &Path) -> Option<String> {
    let text = fs::read(directory.join(REPORT)).ok()?;
    Some(String::from_utf8_lossy(&text).lines().next()?.to_owned())
}

/// The newest reports, as notes for `godwit health`.
pub fn notes(data: &Path) -> Vec<Problem> {
    let note = |(_, directory): (u64, PathBuf)| {
        let remedy =
            format!("check the disk. This note lasts as long as the set-aside data in {}", directory.display());
        Some(Problem { problem: summary_in(&directory)?, remedy: Some(remedy) })
    };
    cases(data).into_iter().filter_map(note).take(SHOWN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::layout::{HOMES, PROPOSALS};

    fn with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let data = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = data.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        data
    }

    #[test]
    fn only_damaged_side_files_are_set_aside_and_each_is_reported_once() {
        let data =
            with(&[("homes/a", "{}"), ("homes/b", "\0\0"), ("homes/.c.new", "{"), (PROPOSALS, ""), (FORGOT, "x")]);
        let data = data.path();
        for _ in 0..2 {
            check_side_files(data);
            assert_eq!(notes(data).len(), 3, "{:?}", notes(data));
        }
        assert_eq!((files_of(data, HOMES), data.join(PROPOSALS).exists()), (vec!["homes/a".to_owned()], false));
        assert!(cases(data).iter().any(|(_, directory)| directory.join("homes-b").exists()));
        assert_eq!(rebuild::forgot(data).unwrap(), Some(UNDATED));
    }

    #[test]
    fn a_damaged_lease_time_becomes_the_longest() {
        let data = with(&[(layout::LONGEST_LEASE, "rot")]);
        check_side_files(data.path());
        let stored = fs::read_to_string(data.path().join(layout::LONGEST_LEASE)).unwrap();
        assert_eq!((stored.trim().parse(), notes(data.path()).len()), (Ok(LEASE_MAX.0), 1));
    }

    #[test]
    fn a_damaged_activation_marker_gets_the_ledgers_record_and_a_whole_one_stays() {
        let (container, first, second) = (ContainerId([1; 16]), RecordId([2; 32]), RecordId([3; 32]));
        let name = format!("activated/{container}");
        let data = with(&[(&name, "rot")]);
        let data = data.path();
        assert!(repair_activation(data, container, first) && !repair_activation(data, container, second));
        assert!(!repair_activation(data, ContainerId([4; 16]), first), "a container that was never brought up");
        assert_eq!((fs::read_to_string(data.join(name)).unwrap(), notes(data).len()), (first.to_string(), 1));
    }

    #[test]
    fn a_damaged_verdict_stays_and_prevents_the_start() {
        let container = ContainerId([1; 16]);
        let name = format!("verdicts/{container}");
        let data = with(&[(&name, "rotten"), ("verdicts/.half.new", "")]);
        let data = data.path();
        assert!(check_verdicts(data).unwrap_err().to_string().contains(&name) && data.join(&name).exists());
        fs::write(data.join(name), godwit_protocol::encode(&FailoverChange::Evicted { container }).unwrap()).unwrap();
        check_verdicts(data).unwrap();
        check_verdicts(with(&[]).path()).unwrap();
    }

    #[test]
    fn the_manual_lists_every_side_file() {
        let page = include_str!("../../../../../docs/damage.md");
        for (name, ..) in SIDE_FILES {
            assert!(page.contains(&format!("`{name}`")) || page.contains(&format!("`{name}/*`")), "{name}");
        }
    }

    #[test]
    fn an_unknown_value_is_damage_unless_a_newer_release_has_run_here() {
        for (release, is_damage) in [("0.3.0", true), ("garbage", true), ("99.0.0", false)] {
            let data = with(&[(INVITATIONS, r#"{"version":2}"#), (RELEASE, release)]);
            check_side_files(data.path());
            match read_json::<Vec<u32>>(data.path(), INVITATIONS) {
                Ok(all) => assert!(is_damage && all.is_empty()),
                Err(error) => assert!(!is_damage && error.to_string().ends_with("upgrade godwit")),
            }
            assert_eq!(data.path().join(INVITATIONS).exists(), !is_damage);
        }
    }

    #[test]
    fn an_error_of_the_system_is_no_damage_and_a_passing_one_of_the_disk_is_outlasted() {
        let data = with(&[("invitations.json/a", "[]")]);
        assert!(read_json::<Vec<u32>>(data.path(), INVITATIONS).is_err() && notes(data.path()).is_empty());
        for (code, failures, is_read) in [(libc::EIO, 2, true), (libc::EIO, 3, false), (libc::ENOSPC, 1, false)] {
            let mut errors = (0..failures).map(|_| io::Error::from_raw_os_error(code));
            assert_eq!(insist(|| errors.next().map_or(Ok(()), Err)).is_ok(), is_read);
        }
    }

    #[test]
    fn a_file_stays_if_its_report_cannot_be_written() {
        let data = with(&[(PROPOSALS, "{"), (ASIDE, "")]);
        assert!(read_json::<Vec<u32>>(data.path(), PROPOSALS).is_err() && data.path().join(PROPOSALS).exists());
    }

    #[test]
    fn a_ledger_is_rebuilt_only_if_others_can_replace_it_and_not_for_ever() {
        let data = with(&[("ledger/CURRENT", ""), (WAL, "")]);
        let data = data.path();
        assert!(rebuild_ledger(data, "rot").unwrap_err().contains("only validator") && !data.join(FORGOT).exists());
        note_other_validators(data, true).unwrap();
        assert!(rebuild_ledger(data, "rot").unwrap_err().contains("last archive"));
        crate::storage::archive::ArchiveBook::default().write(data).unwrap();
        fs::write(data.join(WAL), frames::Framing::new(*b"GODWITW9", [1; 16]).header()).unwrap();
        assert!(rebuild_ledger(data, "rot").unwrap_err().contains("another release"));
        fs::write(data.join(WAL), "").unwrap();
        for _ in 0..REBUILDS_MAX {
            rebuild_ledger(data, "rot").unwrap();
            assert_eq!(rebuild::forgot(data).unwrap(), Some(UNDATED));
            fs::create_dir(data.join(LEDGER)).unwrap();
        }
        assert!(rebuild_ledger(data, "rot").unwrap_err().contains("failing") && data.join(LEDGER).exists());
    }
}
