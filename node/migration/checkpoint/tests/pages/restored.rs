//! The processes of the page service's tests: the frozen source, and a stand-in for the task that CRIU restores.

use std::io::{IoSlice, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

pub const BASE: u64 = 0x10_0000_0000;
/// The number of pages of private memory: 16 MiB.
pub const PAGES: usize = 4096;
const PAGE: usize = 4096;
/// The address to which scenarios move memory with `mremap`.
const ELSEWHERE: u64 = 0x20_0000_0000;

/// The address of the shared memory: 4 MiB, whose last eighth is never written.
pub const COMMON: u64 = 0x30_0000_0000;
pub const COMMON_PAGES: usize = 1024;
pub const COMMON_WRITTEN: usize = COMMON_PAGES / 8 * 7;
/// The scenario in which children write to the shared memory.
pub const SHARES: &str = "shares_memory";

/// The scenario that keeps moving the private and shared memory back and forth.
pub const KEEPS_MOVING: &str = "keeps_moving_its_memory";

/// The scenarios that a restored task runs while its pages are missing. Each ends by verifying the memory.
pub const SCENARIOS: [&str; 8] = [
    "reads_by_four_threads",
    "forks",
    "moves_its_memory",
    "unmaps_memory",
    "gives_memory_up",
    "splits_its_mappings",
    "reads_what_it_never_had",
    "does_everything_at_once",
];

/// A page's content at the freeze: zeros, a duplicate, text or noise, depending on `index`.
pub fn page(index: usize) -> [u8; PAGE] {
    let mut page = [0; PAGE];
    let seed = match index % 16 {
        0 | 1 => return page,
        2 | 3 => 1,
        _ => index as u64 + 100,
    };
    let mut x = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for (position, word) in page.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let text = index % 16 < 8 && position % 8 > 0;
        *word = if text { *b"godwit. " } else { x.to_ne_bytes() };
    }
    page
}

fn map(address: u64, pages: usize) {
    map_as(libc::MAP_PRIVATE, address, pages);
}

fn map_as(kind: i32, address: u64, pages: usize) {
    let flags = kind | libc::MAP_ANONYMOUS | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: `MAP_FIXED_NOREPLACE` fails rather than replace an existing mapping.
    let at = unsafe { libc::mmap(address as *mut _, pages * PAGE, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
    assert_eq!(at as u64, address, "map memory at {address:#x}");
}

/// Reads a page of mapped memory.
fn look(address: u64) -> [u8; PAGE] {
    // SAFETY: the scenarios pass only mapped, readable pages that no task writes concurrently.
    unsafe { std::ptr::read_volatile(address as *const [u8; PAGE]) }
}

fn is(address: u64, content: &[u8; PAGE]) -> bool {
    let found = look(address);
    if found != *content {
        let zero = found == [0; PAGE];
        println!("the page at {address:#x} is wrong, zero: {zero}");
    }
    found == *content
}

/// Whether the memory at `address` holds the original pages `from..to`.
fn are(address: u64, from: usize, to: usize) -> bool {
    (from..to).all(|index| is(address + ((index - from) * PAGE) as u64, &page(index)))
}

fn common(index: usize) -> u64 {
    COMMON + (index * PAGE) as u64
}

fn write(address: u64, content: &[u8; PAGE]) {
    // SAFETY: the scenarios pass only mapped, writable pages that no other task accesses concurrently.
    unsafe { std::ptr::write_volatile(address as *mut [u8; PAGE], *content) };
}

fn home(index: usize) -> u64 {
    BASE + (index * PAGE) as u64
}

pub fn source() -> ExitCode {
    map(BASE, PAGES);
    for index in 0..PAGES {
        // SAFETY: `index < PAGES`, so the page lies in the writable mapping above, to which no reference exists.
        unsafe { std::ptr::write(home(index) as *mut [u8; PAGE], page(index)) };
    }
    map_as(libc::MAP_SHARED, COMMON, COMMON_PAGES);
    (0..COMMON_WRITTEN).for_each(|index| write(common(index), &page(index)));
    println!("ready");
    let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGSTOP);
    ExitCode::FAILURE
}

/// The layout of `struct uffdio_api` (3 words) and `struct uffdio_register` (4 words).
type Words<const N: usize> = [u64; N];
nix::ioctl_readwrite!(uffdio_api, 0xaa, 0x3f, Words<3>);
nix::ioctl_readwrite!(uffdio_register, 0xaa, 0x00, Words<4>);

/// A scenario prefix: the task never tells the guard that the restore has finished.
pub const UNHEARD: &str = "unheard ";
/// A scenario prefix: the task tells the guard that the restore has finished only after the scenario has begun.
pub const LATE: &str = "late ";

pub fn run(socket: &Path, scenario: &str) -> ExitCode {
    map(BASE, PAGES);
    let shares = scenario.ends_with(SHARES) || scenario == KEEPS_MOVING;
    if shares {
        map_as(libc::MAP_SHARED, COMMON, COMMON_PAGES);
    }
    let guard = hand_over(socket, shares).expect("hand over to the guard");
    let tell = move || (&guard).write_all(&0x5253_5446_i32.to_ne_bytes()).expect("tell the guard");
    let scenario = if let Some(scenario) = scenario.strip_prefix(UNHEARD) {
        scenario
    } else if let Some(scenario) = scenario.strip_prefix(LATE) {
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(600));
            tell();
        });
        // Give the source time to answer the service's prefetch requests.
        std::thread::sleep(Duration::from_millis(300));
        scenario
    } else {
        tell();
        scenario
    };
    println!("handed over");
    if act(scenario) {
        println!("right");
        return ExitCode::SUCCESS;
    }
    ExitCode::FAILURE
}

