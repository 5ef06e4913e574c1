//! An `LD_PRELOAD` library for CRIU. It forwards three of CRIU's queries to the parent process (`excluded_memory.rs`),
//! skips untouched pages in large `memcpy` calls, and advances TCP timestamp clocks.
//!
//! This file is no module of the crate: `build.rs` compiles it separately, without an allocator or the standard
//! library.

#![no_std]
#![no_builtins] // or the compiler might make memcpy of memmove

mod timestamp;

use core::ffi::{CStr, c_char, c_int, c_long, c_uint, c_ulong, c_void};

/// `PAGEMAP_SCAN`: `_IOWR('f', 16, struct pm_scan_arg)`, of 96 bytes.
const PAGEMAP_SCAN: c_ulong = 0xC060_6610;

/// Which pages hold something: a descriptor of a page map, and where the question is.
const PAGES: u64 = 0;
/// What is mapped: a descriptor of a process's directory, and one of a file for the answer.
const MAPPINGS: u64 = 1;
/// Whether memory without a file is left out: its descriptor.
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

/// ioctl(2), as CRIU calls it.
///
/// # Safety
/// As that of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ioctl(descriptor: c_int, request: c_ulong, argument: *mut c_void) -> c_int {
    if request == PAGEMAP_SCAN {
        // SAFETY: the argument is a `pm_scan_arg`, as the request says.
        if unsafe { finds_nothing(descriptor, argument) } {
            return 0;
        }
        // SAFETY: ask's is ours.
        if let Some(answer) = unsafe { ask([PAGES, descriptor as u64, argument as u64]) } {
            return answer;
        }
    }
    // SAFETY: this is what the caller asked for; an error is left in errno.
    (unsafe { syscall(call::IOCTL, descriptor, request, argument) }) as c_int
}

/// Runs a short, read-only scan in the kernel, and says whether its result is empty. That of most mappings is, such as a library's
/// code, and then there is nothing for the parent process to exclude.
unsafe fn finds_nothing(page_map: c_int, scan: *mut c_void) -> bool {
    /// Walking so many bytes of page tables costs less than asking.
    const SHORT: u64 = 4 << 20;
    // SAFETY: the structure begins with these fields; the kernel writes only to the results and to `walk_end`.
    unsafe {
        let [_size, flags, start, end] = scan.cast::<[u64; 4]>().read_unaligned();
        flags == 0 && end.wrapping_sub(start) <= SHORT && syscall(call::IOCTL, page_map, PAGEMAP_SCAN, scan) == 0
    }
}

/// openat(2), as CRIU calls it.
///
/// # Safety
/// As that of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn openat64(folder: c_int, path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    // SAFETY: the path ends with a zero, as the caller says.
    if unsafe { CStr::from_ptr(path) } == c"smaps" {
        // SAFETY: the name ends with a zero.
        let file = unsafe { syscall(call::MEMFD_CREATE, c"smaps".as_ptr(), 1) } as c_int;
        // SAFETY: the descriptor is ours until it is given away.
        match unsafe { ask([MAPPINGS, folder as u64, file as u64]) } {
            Some(_) => return file,
            None => drop(unsafe { close(file) }),
        }
    }
    // SAFETY: this is what the caller asked for; an error is left in errno.
    (unsafe { syscall(call::OPENAT, folder, path, flags, mode) }) as c_int
}

/// lseek(2), as CRIU calls it: memory that is left out holds nothing.
///
/// # Safety
/// As that of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn lseek64(file: c_int, offset: i64, whence: c_int) -> i64 {
    const DATA: c_int = 3;
    const NOTHING_THERE: c_int = 6;
    // SAFETY: ask's is ours.
    if (offset, whence) == (0, DATA) && unsafe { ask([SHARED, file as u64, 0]) }.is_some() {
        // SAFETY: the C library keeps it for each thread.
        unsafe { *__errno_location() = NOTHING_THERE };
        return -1;
    }
    // SAFETY: this is what the caller asked for; an error is left in errno.
    unsafe { syscall(call::LSEEK, file, offset, whence) }
}

