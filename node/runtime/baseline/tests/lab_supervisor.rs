//! The supervisor with real processes and Godwit's CRIU, without an engine. Needs root, and a processor with AVX2.

use std::fs;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{Criu, Dump, Held, Restore, Tree};
use godwit_checkpoint::supervisor::{self, PLAN, Supervisor};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Platform;
use godwit_protocol::machine::{Baseline, Machine, MachineTraits, Masking, SupervisorPlan};
use libtest_mimic::{Arguments, Trial};
use procfs::process::Process;
use tempfile::TempDir;

fn main() -> ExitCode {
    #[cfg(target_arch = "x86_64")]
    if let Some(code) = godwit_baseline::main() {
        return code;
    }
    if let [_, mode, directory, program, arguments @ ..] = &Vec::from_iter(std::env::args())[..]
        && mode == "enlist"
    {
        godwit_oci::baseline::start(directory.as_ref()).and_then(Supervisor::enlist_self).unwrap();
        panic!("{}", Command::new(program).args(arguments).exec());
    }
    let tests: [(&str, fn()); 7] = [
        ("every_thread_and_child_is_masked", || ends_with("family", None)),
        ("a_fault_of_cpuid_never_costs_the_handler", || ends_with("signals", None)),
        ("a_first_process_that_crashes_ends", || ends_with("crash", Some(libc::SIGSEGV))),
        ("moves_inside_a_signal_handler_keep_all_registers", || moves(20)),
        ("a_thousand_moves_inside_a_signal_handler_keep_all_registers", || moves(1000)),
        ("a_supervisors_death_ends_its_processes", || supervisor_dies(false)),
        ("a_supervisors_death_spares_a_dump_until_that_ends", || supervisor_dies(true)),
    ];
    let trial = |(name, test): (&str, fn())| {
        let run = move || {
            test();
            Ok(())
        };
        Trial::test(name, run).with_ignored_flag(!cfg!(target_arch = "x86_64"))
    };
    libtest_mimic::run(&Arguments::from_args(), tests.map(trial).into()).exit_code()
}

fn ends_with(command: &str, signal: Option<i32>) {
    let mut probe = Probe::start(command);
    let status = until(|| probe.parent.try_wait().unwrap());
    assert_eq!((status.signal(), status.success()), (signal, signal.is_none()), "{status}");
    until(|| (!probe.supervisor.join(supervisor::ALIVE).exists()).then_some(()));
}

/// Every fifth move follows a dump that is undone.
fn moves(count: u32) {
    let mut probe = Probe::serving();
    for round in 1..=count {
        if round % 5 == 0 {
            probe.dump().abort(soon()).unwrap();
        }
        probe.dump().commit(soon()).unwrap();
        probe.restore();
        assert_eq!(probe.ask(), round + 1);
    }
}

fn supervisor_dies(during_dump: bool) {
    let probe = Probe::serving();
    let tracer = Process::new(probe.pid.cast_signed()).unwrap().status().unwrap().tracerpid;
    let (tree, held) = (Tree::of(probe.pid).unwrap(), during_dump.then(|| probe.dump()));
    assert!(!supervisor::has_died(&probe.supervisor));
    Tree::of(tracer.unsigned_abs()).unwrap().kill();
    until(|| supervisor::has_died(&probe.supervisor).then_some(()));
    if let Some(held) = held {
        supervisor::end_orphans(&probe.supervisor);
        held.resume(soon()).unwrap();
        fs::write(probe.path("question"), "").unwrap();
        tree.wait(Instant::now() + Duration::from_millis(300)).expect_err("it is parked");
        assert!(probe.path("question").exists(), "it has run without its supervisor");
    }
    until(|| {
        supervisor::end_orphans(&probe.supervisor);
        tree.wait(Instant::now()).ok()
    });
}

/// `probe.c` as the first process of a PID namespace, under the baseline x86-64-v3.
struct Probe {
    directory: TempDir,
    supervisor: PathBuf,
    parent: Child,
    pid: u32,
}