/// Creates a userfaultfd, sends it to the guard and registers the memory, as CRIU's lazy restore does.
fn hand_over(socket: &Path, shares: bool) -> std::io::Result<UnixStream> {
    // SAFETY: userfaultfd(2) takes only flags and accesses no memory of this process.
    let raw = unsafe { libc::syscall(libc::SYS_userfaultfd, libc::O_CLOEXEC | libc::O_NONBLOCK) };
    nix::errno::Errno::result(raw)?;
    // SAFETY: the call succeeded, so `raw` is a new descriptor with no other owner.
    let uffd = unsafe { OwnedFd::from_raw_fd(raw as i32) };
    // Enable the fork, remap, remove and unmap events.
    let mut api = [0xaa, 1 << 1 | 1 << 2 | 1 << 3 | 1 << 6, 0];
    // SAFETY: `api` has the layout of `struct uffdio_api`, and outlives the call.
    unsafe { uffdio_api(uffd.as_raw_fd(), &raw mut api) }?;
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(&(-9_i32).to_ne_bytes())?;
    stream.write_all(&super::PID.to_ne_bytes())?;
    let rights = [uffd.as_raw_fd()];
    let control = [ControlMessage::ScmRights(&rights)];
    sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(&[0])], &control, MsgFlags::empty(), None)?;
    // CRIU registers the memory some time after sending the descriptor, once the mappings are at their final addresses.
    std::thread::sleep(Duration::from_millis(2));
    // The service normally registers shared memory. This task does not wait for that, so it registers the range itself.
    let common = [(COMMON, COMMON_PAGES)].into_iter().filter(|_| shares);
    for (address, pages) in [(BASE, PAGES / 2), (home(PAGES / 2), PAGES / 2)].into_iter().chain(common) {
        let mut register = [address, (pages * PAGE) as u64, 1, 0];
        // SAFETY: `register` has the layout of `struct uffdio_register`, and no reference into the registered range exists.
        unsafe { uffdio_register(uffd.as_raw_fd(), &raw mut register) }?;
    }
    Ok(stream)
}

fn act(scenario: &str) -> bool {
    match scenario {
        "reads_by_four_threads" => read_at_random(0..PAGES),
        "forks" => forks(),
        "moves_its_memory" => moves(0..PAGES),
        "unmaps_memory" => unmaps(0..PAGES),
        "gives_memory_up" => gives_up(0..PAGES),
        "splits_its_mappings" => splits(0..PAGES),
        "reads_what_it_never_had" => grows(),
        "does_everything_at_once" => everything(),
        SHARES => shares(),
        KEEPS_MOVING => keeps_moving(),
        _ => false,
    }
}

fn read_at_random(pages: std::ops::Range<usize>) -> bool {
    let reader = |seed: u64| {
        let (mut x, pages) = (seed, pages.clone());
        move || {
            let random = (0..pages.len() / 4).all(|_| {
                x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                let index = pages.start + (x >> 33) as usize % pages.len();
                is(home(index), &page(index))
            });
            random && pages.clone().all(|index| is(home(index), &page(index)))
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (1..5).map(|seed| scope.spawn(reader(seed))).collect();
        threads.into_iter().all(|thread| thread.join().unwrap_or(false))
    })
}

