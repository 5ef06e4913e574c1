//! The page service with real processes and userfaultfds, without CRIU: a child of the test imitates CRIU's restorer,
//! then reads and remaps its memory while it is filled. Needs root.
//!
//! Every process is this test program, in the role that its first argument names.

#![allow(clippy::cast_possible_truncation, reason = "its own small numbers, and addresses of this machine")]

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use godwit_checkpoint::pages::image::LazyRun;
use godwit_checkpoint::pages::shared::{self, SharedMemory, Window};
use godwit_checkpoint::pages::{
    Connect, Connection, Event, MemoryStore, Options, Progress, Server, Service, ServiceError, Store, WireError,
    dismiss, guard, guard_at,
};
use libtest_mimic::{Arguments, Failed, Trial};
use nix::errno::Errno;
use nix::unistd::Pid;

#[path = "pages/images.rs"]
mod images;
#[path = "pages/restored.rs"]
mod restored;

use images::{image, varint};
use restored::{BASE, COMMON, COMMON_PAGES, COMMON_WRITTEN, PAGES, page};

/// The processes that this test restores are laid out in pages of this size.
const PAGE: u64 = 4096;
/// The restored task's pid in the images.
const PID: i32 = 7;
/// Timeout for every expected event, far longer than any takes.
const DEADLINE: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["role:source"] => restored::source(),
        ["role:restored", socket, scenario] => restored::run(Path::new(socket), scenario),
        ["role:guard", dir, timeout_ms] => guard_role(Path::new(dir), timeout_ms.parse().unwrap(), true),
        ["role:guard-again", dir] => guard_role(Path::new(dir), 20_000, false),
        ["role:service", dir] => service_role(Path::new(dir)),
        _ => libtest_mimic::run(&Arguments::from_args(), trials()).exit_code(),
    }
}

type Test = fn() -> Result<(), Failed>;

fn trials() -> Vec<Trial> {
    let mut trials: Vec<Trial> = restored::SCENARIOS
        .iter()
        .map(|scenario| Trial::test(format!("memory_is_right_when_a_task_{scenario}"), || serves(scenario)))
        .collect();
    let tests: [(&str, Test); 22] = [
        ("memory_that_tasks_share_is_right_in_all_of_them", || serves_shared(restored::SHARES)),
        ("a_page_that_comes_while_its_mapping_moves_is_not_lost", || serves_shared(restored::KEEPS_MOVING)),
        ("shared_memory_that_came_ahead_travels_only_if_it_was_written_since", || {
            shared_memory_came_ahead(restored::SHARES)
        }),
        ("whoever_waits_for_a_shared_page_that_came_ahead_is_woken", || {
            shared_memory_came_ahead(&format!("{}{}", restored::LATE, restored::SHARES))
        }),
        ("a_source_that_sends_what_nobody_asked_for_is_refused", a_source_that_sends_what_nobody_asked_for_is_refused),
        ("a_new_service_goes_on_with_shared_memory", a_new_service_goes_on_with_shared_memory),
        ("pages_of_the_store_do_not_travel", pages_of_the_store_do_not_travel),
        ("keep_alives_do_not_count_as_late_pages", keep_alives_do_not_count_as_late_pages),
        ("a_lost_connection_costs_no_page", a_lost_connection_costs_no_page),
        ("a_damaged_batch_is_fetched_again", a_damaged_batch_is_fetched_again),
        ("a_silent_source_is_reported_and_its_return_too", a_silent_source_is_reported_and_its_return_too),
        (
            "a_task_that_ends_while_its_source_is_silent_ends_the_service",
            a_task_that_ends_while_its_source_is_silent_ends_the_service,
        ),
        ("a_dead_source_task_ends_the_service_and_the_task", a_dead_source_task_ends_the_service_and_the_task),
        ("a_new_service_goes_on_where_a_killed_one_ended", a_new_service_goes_on_where_a_killed_one_ended),
        ("without_a_new_service_the_task_dies_and_reads_no_zero", without_a_new_service_the_task_dies),
        ("when_guards_die_others_take_over", when_guards_die_others_take_over),
        (
            "a_guard_that_dies_as_the_task_begins_to_run_does_not_take_it_along",
            a_guard_that_dies_as_the_task_begins_to_run_does_not_take_it_along,
        ),
        ("a_guard_that_took_over_serves_a_new_service", a_guard_that_took_over_serves_a_new_service),
        ("when_no_guard_takes_over_the_task_dies_and_reads_no_zero", when_no_guard_takes_over_the_task_dies),
        ("restore_that_ends_early_is_reported", restore_that_ends_early_is_reported),
        ("a_service_does_not_wait_for_a_dead_guard", a_service_does_not_wait_for_a_dead_guard),
        ("a_guard_to_which_nothing_will_come_is_dismissed", a_guard_to_which_nothing_will_come_is_dismissed),
    ];
    trials.extend(tests.map(|(name, test)| Trial::test(name, test)));
    trials
}

