//! Makes a stopped thread run one system call, at a *gate*: a `syscall` instruction that its process has anyway.
//!
//! The steps are separate, so that many threads can take each of them side by side.
//!
//! Invariant: a thread runs no instruction while its seccomp filters are suspended, so a changed gate gains a container nothing.

use std::fs;
use std::ops::Range;

use libc::c_long;
use nix::Result;
use nix::errno::Errno;

use crate::stops::{Pause, Stop, Stops};
use crate::tracee::{Registers, Tracee};

pub(crate) const SYSCALL: [u8; 2] = [0x0f, 0x05];

/// The option of arch_prctl(2) that allows CPUID, or with 0 makes it fault.
pub(crate) const ARCH_SET_CPUID: u32 = 0x1012;

/// The bytes of code that are read at once in the search for a gate.
const CHUNK: usize = 32 << 10;

/// The most chunks of one search, because a container can map any amount of code.
const CHUNKS_MAX: usize = 2048;

/// A system call's number and first arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call(pub c_long, pub [u64; 4]);

impl Call {
    /// The registers that make this call at a gate. An `orig_rax` of -1 keeps the kernel from restarting an earlier call there.
    pub const fn at(self, gate: u64, rest: Registers) -> Registers {
        let Self(number, [rdi, rsi, rdx, r10]) = self;
        Registers {
            rip: gate,
            rax: number.unsigned_abs(),
            orig_rax: u64::MAX,
            rdi,
            rsi,
            rdx,
            r10,
            r8: 0,
            r9: 0,
            ..rest
        }
    }
}

/// The state of a thread's program that an injection or parking replaces.
#[derive(Clone, Copy)]
pub(crate) struct Context {
    pub registers: Registers,
    pub mask: u64,
}

impl Context {
    pub fn of(thread: Tracee) -> Result<Self> {
        let mut registers = thread.registers()?;
        if registers.orig_rax == u64::MAX {
            registers.rip = rseq_abort(thread, registers.rip).unwrap_or(registers.rip);
        }
        Ok(Self { registers, mask: thread.mask()? })
    }

    pub fn give_to(self, thread: Tracee) -> Result<()> {
        thread.set_registers(self.registers).and_then(|()| thread.set_mask(self.mask))
    }

    /// This context at a gate, with all signals blocked.
    pub const fn calling(self, call: Call, gate: u64) -> Self {
        Self { registers: call.at(gate, self.registers), mask: u64::MAX }
    }
}

/// The abort handler of the restartable sequence around an address (rseq(2)). The kernel forgets the sequence once the thread has run
/// at a gate, so the supervisor aborts it.
fn rseq_abort(thread: Tracee, address: u64) -> Option<u64> {
    let [_, sequence] = thread.read_words(thread.rseq_area()?).ok()?;
    let [_, start, length, abort] = thread.read_words(sequence).ok()?;
    (address.wrapping_sub(start) < length).then_some(abort)
}

pub(crate) struct Injection {
    pub thread: Tracee,
    pub gate: u64,
    pub call: Call,
    /// The context that the thread has afterwards.
    pub context: Context,
}

impl Injection {
    /// Takes all steps.
    pub fn run(&self, stops: &mut Stops) -> Result<Pause> {
        self.begin().and_then(|()| self.enter(stops)).and_then(|()| self.finish(stops))
    }

    /// Sends the thread to the gate. It must be paused, or stopped at a signal, which is discarded.
    pub fn begin(&self) -> Result<()> {
        self.context.calling(self.call, self.gate).give_to(self.thread)?;
        self.thread.resume_until_call(0)
    }

    /// Waits until the thread has entered the kernel, and starts the call.
    pub fn enter(&self, stops: &mut Stops) -> Result<()> {
        let Self { thread, gate, call, context } = *self;
        loop {
            match stops.next_of(thread)? {
                Stop::Call => break,
                // SIGSTOP cannot be blocked. The last pause shows its group stop.
                Stop::Signal(libc::SIGSTOP) => thread.resume_until_call(libc::SIGSTOP)?,
                Stop::Paused(_) => thread.resume_until_call(0)?,
                _ => return Err(Errno::EFAULT),
            }
        }
        thread.set_registers(Registers { orig_rax: call.0.unsigned_abs(), ..call.at(gate, context.registers) })?;
        thread.suspend_seccomp(true)?;
        thread.interrupt()?;
        thread.resume(0)
    }

    /// Waits for the end of the call, and leaves the thread paused with its context. Fails if the call has.
    pub fn finish(&self, stops: &mut Stops) -> Result<Pause> {
        let pause = stops.await_pause(self.thread)?;
        self.thread.suspend_seccomp(false)?;
        match i32::try_from(self.thread.registers()?.rax.wrapping_neg()) {
            Ok(errno @ 1..) => Err(Errno::from_raw(errno)),
            _ => self.context.give_to(self.thread).map(|()| pause),
        }
    }
}

/// Finds a gate in a file's code, which is the same after a restore; the vDSO is not. `known` caches it.
pub(crate) fn find_gate(thread: Tracee, known: &mut u64) -> Result<u64> {
    if !thread.has_code(*known, SYSCALL) {
        let maps = fs::read(format!("/proc/{}/maps", thread.0)).map_err(|_| Errno::ESRCH)?;
        let maps = String::from_utf8_lossy(&maps);
        // The loader lies last, is small, and is never unmapped. A packed program has code only in anonymous memory.
        let mut code: Vec<_> = maps.lines().rev().filter_map(code_mapping).collect();
        code.sort_by_key(|(is_file, _)| !is_file);
        *known = search(thread, code.into_iter().map(|(_, range)| range)).ok_or(Errno::ENOEXEC)?;
    }
    Ok(*known)
}

/// Whether a line of `maps` has a file, and its addresses, if it is code other than the kernel's.
fn code_mapping(line: &str) -> Option<(bool, Range<u64>)> {
    let (range, rest) = line.split_once(" r-x").filter(|_| !line.ends_with(']'))?;
    let (start, end) = range.split_once('-')?;
    Some((rest.contains('/'), u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?))
}

/// The first gate in these ranges.
pub(crate) fn search(thread: Tracee, ranges: impl Iterator<Item = Range<u64>>) -> Option<u64> {
    let mut code = vec![0; CHUNK];
    let chunks = ranges.flat_map(|range| range.clone().step_by(CHUNK).map(move |start| (start, range.end)));
    chunks.take(CHUNKS_MAX).find_map(|(start, end)| {
        let length = thread.read_some(start, &mut code).ok()?;
        let found = start + code[..length].windows(2).position(|pair| pair == SYSCALL)? as u64;
        (found + 1 < end).then_some(found)
    })
}