/// Forks children and grandchildren, each of which verifies all memory.
fn forks() -> bool {
    let child = || {
        // SAFETY: this scenario is single-threaded, so the child inherits no held lock.
        match unsafe { libc::fork() } {
            0 => {
                // SAFETY: a forked child is single-threaded, so the grandchild inherits no held lock.
                let grandchild = unsafe { libc::fork() };
                let right = are(BASE, 0, PAGES) && (grandchild == 0 || reaped(grandchild));
                // SAFETY: `_exit` is async-signal-safe and runs no exit handlers, so a forked child may call it.
                unsafe { libc::_exit(i32::from(!right)) }
            }
            pid => pid,
        }
    };
    let children = [child(), child()];
    let right = are(BASE, 0, PAGES);
    children.into_iter().all(reaped) && right
}

fn reaped(pid: i32) -> bool {
    let mut status = 0;
    // SAFETY: `status` outlives the call, which writes nothing else.
    let waited = unsafe { libc::waitpid(pid, &raw mut status, 0) };
    waited == pid && status == 0
}

/// Children write disjoint pages of the shared memory, one of them after moving its mapping. The parent must see every write, and
/// no page that arrives later may overwrite one.
fn shares() -> bool {
    const CHILDREN: usize = 4;
    let changed = |index: usize| page(index + 5);
    let child = |number: usize| {
        // SAFETY: the only lock that the child takes is stdout's, which no other thread of this process uses.
        match unsafe { libc::fork() } {
            0 => {
                let moved = number == 1;
                let at = |index| if moved { ELSEWHERE + (index * PAGE) as u64 } else { common(index) };
                if moved {
                    remap(COMMON, ELSEWHERE, COMMON_PAGES);
                }
                let all_right = (number..COMMON_WRITTEN).step_by(CHILDREN).all(|index| {
                    let right = is(at(index), &page(index));
                    write(at(index), &changed(index));
                    right
                });
                // SAFETY: `_exit` is async-signal-safe and runs no exit handlers, so a forked child may call it.
                unsafe { libc::_exit(i32::from(!all_right)) }
            }
            pid => pid,
        }
    };
    let children: Vec<i32> = (0..CHILDREN).map(child).collect();
    let never_written = (COMMON_WRITTEN..COMMON_PAGES).all(|index| is(common(index), &[0; PAGE]));
    let children_right = children.into_iter().all(reaped);
    let all_see = (0..COMMON_WRITTEN).all(|index| is(common(index), &changed(index)));
    // SAFETY: the discarded pages lie in the shared mapping, into which no reference exists.
    let given_up = unsafe { libc::madvise(COMMON as *mut _, 16 * PAGE, libc::MADV_REMOVE) } == 0;
    never_written && children_right && all_see && given_up && is(COMMON, &[0; PAGE]) && are(BASE, 0, PAGES)
}

/// Moves every other sixteenth of `pages` elsewhere, and one of them back, and verifies the content.
fn moves(pages: std::ops::Range<usize>) -> bool {
    let step = pages.len() / 16;
    let target = |index: usize| ELSEWHERE + ((index * 2) * PAGE) as u64;
    let odd = || pages.clone().step_by(step).skip(1).step_by(2);
    for index in odd() {
        remap(home(index), target(index), step);
    }
    let moved = odd().all(|index| are(target(index), index, index + step));
    let stayed = pages.clone().step_by(2 * step).all(|index| are(home(index), index, index + step));
    let first = pages.start + step;
    remap(target(first), home(first), step);
    moved && stayed && are(home(first), first, first + step)
}

/// Moves all mappings back and forth during post-copy, so that some pages arrive in the middle of an `mremap`.
fn keeps_moving() -> bool {
    // The offset is no multiple of a page table's span, so the kernel moves page by page, which widens the race.
    const AWAY: u64 = 0x8_0000_1000;
    for turn in 0..1000 {
        for (at, pages) in [(BASE, PAGES / 2), (home(PAGES / 2), PAGES / 2), (COMMON, COMMON_PAGES)] {
            let (from, to) = if turn % 2 == 0 { (at, at + AWAY) } else { (at + AWAY, at) };
            remap(from, to, pages);
        }
        std::thread::sleep(Duration::from_micros(turn % 8 * 20));
    }
    are(BASE, 0, PAGES) && are(COMMON, 0, COMMON_WRITTEN)
}