impl Probe {
    fn start(command: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (program, mut cc) = (directory.path().join("probe"), Command::new("cc"));
        if masking() == Masking::Imitated {
            eprintln!("CPUID faulting is IMITATED in this test");
            cc.arg("-DIMITATED");
        }
        output(cc.args(["-O1", "-static", "-pthread", "tests/probe.c", "-o"]).arg(&program));
        let (supervisor, mut parent) = (plan(&directory), Command::new(std::env::current_exe().unwrap()));
        parent.arg("enlist").arg(&supervisor).args(["unshare", "--pid", "--fork", "setsid"]);
        parent.args(["sh", "-c", r#"exec "$0" "$@" 2>errors"#]);
        parent.arg(program).arg(command).arg(directory.path()).current_dir(&directory);
        parent.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Self { parent: parent.spawn().unwrap(), directory, supervisor, pid: 0 }
    }

    fn serving() -> Self {
        let mut probe = Self::start("serve");
        assert_eq!(probe.ask(), 1);
        let tree = Tree::of(probe.parent.id()).unwrap();
        probe.pid = tree.pids().skip(1).find(|pid| !supervisor::is_supervisor(pid.cast_signed())).unwrap();
        probe
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn ask(&self) -> u32 {
        output(Command::new(self.path("probe")).arg("ask").arg(self.directory.path())).parse().unwrap()
    }

    fn dump(&self) -> Held {
        let (images, work, (external, skipped)) = (self.path("images"), self.path(""), Default::default());
        drop(godwit_os::disk::remove_tree(&images));
        fs::create_dir(&images).unwrap();
        let mut dump = Dump { pid: self.pid, images, work, lazy: false, external, skipped, ghost_limit: 0 };
        dump.borrow_from(&self.supervisor);
        criu().dumper().unwrap().dump(&dump, soon()).unwrap()
    }

    fn restore(&mut self) {
        self.supervisor = plan(&self.directory);
        let supervisor = godwit_oci::baseline::start(&self.supervisor).unwrap();
        let (images, work) = (self.path("images"), self.path(""));
        let restore = Restore { images, work, root: None, lazy: false, external: Vec::new(), confinement: None };
        let held = criu().worker(Vec::new()).unwrap().restore(&restore, soon()).unwrap();
        let adopt = |tasks: &Tree| supervisor.adopt(tasks, &restore.images).map_err(|error| error.to_string());
        self.pid = held.release_if(adopt, soon()).unwrap();
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        let restore_log = std::thread::panicking().then(|| self.path("restore.log"));
        for log in [self.path("errors"), self.supervisor.join("log")].into_iter().chain(restore_log) {
            eprint!("{}", fs::read_to_string(log).unwrap_or_default());
        }
        let parent = self.parent.try_wait().unwrap().is_none().then(|| self.parent.id());
        parent.into_iter().chain([self.pid]).flat_map(Tree::of).for_each(|tree| tree.kill());
    }
}

fn masking() -> Masking {
    let is_forced = std::env::var("GODWIT_TEST_IMITATE_FAULTING").is_ok_and(|value| value == "1");
    let has_faulting = fs::read_to_string("/proc/cpuinfo").unwrap().contains(" cpuid_fault");
    if has_faulting && !is_forced { Masking::Faulting } else { Masking::Imitated }
}

/// Makes the directory of a new supervisor.
fn plan(parent: &TempDir) -> PathBuf {
    let platform =
        Platform { architecture: Text::clipped("x86_64"), cpu_features: List::default(), kernel: (6, 1), criu: 1 };
    let (features, masking) = (Baseline::v3().features(), masking());
    let traits = MachineTraits { features, masking, ..*Machine::new(&platform, None, None).traits() };
    let needs = Machine::new(&platform, None, Some(traits)).needs_under(Baseline::v3()).unwrap();
    let directory = tempfile::tempdir_in(parent).unwrap().keep();
    fs::write(directory.join(PLAN), serde_json::to_vec(&SupervisorPlan { needs, masking }).unwrap()).unwrap();
    directory
}

fn criu() -> Criu {
    static PROGRAM: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    Criu::at(PROGRAM.get_or_init(|| output(&mut Command::new("../../../deploy/criu/build.sh"))))
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A deadline that only a hang exceeds.
fn soon() -> Instant {
    Instant::now() + Duration::from_secs(120)
}

fn until<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = soon();
    let polls = std::iter::repeat_with(|| std::thread::sleep(Duration::from_millis(5)));
    polls.take_while(|()| Instant::now() < deadline).find_map(|()| poll()).expect("it happens in time")
}
