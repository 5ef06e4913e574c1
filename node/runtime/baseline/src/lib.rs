//! The supervisor of a container with a baseline: a process outside the container that traces all of its threads, and shows them a
//! fixed x86-64 processor and kernel.
//!
//! | event | action |
//! | --- | --- |
//! | `execve` | turns CPUID faulting on, which the kernel has reset, and corrects the auxiliary vector |
//! | CPUID, which raises SIGSEGV | answers from the baseline |
//! | `rt_sigaction(SIGSEGV)` | notes the handler, because a fault with that signal blocked erases it |
//! | the entry of a signal handler | labels the frame as holding only the baseline's registers |
//! | a [request](godwit_checkpoint::supervisor) | traces runc, lends threads to CRIU, or adopts restored ones |
//!
//! Invariant: a thread runs its program only while it is traced. The kernel kills the traced threads when the supervisor dies, and
//! lent threads are parked in a system call that never returns.
//!
//! Non-goal: confinement. A program that uses an instruction without asking CPUID is not stopped.
#![cfg(target_arch = "x86_64")]

mod cpu;
mod exec;
mod filter;
mod frame;
mod inject;
mod loan;
mod park;
mod segv;
mod server;
mod status;
mod stops;
mod tracee;
mod tracer;

use std::path::PathBuf;
use std::process::ExitCode;

use godwit_checkpoint::supervisor::NAME;

/// Runs the supervisor, if this process was started as one: under its name, with its directory as the argument, and with its listening
/// socket as the standard input.
#[must_use]
pub fn main() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    let directory = PathBuf::from(arguments.next().filter(|name| name == NAME).and(arguments.next())?);
    let served = server::run(&directory).inspect_err(|error| eprintln!("{NAME}: {error}"));
    Some(served.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}
