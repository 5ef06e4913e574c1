//! Measures what a container's files would cost a move: their size and number, and how fast they change. No content is read.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use godwit_checkpoint::criu::Tree;
use godwit_layer::{Coverage, Form, Limits, Scanner};
use godwit_os::disk::measure_changed;
use godwit_protocol::Bytes;
use godwit_protocol::site::FileFootprint;
use procfs::process::Process;

/// The least time over which writes are counted. An operator's offer waits for it, if a file has changed recently.
pub const WRITE_SAMPLE: Duration = Duration::from_millis(200);

/// Measures these trees of a container, and the writes of its processes if it runs. Blocks.
pub(crate) fn measure_files(roots: &[(PathBuf, Form)], pid: Option<u32>) -> FileFootprint {
    let (began, written_before) = (Instant::now(), pid.and_then(written_bytes));
    let limits = Limits::default();
    // A file that has just changed is expected to change before a freeze too.
    let since = SystemTime::now() - limits.quiet;
    let (mut sum, mut has_changed) = (FileFootprint::default(), false);
    for (path, form) in roots {
        let (usage, changed) = measure_changed(path, since);
        let scanner = Scanner::open(path, *form, limits);
        let coverage = scanner.map_or(Coverage::Nothing, |scanner| scanner.coverage(usage.files, usage.bytes));
        has_changed |= changed > 0;
        sum = sum.plus(FileFootprint {
            size: Bytes(usage.bytes),
            names: usage.files,
            write_rate: Bytes(0),
            untracked_names: if coverage < Coverage::NamesAndRanges { usage.files } else { 0 },
            untracked_changed: Bytes(if coverage < Coverage::Ranges { changed } else { 0 }),
        });
    }
    if let Some(before) = written_before.filter(|_| has_changed) {
        std::thread::sleep(WRITE_SAMPLE.saturating_sub(began.elapsed()));
        let written = pid.and_then(written_bytes).unwrap_or(0).saturating_sub(before);
        let rate = u128::from(written) * 1_000 / began.elapsed().as_millis().max(1);
        sum.write_rate = Bytes(rate.try_into().unwrap_or(u64::MAX));
    }
    sum
}

/// The bytes that a process tree has dirtied in the page cache or written directly, with those of its reaped children.
fn written_bytes(pid: u32) -> Option<u64> {
    let of_process = |pid: u32| Some(Process::new(pid.cast_signed()).ok()?.io().ok()?.write_bytes);
    Some(Tree::of(pid).ok()?.pids().filter_map(of_process).sum())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_tmpfs_is_scanned_and_its_changed_files_are_read_whole() {
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        fs::create_dir(root.path().join("directory")).unwrap();
        fs::write(root.path().join("directory/file"), vec![1; 2 << 20]).unwrap();
        let (size, write_rate) = (Bytes(2 << 20), Bytes(0));
        let expected = FileFootprint { size, names: 2, write_rate, untracked_names: 2, untracked_changed: size };
        assert_eq!(measure_files(&[(root.path().to_owned(), Form::Plain)], None), expected);
        assert_eq!(measure_changed(root.path(), SystemTime::now() + Limits::default().quiet).1, 0);
    }
}