fn serves(scenario: &str) -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore(scenario)?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.finished && progress.missing == 0, &progress)?;
    let changes = !matches!(scenario, "reads_by_four_threads" | "splits_its_mappings" | "reads_what_it_never_had");
    check(!changes || progress.changes > 0, &progress)?;
    world.guard_ended_well()
}

fn serves_shared(scenario: &str) -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    world.shares()?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore(scenario)?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.finished && progress.lazy >= (PAGES + COMMON_WRITTEN) as u64, &progress)?;
    world.guard_ended_well()
}

fn shared_memory_came_ahead(scenario: &str) -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    world.shares()?;
    let mut store = MemoryStore::default();
    for index in 0..COMMON_WRITTEN {
        store.insert(PID, COMMON + index as u64 * PAGE, &sent(index));
    }
    let options = Options { store: Box::new(Ahead(store)), ..world.options(MemoryStore::default(), Weather::Slow) };
    let service = Service::start(options)?;
    world.restore(scenario)?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.by_store > COMMON_WRITTEN as u64 / 2, &progress)?;
    world.guard_ended_well()
}

/// The pre-copied content of a shared page. Every eighth page is stale, as if it had been written since.
fn sent(index: usize) -> [u8; PAGE as usize] {
    page(if index.is_multiple_of(8) { index + 1 } else { index })
}

/// A store of pre-copied pages that are not known to be current, so the source must confirm each.
struct Ahead(MemoryStore);

impl Store for Ahead {
    fn ranges(&self, _pid: i32) -> Vec<Range<u64>> {
        Vec::new()
    }

    fn read(&self, pid: i32, address: u64, into: &mut [u8]) -> io::Result<()> {
        self.0.read(pid, address, into)
    }

    fn had(&self, pid: i32, address: u64, pages: u64) -> bool {
        self.0.read(pid, address, &mut vec![0; (pages * PAGE) as usize]).is_ok()
    }
}

/// The service must buffer shared pages until their task is restored, so unrequested ones could exhaust its memory.
fn a_source_that_sends_what_nobody_asked_for_is_refused() -> Result<(), Failed> {
    let world = World::new(20_000)?;
    world.shares()?;
    let mut options = world.options(MemoryStore::default(), Weather::Fair);
    let mut is_first = true;
    options.connect = Box::new(move || {
        if !std::mem::take(&mut is_first) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (ours, theirs) = UnixStream::pair()?;
        std::thread::spawn(move || flood(theirs));
        Connection::unix(ours)
    });
    let service = Service::start(options)?;
    expect_event(&service, |event| matches!(event, Event::ConnectionLost(WireError::Broken(_))))
}

/// Sends the same 64 shared pages 512 times without a request: 128 MiB.
fn flood(mut target: UnixStream) -> io::Result<()> {
    let entry = [&[1_u8][..], &PID.to_le_bytes(), &COMMON.to_le_bytes(), &64_u32.to_le_bytes()].concat();
    let body = [entry, vec![1; 64 * PAGE as usize]].concat();
    let length = (body.len() as u32).to_le_bytes();
    let batch = [&[0_u8][..], &length, &length, blake3::hash(&body).as_bytes(), &body].concat();
    target.write_all(b"gwpages\0\x02")?;
    (0..512).try_for_each(|_| target.write_all(&batch))
}

fn a_new_service_goes_on_with_shared_memory() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    world.shares()?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore(restored::SHARES)?;
    service.protect(world.restored_pidfd()?)?;
    wait_for(|| service.progress().by_push + service.progress().by_fault > PAGES as u64 / 10)?;
    drop(service);
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    wait_for(|| service.progress().restored)?;
    // A replacement guard must take over the shared memory too.
    world.guard.kill()?;
    world.guard.wait()?;
    world.restored_is_right()?;
    check(ended(service)?.missing == 0, &"pages are missing")
}

