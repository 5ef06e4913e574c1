//! Extracts the cause of a failure from CRIU's log.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use procfs::process::Process;

/// Bytes of the log that are read. CRIU logs only errors, so the first ones are within this limit.
const LOG_MAX: u64 = 256 * 1024;

/// Error lines to report. The first few give the cause, and later ones its consequences.
const LINES: usize = 4;

/// Most characters kept of a log line: paths are long, and the reason is sent to terminals and other sites.
const LINE_MAX: usize = 300;

/// Errors that CRIU logs without failing: it lacks `CAP_SYS_RESOURCE`, or `/dev/net/tun`, which it probes once per boot.
/// Its CUDA plugin logs one for each process that does not use CUDA.
const HARMLESS: [&str; 3] = [
    "cuda_plugin: Failed to launch cuda-checkpoint to retrieve restore tid",
    "rlimit: Can't setup",
    "tun: Unable to create tun",
];

/// Log text before the pid of a process that CRIU could not seize, for example because it already has a tracer.
const NOT_SEIZED: &str = "Unable to detach from ";

/// Log text before the pid of a process whose files could not be dumped.
const OF_PROCESS: &str = "Dump files (pid: ";

/// Log texts before the number of a descriptor that could not be dumped.
const OF_FILE: [&str; 2] = ["Can't dump file ", " fd="];

/// The link of an io_uring descriptor. CRIU cannot fetch one from its process, and so fails before it logs the descriptor.
const CLOSED: &str = "anon_inode:[io_uring]";

/// The reason for a failure: the errors in the log `file`, or else CRIU's RPC message `answer`, or else a note
/// that there is none.
pub(super) fn reason(file: &Path, answer: Option<&str>) -> String {
    let log = read(file).unwrap_or_default();
    let lines = telling(&log);
    match (lines.is_empty(), answer) {
        (false, _) => lines,
        (true, Some(answer)) if !answer.trim().is_empty() => clean(answer),
        _ if file == Path::new("") => "no log is available".into(),
        _ => format!("its log {} has no errors", file.display()),
    }
}

fn read(path: &Path) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(LOG_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Summarizes a log: its first errors without timestamps and source locations, and the process and file that caused them.
fn telling(log: &str) -> String {
    if let Some(tracer) = tracer(log) {
        return tracer;
    }
    let errors = log.lines().filter_map(|line| line.split_once("Error (")?.1.split_once("): "));
    let telling = |text: &&str| !text.is_empty() && !HARMLESS.iter().any(|start| text.starts_with(start));
    let mut texts: Vec<&str> = errors.map(|(_, text)| text.trim()).filter(telling).collect();
    texts.dedup();
    texts.truncate(LINES);
    let Some(culprit) = culprit(log) else { return texts.into_iter().map(clean).collect::<Vec<_>>().join("; ") };
    // The culprit replaces CRIU's generic closing errors, which say less.
    let consequences = texts.iter().position(|text| text.starts_with(OF_PROCESS)).unwrap_or(texts.len());
    texts.truncate(consequences.max(1));
    format!("{}: {culprit}", texts.into_iter().map(clean).collect::<Vec<_>>().join("; "))
}

/// Names the tracer of a process that CRIU could not seize.
fn tracer(log: &str) -> Option<String> {
    let traced = Process::new(i32::try_from(number(log, NOT_SEIZED)?).ok()?).ok()?;
    let tracer = Process::new(traced.status().ok()?.tracerpid).ok()?;
    Some(clean(&format!("{} traces {}: stop the tracer first", named(&tracer)?, named(&traced)?)))
}

/// Names the file that could not be dumped and its process, if that process still exists.
fn culprit(log: &str) -> Option<String> {
    let pid = number(log, OF_PROCESS)?;
    let process = Process::new(i32::try_from(pid).ok()?).ok()?;
    let is = |fd: u32| std::fs::read_link(format!("/proc/{pid}/fd/{fd}")).ok();
    let told = OF_FILE.iter().find_map(|after| number(log, after)).and_then(is);
    let closed =
        || process.fd().ok()?.flatten().filter_map(|fd| is(fd.fd.try_into().ok()?)).find(|it| it == Path::new(CLOSED));
    let file = told.or_else(closed).map_or_else(String::new, |file| format!("{} of ", file.display()));
    Some(clean(&format!("{file}{}", named(&process)?)))
}

fn named(process: &Process) -> Option<String> {
    Some(format!("process {} ({})", process.pid, process.stat().ok()?.comm))
}

/// Parses the number that follows the first occurrence of `after` in `text`.
fn number(text: &str, after: &str) -> Option<u32> {
    text.split_once(after)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

fn clean(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(LINE_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use nix::sys::ptrace;
    use nix::unistd::Pid;

    use super::*;

    #[test]
    fn the_reason_is_the_first_errors_of_the_log() {
        let log = "(00.000001) Version: 4.2\n(00.1) Error (criu/rlimit.c:1): rlimit: Can't setup RLIMIT_NOFILE for 7\n\
            (00.2) Error (criu/sk-inet.c:191): inet: Connected TCP socket\n\
            (00.2) Error (criu/sk-inet.c:191): inet: Connected TCP socket\n\
            (00.3) Error (criu/cr-dump.c:1): Dump files (pid: 4194305) failed with -1\n";
        assert_eq!(telling(log), "inet: Connected TCP socket; Dump files (pid: 4194305) failed with -1");
    }

    #[test]
    fn the_reason_names_who_traces_a_process() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        ptrace::seize(pid, ptrace::Options::empty()).unwrap();
        let said = telling(&format!("(00.2) Error (a.c:1): Unable to detach from {pid}: No such process\n"));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(said.ends_with(&format!(" traces process {pid} (sleep): stop the tracer first")), "{said}");
    }

    #[test]
    fn the_reason_names_the_file_and_its_process() {
        let own = Process::myself().unwrap();
        let process = format!("process {} ({})", own.pid, own.stat().unwrap().comm);
        let log = |error: &str| {
            let failed = format!("(00.3) Error (criu/cr-dump.c:1): Dump files (pid: {}) failed with -1", own.pid);
            format!(
                "(00.2) Error (criu/files.c:1): {error}\n{failed}\n(00.3) Error (criu/cr-dump.c:1): Dumping FAILED.\n"
            )
        };
        let zero = File::open("/dev/zero").unwrap();
        let device = format!("Can't dump file {} of that type [20666] (chr 1:5)", zero.as_raw_fd());
        assert_eq!(telling(&log(&device)), format!("{device}: /dev/zero of {process}"));
        let socket = "netlink: The socket has data to read";
        assert_eq!(telling(&log(socket)), format!("{socket}: {process}"));
        assert_eq!(
            telling("(00.3) Error (a.c:1): Dump files (pid: 4194305) failed with -1"),
            "Dump files (pid: 4194305) failed with -1"
        );
    }

    #[test]
    fn a_reason_is_bounded_and_has_no_control_characters() {
        let line = format!("(00.1) Error (a.c:1): \u{1b}[31m{}\n", "x".repeat(10_000));
        let log: String = (0..100).map(|n| line.replace("a.c", "b.c").replace("[31m", &format!("[{n}m"))).collect();
        let reason = telling(&log);
        assert!(reason.len() <= LINES * (LINE_MAX + 2));
        assert!(!reason.contains(char::is_control));
    }

    #[test]
    fn without_a_log_the_answer_counts() {
        let none = Path::new("/nowhere/dump.log");
        assert_eq!(reason(none, Some("no such process\n")), "no such process");
        assert_eq!(reason(none, None), "its log /nowhere/dump.log has no errors");
    }
}
