//! An `LD_PRELOAD` library for CRIU. It forwards three of CRIU's queries to the parent process (`excluded_memory.rs`),
//! skips untouched pages in large `memcpy` calls, and advances TCP timestamp clocks.
//!
//! This file is no module of the crate: `build.rs` compiles it separately, without an allocator or the standard
//! library.

#![no_std]
#![no_builtins] // Otherwise the compiler might turn `memmove` into a recursive call of our `memcpy`.

mod timestamp;

use core::ffi::{CStr, c_char, c_int, c_long, c_uint, c_ulong, c_void};

/// `PAGEMAP_SCAN`: `_IOWR('f', 16, struct pm_scan_arg)`, of 96 bytes.
const PAGEMAP_SCAN: c_ulong = 0xC060_6610;

/// The query for a `PAGEMAP_SCAN`. Arguments: the pagemap's descriptor, and the address of the `pm_scan_arg`.
const PAGES: u64 = 0;
/// The query for `smaps`. Arguments: a descriptor of `/proc/PID`, and one of the file that receives the text.
const MAPPINGS: u64 = 1;
/// The query whether shared anonymous memory is excluded from the dump. Argument: its descriptor.
const SHARED: u64 = 2;

/// Numbers of system calls.
#[cfg(target_arch = "x86_64")]
mod call {
    pub const LSEEK: i64 = 8;
    pub const IOCTL: i64 = 16;
    pub const GETSOCKOPT: i64 = 55;
    pub const OPENAT: i64 = 257;
    pub const MEMFD_CREATE: i64 = 319;
}
#[cfg(target_arch = "aarch64")]
mod call {
    pub const IOCTL: i64 = 29;
    pub const LSEEK: i64 = 62;
    pub const OPENAT: i64 = 56;
    pub const GETSOCKOPT: i64 = 209;
    pub const MEMFD_CREATE: i64 = 279;
}

unsafe extern "C" {
    fn syscall(number: c_long, ...) -> c_long;
    fn __errno_location() -> *mut c_int;
    fn getenv(name: *const c_char) -> *const c_char;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
    fn atoi(text: *const c_char) -> c_int;
    fn close(descriptor: c_int) -> c_int;
    fn send(socket: c_int, bytes: *const c_void, length: usize, flags: c_int) -> isize;
    fn recv(socket: c_int, bytes: *mut c_void, length: usize, flags: c_int) -> isize;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn pread(file: c_int, bytes: *mut c_void, length: usize, offset: i64) -> isize;
    fn mincore(start: *const c_void, length: usize, pages: *mut u8) -> c_int;
    fn sysconf(name: c_int) -> c_long;
    fn memmove(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void;
}

/// Intercepts ioctl(2), to forward `PAGEMAP_SCAN` to the parent process.
///
/// # Safety
/// `argument` must be valid for `request`, as for the C library's `ioctl`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ioctl(descriptor: c_int, request: c_ulong, argument: *mut c_void) -> c_int {
    if request == PAGEMAP_SCAN && !omits_lazy_pages() {
        // SAFETY: for `PAGEMAP_SCAN`, the caller passes a valid `pm_scan_arg`.
        if unsafe { finds_nothing(descriptor, argument) } {
            return 0;
        }
        // SAFETY: CRIU dumps on one thread, and `argument` is a valid `pm_scan_arg`, whose results the parent
        // writes as the kernel would.
        if let Some(answer) = unsafe { ask([PAGES, descriptor as u64, argument as u64]) } {
            return answer;
        }
    }
    // SAFETY: the caller guarantees that `argument` is valid for `request`; both are passed on unchanged.
    (unsafe { syscall(call::IOCTL, descriptor, request, argument) }) as c_int
}

/// Whether this CRIU has Godwit's patch by which it leaves out lazy pages itself.
fn omits_lazy_pages() -> bool {
    // SAFETY: a null handle is `RTLD_DEFAULT`, and the name is a NUL-terminated literal.
    !unsafe { dlsym(core::ptr::null_mut(), c"has_external_lazy_pages".as_ptr()) }.is_null()
}