fn pages_of_the_store_do_not_travel() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let mut store = MemoryStore::default();
    let absent = |index: usize| index.is_multiple_of(64);
    for index in (0..PAGES).filter(|index| !absent(*index)) {
        store.insert(PID, BASE + index as u64 * PAGE, &page(index));
    }
    let service = world.service(store, Weather::Fair)?;
    world.restore("reads_by_four_threads")?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.by_store == (PAGES - PAGES / 64) as u64, &progress)?;
    check(progress.by_fault + progress.by_push == (PAGES / 64) as u64, &progress)?;
    world.guard_ended_well()
}

fn keep_alives_do_not_count_as_late_pages() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let mut store = MemoryStore::default();
    (0..PAGES).for_each(|index| store.insert(PID, BASE + index as u64 * PAGE, &page(index)));
    let service = world.service(store, Weather::Fair)?;
    service.tasks_may_run();
    wait_for(|| service.progress().wire_bytes > 0)?;
    world.restore("reads_by_four_threads")?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.late_root == [0; 32], &progress)?;
    world.guard_ended_well()
}

fn a_lost_connection_costs_no_page() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let service = world.service(MemoryStore::default(), Weather::CutEvery(1 << 20))?;
    world.restore("reads_by_four_threads")?;
    world.restored_is_right()?;
    check(matches!(service.event(Duration::ZERO), Some(Event::ConnectionLost(_))), &"no connection was lost")?;
    ended(service)?;
    world.guard_ended_well()
}

fn a_damaged_batch_is_fetched_again() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let service = world.service(MemoryStore::default(), Weather::Damage(1 << 20))?;
    world.restore("reads_by_four_threads")?;
    world.restored_is_right()?;
    check(matches!(service.event(Duration::ZERO), Some(Event::ConnectionLost(_))), &"nothing was noticed")?;
    ended(service)?;
    world.guard_ended_well()
}

fn a_silent_source_is_reported_and_its_return_too() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let open = Arc::new(AtomicBool::new(false));
    let service = world.service(MemoryStore::default(), Weather::Closed(open.clone()))?;
    world.restore("reads_by_four_threads")?;
    expect_event(&service, |event| matches!(event, Event::SourceSilent))?;
    check(service.progress().missing > 0, &service.progress())?;
    open.store(true, Ordering::Release);
    expect_event(&service, |event| matches!(event, Event::SourceBack))?;
    world.restored_is_right()?;
    ended(service)?;
    world.guard_ended_well()
}

fn a_task_that_ends_while_its_source_is_silent_ends_the_service() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let service = world.service(MemoryStore::default(), Weather::Closed(Arc::default()))?;
    world.restore("reads_by_four_threads")?;
    expect_event(&service, |event| matches!(event, Event::SourceSilent))?;
    check(service.progress().missing > 0, &service.progress())?;
    let (restored, _) = world.restored.as_mut().ok_or("no task")?;
    restored.kill()?;
    restored.wait()?;
    check(ended(service)?.finished, &"it waits on")?;
    world.guard_ended_well()
}

fn a_dead_source_task_ends_the_service_and_the_task() -> Result<(), Failed> {
    let mut world = World::new(50)?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore("reads_by_four_threads")?;
    service.protect(world.restored_pidfd()?)?;
    world.source.kill()?;
    world.source.wait()?;
    match ended(service) {
        Err(error) if error.message().is_some_and(|message| message.contains("has lost")) => {}
        other => return Err(format!("{other:?}").into()),
    }
    world.restored_died_without_zeros()
}

fn a_new_service_goes_on_where_a_killed_one_ended() -> Result<(), Failed> {
    for scenario in ["reads_by_four_threads", "forks", "moves_its_memory", "gives_memory_up", "does_everything_at_once"]
    {
        let mut world = World::new(20_000)?;
        let mut first = world.service_process()?;
        world.restore(scenario)?;
        // The first service prints a line once it has filled a tenth of the pages.
        let mut line = String::new();
        BufReader::new(first.stdout.take().ok_or("no output")?).read_line(&mut line)?;
        first.kill()?;
        first.wait()?;
        check(line == "some\n", &line)?;
        let service = world.service(MemoryStore::default(), Weather::Slow)?;
        world.restored_is_right()?;
        let progress = ended(service)?;
        check(progress.there > 0, &progress)?;
        world.guard_ended_well()?;
    }
    Ok(())
}