/// getsockopt(2), as CRIU calls it: the clock of a TCP connection is an hour ahead.
///
/// While the tasks are frozen, the kernel sends again what the other side has not acknowledged, with the time of that moment. The other
/// side then takes whatever is older for a stray of the past and drops it (RFC 7323, section 5). A restored connection whose clock
/// goes on from the moment of the dump would not be heard for as long as its tasks stood. Not less than an hour: what the other side
/// says of the time before the jump would count as a round trip (`tcp_rtt_tsopt_us` in Linux' `net/ipv4/tcp_input.c`). Tasks that go
/// on where they were dumped make the same jump (`tcp.rs`).
///
/// # Safety
/// As that of the C library.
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
    // SAFETY: this is what the caller asked for; an error is left in errno.
    let answer = unsafe { syscall(call::GETSOCKOPT, socket, level, name, value, length) } as c_int;
    // SAFETY: the kernel has written as many bytes as it says.
    if answer == 0 && (level, name) == CLOCK && unsafe { *length } == 4 {
        let clock = value.cast::<u32>();
        let mut info = timestamp::TcpInfo::default();
        let mut size = size_of_val(&info) as c_uint;
        // SAFETY: the kernel writes at most `size` bytes to `info`; the caller has room for a number, wherever that is.
        unsafe {
            syscall(call::GETSOCKOPT, socket, level, INFO, &raw mut info, &raw mut size);
            if let Some(later) = timestamp::an_hour_later(clock.read_unaligned(), info) {
                clock.write_unaligned(later);
            }
        }
    }
    answer
}

/// memcpy(3), as CRIU calls it.
///
/// For a lazy dump CRIU copies a table that has room for every page of a task's address space, 4 MB for a gigabyte, and of
/// which the first few entries are filled. Programs reserve far more than they use, Java's and Go's many gigabytes. So an end
/// that nobody has touched yet is left alone on both sides: zeros are there already.
///
/// # Safety
/// As that of the C library.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn memcpy(to: *mut c_void, from: *const c_void, length: usize) -> *mut c_void {
    if length <= 2 * BLOCK {
        // SAFETY: as the caller says.
        return unsafe { memmove(to, from, length) };
    }
    // The last page may hold something else behind it.
    let whole = length - ((to as usize + length) & ((1 << page_bits()) - 1));
    let mut end = whole;
    // SAFETY: the ranges are the caller's, and what is looked at and copied lies within them.
    unsafe {
        let page_map = open(c"/proc/self/pagemap".as_ptr(), CLOSE_ON_EXEC);
        while end >= BLOCK
            && is_unwritten(page_map, from.byte_add(end - BLOCK))
            && is_absent(to.byte_add(end - BLOCK))
        {
            end -= BLOCK;
        }
        close(page_map);
        memmove(to.byte_add(whole), from.byte_add(whole), length - whole);
        memmove(to, from, end)
    }
}

/// What is looked at at once, in bytes: of the smallest pages 64.
const BLOCK: usize = 1 << 18;
const PAGES_MAX: usize = BLOCK / 4096 + 1;
const CLOSE_ON_EXEC: c_int = 0o2_000_000;

/// Whether no page of a block has ever been written, or read: neither is in memory nor swapped out.
unsafe fn is_unwritten(page_map: c_int, from: *const c_void) -> bool {
    let mut pages = [0_u64; PAGES_MAX];
    let (first, length) = pages_of(from);
    let bytes = length * size_of::<u64>();
    // SAFETY: there is room for so many.
    let read = unsafe { pread(page_map, pages.as_mut_ptr().cast(), bytes, (first * size_of::<u64>()) as i64) };
    read == bytes as isize && pages.iter().all(|page| page >> 62 == 0)
}

/// Whether no page of a block is in memory, in whatever process. Swapped ones would count as absent: what CRIU copies to was made
/// an instant ago.
unsafe fn is_absent(to: *const c_void) -> bool {
    let mut pages = [0_u8; PAGES_MAX];
    let (first, length) = pages_of(to);
    let (start, bytes) = (first << page_bits(), length << page_bits());
    // SAFETY: there is room for so many.
    let known = unsafe { mincore(start as *const c_void, bytes, pages.as_mut_ptr()) };
    known == 0 && pages.iter().all(|page| page & 1 == 0)
}

/// The pages that a block is on: the number of the first, and how many.
fn pages_of(block: *const c_void) -> (usize, usize) {
    let first = block as usize >> page_bits();
    (first, ((block as usize + BLOCK - 1) >> page_bits()) + 1 - first)
}

/// Of an address within its page. Not a size to divide by: that could panic, which this library must not be able to.
fn page_bits() -> u32 {
    const PAGE_SIZE: c_int = 30;
    // SAFETY: the C library knows it.
    (unsafe { sysconf(PAGE_SIZE) }).trailing_zeros() & 31
}

/// The value of the call, if who started us has done it.
unsafe fn ask(question: [u64; 3]) -> Option<c_int> {
    const NO_SIGNAL: c_int = 0x4000;
    let mut answer = -1_i64;
    // SAFETY: the name ends with a zero; the buffers are as long as is said, and alive during the calls.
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
