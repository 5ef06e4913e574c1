//! The ptrace(2) requests and the memory of one traced thread. nix has neither all of these requests nor real-time signals.
//!
//! Invariant: a request to a stopped thread fails with `ESRCH` only if that thread was killed, and then its exit is reported.
#![allow(unsafe_code)]

use std::io::{IoSlice, IoSliceMut};
use std::mem::{transmute, zeroed};

use godwit_checkpoint::supervisor::Instruction;
use libc::{c_int, c_long, c_uint, siginfo_t};
use nix::Result;
use nix::errno::Errno;
use nix::sys::uio::{RemoteIoVec, process_vm_readv, process_vm_writev};
use nix::unistd::Pid;

pub(crate) type Registers = libc::user_regs_struct;

/// The code segment of 64-bit programs (`__USER_CS`).
pub(crate) const CODE_64: u64 = 0x33;

const OPTIONS: c_int = libc::PTRACE_O_EXITKILL
    | libc::PTRACE_O_TRACECLONE
    | libc::PTRACE_O_TRACEEXEC
    | libc::PTRACE_O_TRACEFORK
    | libc::PTRACE_O_TRACESECCOMP
    | libc::PTRACE_O_TRACESYSGOOD
    | libc::PTRACE_O_TRACEVFORK;

/// A request of `linux/ptrace.h`.
const PTRACE_GET_RSEQ_CONFIGURATION: c_uint = 0x420f;

/// A thread, by its id on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tracee(pub i32);

/// The bit of a signal in a mask.
pub(crate) const fn bit(signal: c_int) -> u64 {
    1 << (signal - 1)
}

/// Whether an instruction has raised this signal.
pub(crate) const fn is_fault(info: &siginfo_t) -> bool {
    use libc::{SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP};
    info.si_code > 0 && matches!(info.si_signo, SIGSEGV | SIGBUS | SIGILL | SIGFPE | SIGTRAP | SIGSYS)
}

pub(crate) const fn to_words(registers: Registers) -> [u64; 27] {
    // SAFETY: the struct consists of 27 such words.
    unsafe { transmute(registers) }
}

pub(crate) const fn from_words(words: [u64; 27]) -> Registers {
    // SAFETY: as above.
    unsafe { transmute(words) }
}

/// Collects the wait status of one tracee, or of any. `None` if there is none yet.
pub(crate) fn wait(of: Option<Tracee>, blocks: bool) -> Result<Option<(Tracee, c_int)>> {
    let (mut status, flags) = (0, libc::__WALL | if blocks { 0 } else { libc::WNOHANG });
    // SAFETY: the kernel writes one int.
    let found = Errno::result(unsafe { libc::waitpid(of.map_or(-1, |one| one.0), &raw mut status, flags) })?;
    Ok((found != 0).then_some((Tracee(found), status)))
}

impl Tracee {
    /// Makes a request whose data is a number.
    fn order(self, request: c_uint, data: c_int) -> Result<()> {
        // SAFETY: no caller names a request that takes a pointer.
        Errno::result(unsafe { libc::ptrace(request, self.0, 0_usize, c_long::from(data)) }).map(drop)
    }

    /// Makes a request that reads or fills a buffer.
    ///
    /// # Safety
    /// The request must access no more than `buffer`, for which any bytes must be valid.
    unsafe fn exchange<T: ?Sized>(self, request: c_uint, address: usize, buffer: &mut T) -> Result<usize> {
        // SAFETY: the caller has chosen the buffer.
        let result = unsafe { libc::ptrace(request, self.0, address, (&raw mut *buffer).cast::<u8>()) };
        Errno::result(result).map(|count| count.try_into().unwrap_or(0))
    }

    /// # Safety
    /// As [`Self::exchange`], for a buffer of type `T`.
    unsafe fn get<T>(self, request: c_uint) -> Result<T> {
        // SAFETY: the caller has chosen the type. A request that has a size takes it as its address, and the others ignore that.
        unsafe {
            let mut value = zeroed();
            self.exchange(request, size_of::<T>(), &mut value).map(|_| value)
        }
    }

    pub fn seize(self) -> Result<()> {
        self.order(libc::PTRACE_SEIZE, OPTIONS)
    }

    pub fn detach(self) -> Result<()> {
        self.order(libc::PTRACE_DETACH, 0)
    }

    /// Asks for a `PTRACE_EVENT_STOP` before the thread's next instruction. Any other stop that comes first cancels it.
    pub fn interrupt(self) -> Result<()> {
        self.order(libc::PTRACE_INTERRUPT, 0)
    }

    /// Resumes the thread, and delivers a signal unless that is 0.
    pub fn resume(self, signal: c_int) -> Result<()> {
        self.order(libc::PTRACE_CONT, signal)
    }

    pub fn resume_until_call(self, signal: c_int) -> Result<()> {
        self.order(libc::PTRACE_SYSCALL, signal)
    }

    /// Leaves the thread in its group stop.
    pub fn listen(self) -> Result<()> {
        self.order(libc::PTRACE_LISTEN, 0)
    }

    pub fn suspend_seccomp(self, is_suspended: bool) -> Result<()> {
        self.order(libc::PTRACE_SETOPTIONS, OPTIONS | if is_suspended { libc::PTRACE_O_SUSPEND_SECCOMP } else { 0 })
    }