fn without_a_new_service_the_task_dies() -> Result<(), Failed> {
    let mut world = World::new(200)?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore("reads_by_four_threads")?;
    service.protect(world.restored_pidfd()?)?;
    while service.progress().by_push < PAGES as u64 / 10 {
        std::thread::sleep(Duration::from_millis(1));
    }
    drop(service);
    world.restored_died_without_zeros()
}

/// Kills guards repeatedly at varying moments: events that a guard has read but not forwarded must be recovered. No guard is
/// killed during a fork, because the tasks die with a guard that alone holds a child's userfaultfd.
fn when_guards_die_others_take_over() -> Result<(), Failed> {
    for scenario in restored::SCENARIOS.into_iter().filter(|scenario| *scenario != "does_everything_at_once") {
        let mut world = World::new(20_000)?;
        let service = world.service(MemoryStore::default(), Weather::Slow)?;
        world.restore(scenario)?;
        service.protect(world.restored_pidfd()?)?;
        let forks = if scenario == "forks" { 4 } else { 0 };
        wait_for(|| service.progress().restored && service.progress().changes >= forks)?;
        let mut died = 0;
        while died < 20 && !service.ended() {
            if service.progress().guards == died
                && let Some(guard) = world.guard_number(died)
            {
                guard.kill()?;
                guard.wait()?;
                died += 1;
            }
            std::thread::sleep(Duration::from_micros(700 * (died % 7 + 1)));
        }
        world.restored_is_right()?;
        let progress = ended(service)?;
        check(progress.missing == 0 && died > 1, &(scenario, died, progress))?;
    }
    Ok(())
}

/// The guard dies without forwarding CRIU's notice that the restore has finished, whether or not it has read it.
fn a_guard_that_dies_as_the_task_begins_to_run_does_not_take_it_along() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let service = world.service(MemoryStore::default(), Weather::Slow)?;
    world.restore(&format!("{}reads_by_four_threads", restored::UNHEARD))?;
    service.protect(world.restored_pidfd()?)?;
    wait_for(|| service.progress().lazy > 0)?;
    service.tasks_may_run();
    world.guard.kill()?;
    world.guard.wait()?;
    world.restored_is_right()?;
    let progress = ended(service)?;
    check(progress.guards == 1 && progress.missing == 0, &progress)
}

fn a_guard_that_took_over_serves_a_new_service() -> Result<(), Failed> {
    for scenario in ["reads_by_four_threads", "moves_its_memory", "gives_memory_up"] {
        let mut world = World::new(20_000)?;
        let service = world.service(MemoryStore::default(), Weather::Slow)?;
        world.restore(scenario)?;
        service.protect(world.restored_pidfd()?)?;
        wait_for(|| service.progress().restored)?;
        world.guard.kill()?;
        world.guard.wait()?;
        wait_for(|| service.progress().guards > 0 && service.progress().by_push > PAGES as u64 / 10)?;
        drop(service);
        let service = world.service(MemoryStore::default(), Weather::Slow)?;
        world.restored_is_right()?;
        let progress = ended(service)?;
        check(progress.there > 0, &progress)?;
        let status = wait_child(world.guard_number(1).ok_or("no other guard")?)?;
        check(status.code() == Some(10), &status)?;
    }
    Ok(())
}

fn when_no_guard_takes_over_the_task_dies() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    let mut options = world.options(MemoryStore::default(), Weather::Slow);
    options.regard = Box::new(|| Err(io::ErrorKind::OutOfMemory.into()));
    let service = Service::start(options)?;
    world.restore("reads_by_four_threads")?;
    service.protect(world.restored_pidfd()?)?;
    // Wait until the guard has passed the task to the service. Before that, only CRIU's failure keeps it from reading zeros.
    wait_for(|| service.progress().restored)?;
    world.guard.kill()?;
    world.guard.wait()?;
    check(ended(service).is_err(), &"the service did not notice")?;
    check(world.dir.path().join("lost").exists(), &"the loss is not told")?;
    world.restored_died_without_zeros_unguarded()
}

