//! The container that the lab dumps and restores: minimal, with a network namespace that outlives it.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{Criu, Dump, Inherit, Restore};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// The name that the container's network namespace has in the images.
const NET: &str = "lab-net";
const ADDRESS: &str = "10.77.0.2:7000";
/// The heartbeat counter of the container's threads. Tests can read the file because the container shares the lab's root.
const BEATS: &str = "/beats";
/// A directory of the image that the container watches with inotify, if it exists at the start.
pub const WATCHED: &str = "/srv/watched";
const THREADS: usize = 3;
const RESERVED: usize = 8 << 30;
/// A script that creates two network namespaces with the same address. A bridge reaches one of them, initially `site`.
const NETWORK: &str = "ip link add bridge type bridge; ip addr add 10.77.0.1/24 dev bridge; ip link set bridge up
for site in site other; do
  ip netns add $site
  ip link add to-$site type veth peer name eth0 address 02:00:00:00:00:02 netns $site
  ip link set to-$site master bridge
  ip -n $site addr add 10.77.0.2/24 dev eth0
  ip -n $site link set eth0 up; ip -n $site link set lo up
done
ip link set to-site up";
/// A script that gives the container its root and `/proc`, and executes the workload as init process and session leader.
const BOX: &str = "mount --bind / /box && cd /box && mount -t proc proc proc && pivot_root . . && umount -l . && cd / && \
    exec setsid /program workload \"$1\" </dev/null >/dev/null 2>&1";

/// A container that runs in the lab, and a connection to it.
pub struct Container {
    unshare: Child,
    /// The pid of the container's init process in the lab's pid namespace.
    pub pid: u32,
    client: BufReader<TcpStream>,
}

/// The result of the container's self-check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Answers given over the one connection, this one included.
    pub served: u64,
    /// The number of corrupt words in the container's memory, plus one if its guard page is readable.
    pub wrong: u64,
}

impl Container {
    /// Starts a container with `megabytes` of known memory content, and connects to it.
    pub fn start(megabytes: usize) -> Self {
        sh(NETWORK);
        let mut unshare = Command::new("nsenter");
        unshare.args(["--net=/run/netns/site", "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork"]);
        unshare.args(["--", "bash", "-c", BOX, "box", &megabytes.to_string()]);
        unshare.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let unshare = unshare.spawn().unwrap();
        let client = until("the container answers", || TcpStream::connect(ADDRESS).ok());
        client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let pid = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.id())).unwrap();
        let mut container = Self { unshare, pid: pid.trim().parse().unwrap(), client: BufReader::new(client) };
        assert_eq!(container.report(), Report { served: 1, wrong: 0 });
        container
    }

    /// Requests a report, and waits for it.
    pub fn report(&mut self) -> Report {
        self.ask();
        self.answer()
    }

    /// Requests a report without waiting.
    pub fn ask(&mut self) {
        self.client.get_mut().write_all(b"report\n").unwrap();
    }

    /// Waits for the requested report.
    pub fn answer(&mut self) -> Report {
        let mut line = String::new();
        self.client.read_line(&mut line).unwrap();
        let mut numbers = line.split_whitespace().map(|number| number.parse().unwrap());
        Report { served: numbers.next().unwrap(), wrong: numbers.next().unwrap() }
    }

    /// The dump options for this container.
    pub fn dump(&self, lazy: bool) -> Dump {
        dump(self.pid, lazy)
    }

    /// Waits until the init process is reaped by its parent: `unshare`, or this process after a restore.
    pub fn reap(&mut self) {
        until("the container's parent sees its end", || {
            let ended = self.unshare.try_wait().unwrap();
            let pid = Pid::from_raw(i32::try_from(self.pid).unwrap());
            let reaped = waitpid(pid, Some(WaitPidFlag::WNOHANG));
            (ended.is_some() && reaped != Ok(WaitStatus::StillAlive)).then_some(())
        });
    }
}

/// The dump options for the container with this init process. Its network namespace is external.
pub fn dump(pid: u32, lazy: bool) -> Dump {
    let net = std::fs::metadata("/run/netns/site").unwrap().ino();
    let external = vec![format!("net[{net}]:{NET}")];
    let skipped = Vec::new();
    Dump { pid, images: tmpfs("images"), work: tmpfs("work"), lazy, external, skipped, ghost_limit: 1 << 20 }
}

/// The restore options for the images of [`dump`].
pub fn restore(lazy: bool) -> Restore {
    let (images, work) = (PathBuf::from("/tmp/images"), tmpfs("restore"));
    Restore { images, work, root: Some("/box".into()), lazy, external: Vec::new(), confinement: None }
}

/// Connects or disconnects the network namespace `site` at the bridge.
pub fn network(up: bool) {
    sh(&format!("ip link set to-site {}", if up { "up" } else { "down" }));
}

/// Switches the bridge from the network namespace `site` to `other`.
pub fn switch() {
    sh("ip link set to-site down; ip link set to-other up");
}

/// The descriptor that makes CRIU restore the container into the named network namespace.
pub fn inherit(site: &str) -> Vec<Inherit> {
    let fd = OwnedFd::from(File::open(Path::new("/run/netns").join(site)).unwrap());
    vec![Inherit { key: NET.into(), fd }]
}

/// The CRIU of the lab's base system.
pub fn criu() -> Criu {
    Criu::at("/usr/sbin/criu")
}