/// Runs a short, read-only scan in the kernel, and returns whether it found no pages. Most mappings, such as a library's code,
/// have none, and then the parent process has nothing to exclude.
unsafe fn finds_nothing(page_map: c_int, scan: *mut c_void) -> bool {
    /// Scanning a range of up to this many bytes costs less than a round trip to the parent process.
    const SHORT: u64 = 4 << 20;
    // SAFETY: `scan` is a valid `pm_scan_arg`, which begins with these fields; the kernel writes only to its
    // `vec` and `walk_end`.
    unsafe {
        let [_size, flags, start, end] = scan.cast::<[u64; 4]>().read_unaligned();
        flags == 0 && end.wrapping_sub(start) <= SHORT && syscall(call::IOCTL, page_map, PAGEMAP_SCAN, scan) == 0
    }
}

/// Intercepts openat(2), to replace `smaps` with a memfd that the parent process fills.
///
/// # Safety
/// `path` must be a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat64(dir: c_int, path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    // SAFETY: the caller guarantees that `path` is NUL-terminated.
    if unsafe { CStr::from_ptr(path) } == c"smaps" {
        // SAFETY: the name is a NUL-terminated literal.
        let file = unsafe { syscall(call::MEMFD_CREATE, c"smaps".as_ptr(), 1) } as c_int;
        // SAFETY: CRIU dumps on one thread, and this query carries no pointer. `file` has no other owner, so it may be closed.
        match unsafe { ask([MAPPINGS, dir as u64, file as u64]) } {
            Some(_) => return file,
            None => drop(unsafe { close(file) }),
        }
    }
    // SAFETY: the caller guarantees that `path` is NUL-terminated, and the other arguments are integers.
    (unsafe { syscall(call::OPENAT, dir, path, flags, mode) }) as c_int
}

/// Intercepts lseek(2), so that `SEEK_DATA` finds no data in excluded shared memory.
///
/// # Safety
/// No other thread may change the environment during the call.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn lseek64(file: c_int, offset: i64, whence: c_int) -> i64 {
    const DATA: c_int = 3;
    const NOTHING_THERE: c_int = 6;
    // SAFETY: CRIU dumps on one thread, and this query carries no pointer.
    if (offset, whence) == (0, DATA) && unsafe { ask([SHARED, file as u64, 0]) }.is_some() {
        // SAFETY: `__errno_location` returns a valid pointer to this thread's `errno`.
        unsafe { *__errno_location() = NOTHING_THERE };
        return -1;
    }
    // SAFETY: `lseek` takes no pointers.
    unsafe { syscall(call::LSEEK, file, offset, whence) }
}

/// Intercepts getsockopt(2), to report a connection's `TCP_TIMESTAMP` clock an hour ahead.
///
/// While the tasks are frozen, the kernel retransmits unacknowledged data with current timestamps, and the peer
/// then drops segments with older ones (PAWS, RFC 7323, section 5). A restored connection whose clock continued
/// from the dump would be ignored for as long as its tasks were frozen. With a smaller jump, the peer's echo of
/// an earlier timestamp would count as an RTT sample (`tcp_rtt_tsopt_us` in Linux' `net/ipv4/tcp_input.c`).
/// Tasks that resume at the source make the same jump (`tcp.rs`).
///
/// # Safety
/// `length` must be valid for reads and writes, and `value` for `*length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getsockopt(
    socket: c_int,
    level: c_int,
    name: c_int,
    value: *mut c_void,
    length: *mut c_uint,
) -> c_int {
    const CLOCK: (c_int, c_int) = (6, 24);
    const INFO: c_int = 11;
    // SAFETY: the caller guarantees that `value` and `length` are valid; both are passed on unchanged.
    let answer = unsafe { syscall(call::GETSOCKOPT, socket, level, name, value, length) } as c_int;
    // SAFETY: the call succeeded, so `length` is valid and the kernel has written it.
    if answer == 0 && (level, name) == CLOCK && unsafe { *length } == 4 {
        let clock = value.cast::<u32>();
        let mut info = timestamp::TcpInfo::default();
        let mut size = size_of_val(&info) as c_uint;
        // SAFETY: the kernel writes at most `size` bytes to `info`. `clock` points to the 4 bytes that the kernel has just
        // written, and is accessed unaligned.
        unsafe {
            syscall(call::GETSOCKOPT, socket, level, INFO, &raw mut info, &raw mut size);
            if let Some(later) = timestamp::an_hour_later(clock.read_unaligned(), info) {
                clock.write_unaligned(later);
            }
        }
    }
    answer
}