fn remap(from: u64, to: u64, pages: usize) {
    let bytes = pages * PAGE;
    // SAFETY: no reference into the moved range exists, and callers pass an unmapped `to`, so `MREMAP_FIXED` replaces nothing.
    let at = unsafe {
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        libc::mremap(from as *mut _, bytes, bytes, flags, to as *mut libc::c_void)
    };
    assert_eq!(at as u64, to, "move memory");
}

/// Unmaps ranges and maps them again; the new mappings must read as zeros.
fn unmaps(pages: std::ops::Range<usize>) -> bool {
    let step = pages.len() / 16;
    for index in pages.clone().step_by(2 * step) {
        // SAFETY: only this thread uses the range, and no reference into it exists.
        assert_eq!(unsafe { libc::munmap(home(index) as *mut _, step * PAGE) }, 0);
        map(home(index), step);
    }
    let zeros = |from: usize| (from..from + step).all(|index| is(home(index), &[0; PAGE]));
    pages.clone().step_by(2 * step).all(zeros)
        && pages.clone().step_by(step).skip(1).step_by(2).all(|index| are(home(index), index, index + step))
}

/// Discards ranges with `MADV_DONTNEED`; they must read as zeros both at once and after the other pages have arrived.
fn gives_up(pages: std::ops::Range<usize>) -> bool {
    let step = pages.len() / 64;
    let parts = || pages.clone().step_by(2 * step);
    let zeros = |from: usize| (from..from + step).all(|index| is(home(index), &[0; PAGE]));
    let at_once = parts().all(|index| {
        // SAFETY: only this thread uses the discarded range, and no reference into it exists.
        assert_eq!(unsafe { libc::madvise(home(index) as *mut _, step * PAGE, libc::MADV_DONTNEED) }, 0);
        zeros(index)
    });
    let rest = pages.clone().step_by(step).skip(1).step_by(2).all(|index| are(home(index), index, index + step));
    at_once && rest && parts().all(zeros)
}

/// Makes every other page read-only, so that each page becomes a separate mapping.
fn splits(pages: std::ops::Range<usize>) -> bool {
    for index in pages.clone().step_by(2) {
        // SAFETY: the page stays readable, and the scenario never writes to it.
        assert_eq!(unsafe { libc::mprotect(home(index) as *mut _, PAGE, libc::PROT_READ) }, 0);
    }
    pages.clone().all(|index| is(home(index), &page(index)))
}

/// Grows a mapping with `mremap`; the added pages must read as zeros.
fn grows() -> bool {
    // SAFETY: without `MREMAP_FIXED` no mapping is replaced, and the range is afterwards accessed only through `at`.
    let at =
        unsafe { libc::mremap(home(PAGES / 2) as *mut _, PAGES / 2 * PAGE, PAGES * PAGE, libc::MREMAP_MAYMOVE) } as u64;
    let added = at + (PAGES / 2 * PAGE) as u64;
    (0..PAGES / 2).all(|index| is(added + (index * PAGE) as u64, &[0; PAGE])) && are(at, PAGES / 2, PAGES)
}

/// A scenario on a range of pages, which returns whether their content was correct.
type Act = fn(std::ops::Range<usize>) -> bool;

/// Runs five scenarios in parallel threads, each on its own range of pages, while the main thread forks.
fn everything() -> bool {
    let part = |number: usize| number * PAGES / 8..(number + 1) * PAGES / 8;
    let wrong = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let acts: [(usize, Act); 5] = [(0, moves), (1, unmaps), (2, gives_up), (3, splits), (4, read_at_random)];
        for (number, act) in acts {
            let wrong = &wrong;
            scope.spawn(move || {
                if !act(part(number)) {
                    wrong.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..3 {
            // SAFETY: the child only reads memory that no thread changes, and calls `_exit`, which is async-signal-safe.
            let pid = unsafe { libc::fork() };
            if pid == 0 {
                let right = part(5).chain(part(6)).chain(part(7)).all(|index| look(home(index)) == page(index));
                // SAFETY: `_exit` is async-signal-safe and runs no exit handlers, so a forked child may call it.
                unsafe { libc::_exit(i32::from(!right)) };
            }
            if !reaped(pid) {
                wrong.fetch_add(1, Ordering::Relaxed);
            }
        }
    });
    wrong.into_inner() == 0 && are(home(5 * PAGES / 8), 5 * PAGES / 8, PAGES)
}