fn restore_that_ends_early_is_reported() -> Result<(), Failed> {
    let mut world = World::new(50)?;
    let service = world.service(MemoryStore::default(), Weather::Fair)?;
    drop(UnixStream::connect(world.dir.path().join("lazy-pages.socket"))?);
    let error = service.wait().err();
    check(matches!(error, Some(ServiceError::RestoreBroke)), &error)?;
    check(world.guard.wait()?.code() == Some(12), &"the guard waits for nothing")
}

fn a_service_does_not_wait_for_a_dead_guard() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    world.guard.kill()?;
    world.guard.wait()?;
    let refused = Service::start(world.options(MemoryStore::default(), Weather::Fair)).err();
    check(matches!(refused, Some(ServiceError::Attach { source: Errno::ECONNREFUSED, .. })), &refused)
}

fn a_guard_to_which_nothing_will_come_is_dismissed() -> Result<(), Failed> {
    let mut world = World::new(20_000)?;
    dismiss(&world.dir.path().join("guard.socket"));
    let ended = wait_child(&mut world.guard)?;
    check(ended.code() == Some(12), &ended)
}

/// How the connection to the source behaves.
enum Weather {
    Fair,
    /// The link carries about 40 MB/s, so that many pages are missing while the task acts.
    Slow,
    /// Each connection closes after this many bytes from the source.
    CutEvery(usize),
    /// The first connection corrupts the byte at this offset.
    Damage(usize),
    /// Connections are refused until this flag is set.
    Closed(Arc<AtomicBool>),
}

/// A frozen source, a guard, and a task that is restored.
struct World {
    dir: tempfile::TempDir,
    source: Child,
    guard: Child,
    /// The replacement guards, collected from the channel `started`.
    others: Vec<Child>,
    started: (Sender<Child>, Receiver<Child>),
    restored: Option<(Child, Receiver<String>)>,
}

impl World {
    fn new(timeout_ms: u64) -> Result<Self, Failed> {
        if !nix::unistd::geteuid().is_root() {
            return Err("needs root: the guard refuses connections of others".into());
        }
        let dir = tempfile::tempdir()?;
        write_images(dir.path())?;
        let mut source = role(&["role:source"])?;
        let mut line = String::new();
        BufReader::new(source.stdout.take().ok_or("no output")?).read_line(&mut line)?;
        check(line == "ready\n", &line)?;
        let guard = role(&["role:guard", text(dir.path()), &timeout_ms.to_string()])?;
        wait_for(|| guard_at(&dir.path().join("guard.socket")).is_some())?;
        fs::write(dir.path().join("source.pid"), source.id().to_string())?;
        Ok(Self { dir, source, guard, others: Vec::new(), started: channel(), restored: None })
    }

    /// Adds a shared memory region to the images, with the restored task as its home.
    fn shares(&self) -> Result<(), Failed> {
        let (address, pages) = (COMMON, COMMON_PAGES as u64);
        let shared = SharedMemory {
            home: PID,
            runs: vec![LazyRun { address, pages: COMMON_WRITTEN as u64 }],
            windows: vec![Window { pid: PID, address, pages, home: address }],
        };
        Ok(shared::write(self.dir.path(), &[shared])?)
    }

    fn service(&self, store: MemoryStore, weather: Weather) -> Result<Service, Failed> {
        Ok(Service::start(self.options(store, weather))?)
    }

    fn options(&self, store: MemoryStore, weather: Weather) -> Options {
        let (started, dir) = (self.started.0.clone(), self.dir.path().to_owned());
        let another = move || {
            let guard = role(&["role:guard-again", text(&dir)])?;
            let listens = Some(guard.id());
            started.send(guard).map_err(|_| io::ErrorKind::BrokenPipe)?;
            wait_for(|| guard_at(&dir.join("guard.socket")) == listens).map_err(|_| io::ErrorKind::TimedOut.into())
        };
        Options { regard: Box::new(another), ..options(self.dir.path(), store, weather) }
    }

    /// A guard by its order of starting; the initial guard is number 0.
    fn guard_number(&mut self, number: u64) -> Option<&mut Child> {
        self.others.extend(self.started.1.try_iter());
        match number.checked_sub(1) {
            None => Some(&mut self.guard),
            Some(other) => self.others.get_mut(other as usize),
        }
    }