    pub fn registers(self) -> Result<Registers> {
        // SAFETY: the request fills this struct.
        unsafe { self.get(libc::PTRACE_GETREGS) }
    }

    pub fn set_registers(self, mut registers: Registers) -> Result<()> {
        // SAFETY: the request reads this struct.
        unsafe { self.exchange(libc::PTRACE_SETREGS, 0, &mut registers) }.map(drop)
    }

    /// The blocked signals. Inside `ppoll` and its like, those from before that call.
    pub fn mask(self) -> Result<u64> {
        // SAFETY: the kernel's `sigset_t` has 64 bits.
        unsafe { self.get(libc::PTRACE_GETSIGMASK) }
    }

    pub fn set_mask(self, mut mask: u64) -> Result<()> {
        // SAFETY: as above.
        unsafe { self.exchange(libc::PTRACE_SETSIGMASK, size_of_val(&mask), &mut mask) }.map(drop)
    }

    /// The signal at which the thread has stopped.
    pub fn signal(self) -> Result<siginfo_t> {
        // SAFETY: the request fills this struct.
        unsafe { self.get(libc::PTRACE_GETSIGINFO) }
    }

    /// Whether an instruction has raised a signal that the thread has still to receive.
    pub fn has_queued_fault(self) -> Result<bool> {
        let mut which = libc::ptrace_peeksiginfo_args { off: 0, flags: 0, nr: 1 };
        loop {
            // SAFETY: all zeros are a valid `siginfo_t`, and the request fills at most one.
            let (count, info) = unsafe {
                let mut info: siginfo_t = zeroed();
                (self.exchange(libc::PTRACE_PEEKSIGINFO, (&raw const which).expose_provenance(), &mut info)?, info)
            };
            if count == 0 || is_fault(&info) && self.mask()? & bit(info.si_signo) == 0 {
                return Ok(count > 0);
            }
            which.off += 1;
        }
    }

    /// The new thread after a fork or clone, or this thread's former id after an exec.
    pub fn event_thread(self) -> Result<Self> {
        // SAFETY: the request fills an unsigned long.
        let id: u64 = unsafe { self.get(libc::PTRACE_GETEVENTMSG) }?;
        id.try_into().map(Self).map_err(|_| Errno::ESRCH)
    }

    /// The address of the thread's `struct rseq`, if it has one.
    pub fn rseq_area(self) -> Option<u64> {
        // SAFETY: the request writes no more than the given size.
        unsafe { self.get(PTRACE_GET_RSEQ_CONFIGURATION) }.ok().filter(|address| *address != 0)
    }

    pub fn seccomp_filters(self) -> Result<Vec<Vec<Instruction>>> {
        let decode = |&[a, b, if_true, if_false, ref operand @ ..]: &[u8; 8]| {
            (u16::from_ne_bytes([a, b]), if_true, if_false, u32::from_ne_bytes(*operand))
        };
        let filters = godwit_checkpoint::task::seccomp_filters(self.0)?;
        Ok(filters.iter().map(|filter| filter.as_chunks().0.iter().map(decode).collect()).collect())
    }

    /// Sends a signal to this thread, if it belongs to that process. The signal 0 only tests that.
    pub fn send(self, process: Self, signal: c_int) -> Result<()> {
        // SAFETY: the call takes only numbers.
        Errno::result(unsafe { libc::tgkill(process.0, self.0, signal) }).map(drop)
    }

    /// Kills the thread's process.
    pub fn kill(self) {
        let _ = nix::sys::signal::kill(Pid::from_raw(self.0), nix::sys::signal::SIGKILL);
    }

    /// Reads as far as the memory is mapped, and returns that length. It waits for a page that post-copy has still to bring.
    pub fn read_some(self, address: u64, buffer: &mut [u8]) -> Result<usize> {
        let remote = RemoteIoVec { base: address.try_into().map_err(|_| Errno::EFAULT)?, len: buffer.len() };
        process_vm_readv(Pid::from_raw(self.0), &mut [IoSliceMut::new(buffer)], &[remote])
    }

    pub fn read(self, address: u64, buffer: &mut [u8]) -> Result<()> {
        if self.read_some(address, buffer)? == buffer.len() { Ok(()) } else { Err(Errno::EFAULT) }
    }

    pub fn read_words<const N: usize>(self, address: u64) -> Result<[u64; N]> {
        let mut words = [[0; 8]; N];
        self.read(address, words.as_flattened_mut()).map(|()| words.map(u64::from_ne_bytes))
    }

    /// Whether these bytes are at an address.
    pub fn has_code<const N: usize>(self, address: u64, code: [u8; N]) -> bool {
        let mut found = [0; N];
        self.read(address, &mut found).is_ok() && found == code
    }

    pub fn write(self, address: u64, bytes: &[u8]) -> Result<()> {
        let remote = RemoteIoVec { base: address.try_into().map_err(|_| Errno::EFAULT)?, len: bytes.len() };
        let written = process_vm_writev(Pid::from_raw(self.0), &[IoSlice::new(bytes)], &[remote])?;
        if written == bytes.len() { Ok(()) } else { Err(Errno::EFAULT) }
    }

    pub fn write_words<const N: usize>(self, address: u64, words: [u64; N]) -> Result<()> {
        self.write(address, words.map(u64::to_ne_bytes).as_flattened())
    }
}