/// A deadline that only a hang exceeds.
pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// The total number of heartbeats of the container's threads.
pub fn beats() -> u64 {
    let mut bytes = [0; 8];
    File::open(BEATS).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    u64::from_ne_bytes(bytes)
}

/// Whether the container runs: its heartbeat advances within 5 s.
pub fn runs() -> bool {
    let before = beats();
    let until = Instant::now() + Duration::from_secs(5);
    while Instant::now() < until {
        if beats() != before {
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    false
}

/// Whether the container is frozen: its heartbeat does not advance for 300 intervals.
pub fn stands() -> bool {
    let before = beats();
    std::thread::sleep(Duration::from_millis(300));
    beats() == before
}

/// Polls `ready` until it returns a value; panics after 20 s.
pub fn until<T>(what: &str, mut ready: impl FnMut() -> Option<T>) -> T {
    let deadline = soon();
    loop {
        if let Some(ready) = ready() {
            return ready;
        }
        assert!(Instant::now() < deadline, "{what}: not within 20 s");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Creates an empty directory on the lab's tmpfs.
#[allow(clippy::disallowed_methods)] // The tree is shallow.
pub fn tmpfs(name: &str) -> PathBuf {
    let dir = Path::new("/tmp").join(name);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).unwrap();
    dir
}

fn sh(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Installs a seccomp filter that allows everything. Docker gives every container a filter, which CRIU has to suspend.
fn confine() {
    let allow = libc::sock_filter { code: 0x06, jt: 0, jf: 0, k: libc::SECCOMP_RET_ALLOW };
    let program = libc::sock_fprog { len: 1, filter: (&raw const allow).cast_mut() };
    // SAFETY: `program` and its one instruction outlive the call, which copies them.
    let set = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) };
    assert_eq!(set, 0, "{}", std::io::Error::last_os_error());
}

fn watch() {
    let dir = std::ffi::CString::new(WATCHED).unwrap();
    // SAFETY: `dir` is NUL-terminated and outlives the call. The inotify descriptor is leaked to keep the watch.
    let watch = unsafe { libc::inotify_add_watch(libc::inotify_init1(0), dir.as_ptr(), libc::IN_CREATE) };
    assert!(watch > 0, "{}", std::io::Error::last_os_error());
}

/// Runs the process that is dumped: it has heartbeat threads, a child, a zombie, known memory content and a TCP connection.
pub fn workload(megabytes: usize) {
    confine();
    let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
    let mut zombie = Command::new("true").spawn().unwrap();
    if Path::new(WATCHED).exists() {
        watch();
    }
    let beats = shared_counter();
    for _ in 0..THREADS {
        let beats = Arc::clone(&beats);
        std::thread::spawn(move || {
            loop {
                beats.beat();
                std::thread::sleep(Duration::from_millis(1));
            }
        });
    }
    let memory: Vec<u64> = (0..megabytes as u64 * 131_072).map(known).collect();
    let _reserved = reserve(RESERVED);
    let guard = guard();
    let listener = TcpListener::bind("0.0.0.0:7000").unwrap();
    let (mut client, _) = listener.accept().unwrap();
    let mut lines = BufReader::new(client.try_clone().unwrap());
    let mut served = 0_u64;
    let mut line = String::new();
    while lines.read_line(&mut line).unwrap() > 0 {
        served += 1;
        let wrong = (0..).zip(&memory).filter(|(index, word)| **word != known(*index)).count();
        let readable = |at| File::open("/proc/self/mem").unwrap().read_exact_at(&mut [0], at).is_ok();
        writeln!(client, "{served} {}", wrong + usize::from(guard.is_some_and(readable))).unwrap();
        line.clear();
    }
    child.kill().unwrap();
    child.wait().unwrap();
    zombie.wait().unwrap();
}

/// Reserves address space without memory, as the Java and Go runtimes do in large amounts.
fn reserve(bytes: usize) -> std::ptr::NonNull<std::ffi::c_void> {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
    let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_NORESERVE;
    // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
    unsafe { mmap_anonymous(None, bytes.try_into().unwrap(), ProtFlags::PROT_NONE, flags) }.unwrap()
}

/// Installs a guard page (`MADV_GUARD_INSTALL`) inside a mapping, as glibc 2.42 does below each thread's stack. Returns its
/// address, or `None` before Linux 6.13.
fn guard() -> Option<u64> {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous};
    const PAGE: usize = 4096;
    const GUARD_INSTALL: i32 = 102;
    let (length, rights) = (3 * PAGE, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE);
    // SAFETY: the write and the guard page lie within the new writable mapping, which nothing else refers to.
    unsafe {
        let memory = mmap_anonymous(None, length.try_into().unwrap(), rights, MapFlags::MAP_PRIVATE).unwrap();
        memory.cast::<u8>().write_bytes(1, length);
        let guard = memory.byte_add(PAGE);
        (libc::madvise(guard.as_ptr(), PAGE, GUARD_INSTALL) == 0).then(|| guard.addr().get() as u64)
    }
}

fn known(index: u64) -> u64 {
    index.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(17)
}

/// The threads' heartbeat counter, kept in private memory and copied to a file.
struct Beats {
    file: File,
    count: AtomicU64,
}

impl Beats {
    fn beat(&self) {
        let count = self.count.fetch_add(1, Ordering::SeqCst) + 1;
        self.file.write_all_at(&count.to_ne_bytes(), 0).unwrap();
    }
}

fn shared_counter() -> Arc<Beats> {
    Arc::new(Beats { file: File::create(BEATS).unwrap(), count: AtomicU64::new(0) })
}