    /// Starts a page service in a separate process.
    fn service_process(&self) -> Result<Child, Failed> {
        let child = role(&["role:service", text(self.dir.path())])?;
        Ok(child)
    }

    /// Starts the restored task, and waits until it has passed its userfaultfd to the guard.
    fn restore(&mut self, scenario: &str) -> Result<(), Failed> {
        let socket = self.dir.path().join("lazy-pages.socket");
        wait_for(|| socket.exists())?;
        let mut child = role(&["role:restored", text(&socket), scenario])?;
        let output = BufReader::new(child.stdout.take().ok_or("no output")?);
        let (sender, lines) = channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).all(|line| sender.send(line).is_ok()));
        let first = lines.recv_timeout(DEADLINE)?;
        self.restored = Some((child, lines));
        check(first == "handed over", &first)
    }

    fn restored(&mut self) -> Result<&mut (Child, Receiver<String>), Failed> {
        self.restored.as_mut().ok_or_else(|| "nothing was restored".into())
    }

    fn restored_pidfd(&mut self) -> Result<OwnedFd, Failed> {
        let pid = rustix::process::Pid::from_child(&self.restored()?.0);
        Ok(rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty())?)
    }

    /// Waits for the restored task to exit, and returns its status and output.
    fn restored_end(&mut self) -> Result<(ExitStatus, Vec<String>), Failed> {
        let (child, lines) = self.restored()?;
        let status = wait_child(child)?;
        Ok((status, lines.iter().collect()))
    }

    fn restored_is_right(&mut self) -> Result<(), Failed> {
        let (status, said) = self.restored_end()?;
        check(status.success() && said == ["right"], &(status, said))
    }

    fn restored_died_without_zeros(&mut self) -> Result<(), Failed> {
        self.restored_died_without_zeros_unguarded()?;
        let status = wait_child(&mut self.guard)?;
        check(status.code() == Some(11), &status)
    }

    fn restored_died_without_zeros_unguarded(&mut self) -> Result<(), Failed> {
        let (status, said) = self.restored_end()?;
        check(status.signal() == Some(libc::SIGKILL) && said.is_empty(), &(status, said))
    }

    fn guard_ended_well(&mut self) -> Result<(), Failed> {
        let status = wait_child(&mut self.guard)?;
        check(status.code() == Some(10), &status)
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let restored = self.restored.as_mut().map(|(child, _)| child);
        self.others.extend(self.started.1.try_iter());
        for child in [&mut self.source, &mut self.guard].into_iter().chain(restored).chain(&mut self.others) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn options(dir: &Path, store: MemoryStore, weather: Weather) -> Options {
    Options {
        images: dir.to_owned(),
        guard: dir.join("guard.socket"),
        store: Box::new(store),
        connect: connect(dir.join("source.pid"), weather),
        stale: Duration::from_secs(5),
        silence: Duration::from_millis(300),
        regard: Box::new(|| Err(io::ErrorKind::Unsupported.into())),
        lost: dir.join("lost"),
    }
}

/// A connector that starts a page server thread for each connection, and injects the faults of `weather`.
fn connect(source: PathBuf, weather: Weather) -> Connect {
    let connections = AtomicUsize::new(0);
    Box::new(move || {
        let first = connections.fetch_add(1, Ordering::Relaxed) == 0;
        let (mut delay, mut cut, mut damage) = (Duration::ZERO, usize::MAX, usize::MAX);
        match &weather {
            Weather::Fair => {}
            Weather::Slow => delay = Duration::from_millis(3),
            Weather::CutEvery(bytes) => cut = *bytes,
            Weather::Damage(bytes) if first => damage = *bytes,
            Weather::Damage(_) => {}
            Weather::Closed(open) if open.load(Ordering::Acquire) => {}
            Weather::Closed(_) => return Err(io::ErrorKind::ConnectionRefused.into()),
        }
        let pid = fs::read_to_string(&source)?.parse().map_err(io::Error::other)?;
        let (ours, theirs) = UnixStream::pair()?;
        std::thread::spawn(move || {
            let hash = |index: usize| ((PID, COMMON + index as u64 * PAGE), blake3::hash(&sent(index)));
            let server =
                Server::new([(PID, Pid::from_raw(pid))]).after(Arc::new((0..COMMON_WRITTEN).map(hash).collect()));
            Connection::unix(theirs).map(|connection| server.serve(connection))
        });
        let Connection { read, write, close } = Connection::unix(ours)?;
        Ok(Connection { read: Box::new(Bad { read, delay, cut, damage }), write, close })
    })
}

struct Bad<R> {
    read: R,
    delay: Duration,
    cut: usize,
    damage: usize,
}

impl<R: Read> Read for Bad<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.cut == 0 {
            return Ok(0);
        }
        let most = into.len().min(128 << 10);
        let read = self.read.read(&mut into[..most])?;
        if read > 1000 {
            std::thread::sleep(self.delay);
        }
        if self.damage < read {
            into[self.damage] ^= 1;
        }
        self.damage = if self.damage < read { usize::MAX } else { self.damage - read };
        self.cut = self.cut.saturating_sub(read);
        Ok(read)
    }
}