/// Intercepts memcpy(3), to skip the untouched tail of a large copy.
///
/// For a lazy dump CRIU copies a table with an entry for every page of a task's address space (4 MB per gigabyte), of which only
/// the first few are filled. Java and Go programs reserve many gigabytes that they do not use. A tail that is untouched in both
/// source and destination already reads as zeros, and needs no copy.
///
/// # Safety
/// `from` must be readable and `to` writable for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    if length <= 2 * BLOCK {
        // SAFETY: the caller guarantees that both ranges are valid for `length` bytes.
        return unsafe { memmove(to, from, length) };
    }
    // The destination's last partial page is always copied: other data may share that page and make it resident.
    let whole = length - ((to as usize + length) & ((1 << page_bits()) - 1));
    let mut end = whole;
    // SAFETY: the caller guarantees that both ranges are valid for `length` bytes, and `end <= whole <= length`.
    unsafe {
        let page_map = open(c"/proc/self/pagemap".as_ptr(), CLOSE_ON_EXEC);
        while end >= BLOCK && is_unwritten(page_map, from.byte_add(end - BLOCK)) && is_absent(to.byte_add(end - BLOCK))
        {
            end -= BLOCK;
        }
        close(page_map);
        memmove(to.byte_add(whole), from.byte_add(whole), length - whole);
        memmove(to, from, end)
    }
}

/// Bytes that `memcpy` checks for untouched pages at a time: 64 pages of 4 KiB.
const BLOCK: usize = 1 << 18;
const PAGES_MAX: usize = BLOCK / 4096 + 1;
const CLOSE_ON_EXEC: c_int = 0o2_000_000;

/// Whether the block at `from` was never touched: none of its pages is present or swapped out.
unsafe fn is_unwritten(page_map: c_int, from: *const c_void) -> bool {
    let mut pages = [0_u64; PAGES_MAX];
    let (first, length) = pages_of(from);
    let bytes = length * size_of::<u64>();
    // SAFETY: a block spans at most `PAGES_MAX` pages, so `pages` has room for `bytes` bytes.
    let read = unsafe { pread(page_map, pages.as_mut_ptr().cast(), bytes, (first * size_of::<u64>()) as i64) };
    read == bytes as isize && pages.iter().all(|page| page >> 62 == 0)
}

/// Whether no page of the block at `to` is resident, in any process. Swapped pages would count as absent, but
/// CRIU has only just mapped the destination.
unsafe fn is_absent(to: *const c_void) -> bool {
    let mut pages = [0_u8; PAGES_MAX];
    let (first, length) = pages_of(to);
    let (start, bytes) = (first << page_bits(), length << page_bits());
    // SAFETY: `mincore` writes one byte per page, and a block spans at most `PAGES_MAX` pages.
    let known = unsafe { mincore(start as *const c_void, bytes, pages.as_mut_ptr()) };
    known == 0 && pages.iter().all(|page| page & 1 == 0)
}

/// The pages that a block spans: the first page's number, and their count.
fn pages_of(block: *const c_void) -> (usize, usize) {
    let first = block as usize >> page_bits();
    (first, ((block as usize + BLOCK - 1) >> page_bits()) + 1 - first)
}

/// The log2 of the page size. Callers shift by it, because a division could panic, and this library must have no panic path.
fn page_bits() -> u32 {
    const PAGE_SIZE: c_int = 30;
    // SAFETY: `sysconf` takes no pointers.
    (unsafe { sysconf(PAGE_SIZE) }).trailing_zeros() & 31
}

/// Sends a query to the parent process. Returns the intercepted call's result, or `None` to fall back to the kernel. No other
/// thread may send a query or change the environment meanwhile.
unsafe fn ask(question: [u64; 3]) -> Option<c_int> {
    const NO_SIGNAL: c_int = 0x4000;
    let mut answer = -1_i64;
    // SAFETY: the name and a non-null result of `getenv` are NUL-terminated; each buffer is a local, passed with its own size.
    unsafe {
        let named = getenv(c"GODWIT_UNSEEN".as_ptr());
        if named.is_null() {
            return None;
        }
        let socket = atoi(named);
        let sent = send(socket, question.as_ptr().cast(), size_of_val(&question), NO_SIGNAL);
        if sent != size_of_val(&question) as isize {
            return None;
        }
        let heard = recv(socket, (&raw mut answer).cast(), size_of_val(&answer), 0);
        (heard == size_of_val(&answer) as isize && answer >= 0).then_some(answer as c_int)
    }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    loop {}
}