fn guard_role(dir: &Path, timeout_ms: u64, first: bool) -> ExitCode {
    let config = guard::Config {
        criu: first.then(|| dir.join("lazy-pages.socket")),
        control: dir.join("guard.socket"),
        restore: DEADLINE,
        patience: Duration::from_millis(timeout_ms),
        lost: dir.join("lost"),
    };
    match guard::harden().map(|()| guard::run(&config)) {
        Ok(Ok(guard::Ending::Complete)) => ExitCode::from(10),
        Ok(Ok(guard::Ending::Dead)) => ExitCode::from(11),
        Ok(Ok(guard::Ending::NothingCame)) => ExitCode::from(12),
        other => {
            eprintln!("{other:?}");
            ExitCode::FAILURE
        }
    }
}

fn service_role(dir: &Path) -> ExitCode {
    let service = Service::start(options(dir, MemoryStore::default(), Weather::Slow)).unwrap();
    while service.progress().by_push < PAGES as u64 / 10 {
        std::thread::sleep(Duration::from_millis(1));
    }
    println!("some");
    let _ = service.wait();
    ExitCode::SUCCESS
}

/// Writes minimal images in the format of CRIU 4.2, with only the fields that the page service reads.
fn write_images(dir: &Path) -> io::Result<()> {
    let (half, pages) = (BASE + PAGES as u64 / 2 * PAGE, PAGES as u64);
    let field = |tag: u8, value: u64| [vec![tag << 3], varint(value)].concat();
    let nested = |tag: u8, message: Vec<u8>| [vec![tag << 3 | 2], varint(message.len() as u64), message].concat();
    let vma = |from, to| nested(14, [field(1, from), field(2, to)].concat());
    let entry = [field(1, BASE), field(2, pages), field(4, 2), field(5, pages)].concat();
    let mappings = [vma(BASE, half), vma(half, BASE + pages * PAGE)].concat();
    fs::write(dir.join(format!("pagemap-{PID}.img")), image(0x5608_4025, &[field(1, 1), entry]))?;
    fs::write(dir.join(format!("mm-{PID}.img")), image(0x5749_2820, &[mappings]))
}

fn role(arguments: &[&str]) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).spawn()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}

fn check(holds: bool, otherwise: &impl std::fmt::Debug) -> Result<(), Failed> {
    if holds { Ok(()) } else { Err(format!("{otherwise:?}").into()) }
}

fn wait_for(mut holds: impl FnMut() -> bool) -> Result<(), Failed> {
    let started = Instant::now();
    while !holds() {
        check(started.elapsed() < DEADLINE, &"it did not happen in time")?;
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn wait_child(child: &mut Child) -> Result<ExitStatus, Failed> {
    let mut status = None;
    wait_for(|| {
        status = child.try_wait().ok().flatten();
        status.is_some()
    })?;
    status.ok_or_else(|| "no status".into())
}

fn ended(service: Service) -> Result<Progress, Failed> {
    wait_for(|| service.ended())?;
    Ok(service.wait()?)
}

fn expect_event(service: &Service, wanted: impl Fn(&Event) -> bool) -> Result<(), Failed> {
    let started = Instant::now();
    while started.elapsed() < DEADLINE {
        if service.event(Duration::from_secs(1)).is_some_and(|event| wanted(&event)) {
            return Ok(());
        }
    }
    Err("the event did not come".into())
}
