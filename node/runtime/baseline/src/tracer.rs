//! Follows a container's threads, and answers each of their stops.

use std::collections::BTreeMap;
use std::fs;

use godwit_checkpoint::supervisor::EXPOSED;
use godwit_checkpoint::task::shares_memory;
use godwit_protocol::machine::Masking;
use libc::{SIGSEGV, c_int};
use nix::Result;
use nix::errno::Errno;

use crate::cpu::Cpu;
use crate::filter::halves;
use crate::inject::{ARCH_SET_CPUID, Call, Context, Injection, find_gate};
use crate::segv::Action;
use crate::status::Status;
use crate::stops::{Pause, Stop, Stops};
use crate::tracee::{CODE_64, Registers, Tracee, is_fault};
use crate::{exec, frame};

const CPUID: [u8; 2] = [0x0f, 0xa2];

/// `hlt; cpuid`. On any host, `hlt` raises the fault that CPUID raises with faulting.
const IMITATED_CPUID: [u8; 3] = [0xf4, 0x0f, 0xa2];

/// The flag by which the processor traps after one instruction.
const TRAP_FLAG: u64 = 1 << 8;

#[derive(Clone, Copy, Default)]
pub(crate) struct Process {
    pub segv: Action,
    /// Its last known [gate](crate::inject), or 0.
    pub gate: u64,
    /// Whether its parent waits in vfork(2), and so cannot stop before this process has executed a program.
    blocks_parent: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct Thread {
    /// The leader of its process.
    pub process: Tracee,
    /// The signal that it has just received, whose frame its next pause relabels.
    received: Option<c_int>,
    /// Whether it is a forked process that has not run yet.
    is_newborn: bool,
    /// The pause in which it is held.
    pub held: Option<Pause>,
}

/// The threads that are held at their next pause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holding {
    None,
    Process(Tracee),
    All,
}

pub(crate) struct Tracer {
    pub cpu: Cpu,
    masking: Masking,
    pub stops: Stops,
    pub threads: BTreeMap<Tracee, Thread>,
    pub processes: BTreeMap<Tracee, Process>,
    /// New threads that have stopped before their parents have reported them.
    unannounced: BTreeMap<Tracee, Stop>,
    holding: Holding,
}

impl Tracer {
    pub fn new(cpu: Cpu, masking: Masking) -> Self {
        let (stops, threads, processes, unannounced) = Default::default();
        Self { cpu, masking, stops, threads, processes, unannounced, holding: Holding::None }
    }

    /// Notes a thread that is traced from now on.
    pub fn add(&mut self, thread: Tracee, process: Tracee) -> &mut Thread {
        self.threads.entry(thread).or_insert(Thread { process, received: None, is_newborn: false, held: None })
    }

    pub fn process(&mut self, leader: Tracee) -> &mut Process {
        self.processes.entry(leader).or_default()
    }

    /// The call that turns CPUID faulting on for a thread. On a host without it, one that does nothing.
    pub fn arming(&self) -> Call {
        match self.masking {
            Masking::Faulting => Call(libc::SYS_arch_prctl, [ARCH_SET_CPUID.into(), 0, 0, 0]),
            _ => Call(libc::SYS_getpid, [0; 4]),
        }
    }

    /// Handles the stops that were collected. Those that come meanwhile are left for the next call.
    pub fn handle_stops(&mut self) {
        for _ in 0..self.stops.len() {
            let Some((thread, stop)) = self.stops.pop() else { return };
            let _ = or_kill(thread, self.handle(thread, stop));
        }
    }

    fn handle(&mut self, thread: Tracee, stop: Stop) -> Result<()> {
        match (stop, self.threads.get(&thread).map(|known| known.process)) {
            (Stop::Exited, _) => self.forget(thread),
            (Stop::Executed, _) => self.on_exec(thread)?,
            (_, None) => drop(self.unannounced.insert(thread, stop)),
            (Stop::Forked { is_vfork }, Some(process)) => self.on_fork(thread, process, is_vfork)?,
            (Stop::Filtered, Some(process)) => {
                let pause = self.processes.entry(process).or_default().segv.follow_call(thread, &mut self.stops)?;
                self.on_pause(thread, pause)?;
            }
            (Stop::Signal(signal), Some(process)) => self.on_signal(thread, process, signal)?,
            (Stop::Paused(pause), Some(_)) => self.on_pause(thread, pause)?,
            (Stop::Call, Some(process)) => self.resume(thread, process)?,
        }
        Ok(())
    }

    pub fn forget(&mut self, thread: Tracee) {
        self.threads.remove(&thread);
        self.processes.remove(&thread);
        self.unannounced.remove(&thread);
        // A thread that is killed in a fork never reports its child.
        for child in Vec::from_iter(self.unannounced.keys().copied()) {
            let Ok(status) = Status::of(child) else { continue };
            let parent = self.processes.get(&Tracee(status.id("PPid"))).copied().unwrap_or_default();
            let segv = if status.has_default_action(SIGSEGV) { Action::default() } else { parent.segv };
            let blocks_parent = shares_memory(child.0, status.id("PPid"));
            self.announce(child, Tracee(status.id("Tgid")), Process { segv, blocks_parent, gate: 0 });
        }
    }

    fn on_fork(&mut self, parent: Tracee, process: Tracee, is_vfork: bool) -> Result<()> {
        let child = parent.event_thread()?;
        let inherited = Process { blocks_parent: is_vfork, ..*self.process(process) };
        // A child that has exited already belongs to neither.
        let leader = [process, child].into_iter().find(|leader| child.send(*leader, 0).is_ok());
        if let Some(leader) = leader.filter(|_| !self.threads.contains_key(&child)) {
            self.announce(child, leader, inherited);
        }
        self.resume(parent, process)
    }

    fn announce(&mut self, child: Tracee, leader: Tracee, inherited: Process) {
        self.add(child, leader).is_newborn = child == leader;
        if child == leader {
            self.processes.insert(child, inherited);
        }
        self.unannounced.remove(&child).into_iter().for_each(|stop| self.stops.push(child, stop));
    }

    fn on_exec(&mut self, thread: Tracee) -> Result<()> {
        for former in [thread.event_thread()?, thread] {
            self.threads.remove(&former);
        }
        self.add(thread, thread);
        let segv = self.process(thread).segv.after_exec();
        self.processes.insert(thread, Process { segv, ..Process::default() });
        let (mut pause, context) = (self.stops.pause_after(thread, 0)?, Context::of(thread)?);
        if context.registers.cs == CODE_64 {
            let gate = exec::prepare(thread, context.registers.rsp, &self.cpu)?;
            pause = Injection { thread, gate, call: self.arming(), context }.run(&mut self.stops)?;
        } else {
            fs::write(EXPOSED, "").map_err(|_| Errno::EIO)?;
        }
        self.on_pause(thread, pause)
    }

    fn on_signal(&mut self, thread: Tracee, process: Tracee, signal: c_int) -> Result<()> {
        let action = self.process(process).segv;
        if signal == SIGSEGV
            && let Some(answered) = self.answer_cpuid(thread)
        {
            thread.set_registers(answered)?;
            return if action.was_reset(thread)? { self.repair(thread, process) } else { self.resume(thread, process) };
        }
        let (is_fault, is_guarded) = (is_fault(&thread.signal()?), signal == SIGSEGV && !action.is_default());
        if is_guarded && self.halt_siblings(thread, process) && action.was_reset(thread)? {
            // The repair discards the signal. A faulting instruction raises it again.
            if !is_fault {
                thread.send(process, signal)?;
            }
            return self.repair(thread, process);
        }
        if is_fault && Status::of(thread).map(|it| it.id("NStgid") == 1 && it.has_default_action(signal))? {
            return self.let_init_crash(thread);
        }
        self.add(thread, process).received = Some(signal);
        if !is_guarded {
            return thread.interrupt().and_then(|()| thread.resume(signal));
        }
        // The siblings stay halted until the kernel has read the action.
        self.process(process).segv = action.after_delivery();
        let pause = self.stops.pause_after(thread, signal)?;
        self.on_pause(thread, pause)
    }

    /// The registers after the CPUID at which a thread has faulted; `None` if it has stopped for another reason.
    fn answer_cpuid(&self, thread: Tracee) -> Option<Registers> {
        thread.signal().ok().filter(|info| (info.si_signo, info.si_code) == (SIGSEGV, libc::SI_KERNEL))?;
        let at = thread.registers().ok()?;
        let length = match self.masking {
            Masking::Imitated => thread.has_code(at.rip, IMITATED_CPUID).then_some(IMITATED_CPUID.len())?,
            _ => thread.has_code(at.rip, CPUID).then_some(CPUID.len())?,
        };
        let [rax, rbx, rcx, rdx] = self.cpu.cpuid(halves(at.rax)[0], halves(at.rcx)[0]).map(u64::from);
        Some(Registers { rax, rbx, rcx, rdx, rip: at.rip + length as u64, ..at })
    }

    /// Installs a process's action for SIGSEGV again, and lets the thread go on.
    fn repair(&mut self, thread: Tracee, process: Tracee) -> Result<()> {
        let Process { segv, gate, .. } = self.processes.entry(process).or_default();
        let pause = segv.install(thread, find_gate(thread, gate)?, &mut self.stops)?;
        self.on_pause(thread, pause)
    }

    /// Keeps a thread's siblings from running CPUID until their stops are handled. Returns whether one of them has just run it.
    fn halt_siblings(&self, thread: Tracee, process: Tracee) -> bool {
        let siblings =
            self.threads.iter().filter(|(id, it)| it.process == process && **id != thread && it.held.is_none());
        let halted = Vec::from_iter(siblings.map(|(id, _)| *id).filter(|id| id.interrupt().is_ok()));
        let has_faulted = |sibling: &Tracee| loop {
            if let Ok(is_queued) = sibling.has_queued_fault() {
                return is_queued || self.answer_cpuid(*sibling).is_some();
            }
            match Status::of(*sibling) {
                Ok(status) if status.line("State").starts_with('R') => std::thread::yield_now(),
                Ok(status) => return status.lists("SigPnd", SIGSEGV) || self.answer_cpuid(*sibling).is_some(),
                Err(_) => return false,
            }
        };
        halted.into_iter().filter(has_faulted).count() > 0
    }

    /// Detaches from a thread of the container's first process whose fault has no handler. The kernel drops that signal for a traced
    /// init, which would fault for ever. Untraced, it dies of the same fault, or else of the trap after that one instruction.
    fn let_init_crash(&mut self, thread: Tracee) -> Result<()> {
        let at = thread.registers()?;
        Context { registers: Registers { eflags: at.eflags | TRAP_FLAG, ..at }, mask: u64::MAX }.give_to(thread)?;
        self.threads.remove(&thread);
        thread.detach()
    }

    /// Completes what a paused thread was stopped for, and then holds or resumes it.
    pub fn on_pause(&mut self, thread: Tracee, pause: Pause) -> Result<()> {
        let known = self.threads.get_mut(&thread).ok_or(Errno::ESRCH)?;
        let (process, is_newborn) = (known.process, std::mem::take(&mut known.is_newborn));
        if let Some(signal) = known.received.take() {
            // Memory that cannot be read holds no frame.
            let _ = frame::relabel(thread, signal, &self.cpu);
        }
        // Its parent may have forked between a sibling's fault and the repair.
        if is_newborn && self.process(process).segv.was_reset(thread)? {
            return self.repair(thread, process);
        }
        match (self.is_wanted(process), pause.is_group_stop) {
            (true, _) if thread.has_queued_fault()? => thread.resume(0),
            (true, _) => {
                self.add(thread, process).held = Some(pause);
                Ok(())
            }
            (false, true) => thread.listen(),
            (false, false) => thread.resume(0),
        }
    }

    fn resume(&self, thread: Tracee, process: Tracee) -> Result<()> {
        if self.is_wanted(process) {
            thread.interrupt()?;
        }
        thread.resume(0)
    }

    fn is_in_hold(&self, process: Tracee) -> bool {
        self.holding == Holding::All || self.holding == Holding::Process(process)
    }

    fn is_wanted(&self, process: Tracee) -> bool {
        self.is_in_hold(process) && !self.processes.get(&process).is_some_and(|known| known.blocks_parent)
    }

    /// Interrupts these threads, and holds each at its pause until [`Self::end_hold`].
    pub fn begin_hold(&mut self, holding: Holding) {
        self.holding = holding;
        for thread in Vec::from_iter(self.not_held()) {
            if thread.interrupt().is_err() {
                self.forget(thread);
            }
        }
    }

    /// The threads that the hold still waits for.
    pub fn not_held(&self) -> impl Iterator<Item = Tracee> {
        self.threads.iter().filter(|(_, it)| it.held.is_none() && self.is_in_hold(it.process)).map(|(id, _)| *id)
    }

    pub fn end_hold(&mut self) {
        self.holding = Holding::None;
        for (thread, pause) in
            Vec::from_iter(self.threads.iter_mut().filter_map(|(id, it)| Some((*id, it.held.take()?))))
        {
            let _ = or_kill(thread, self.on_pause(thread, pause));
        }
    }
}

/// Kills the process of a thread on which a step has failed, because it would run unmasked or with foreign registers.
pub(crate) fn or_kill<T>(thread: Tracee, step: Result<T>) -> Option<T> {
    // A thread that answers no request is dying, and its process may live on.
    if step.as_ref().is_err_and(|errno| *errno != Errno::ESRCH) && thread.registers().is_ok() {
        thread.kill();
    }
    step.ok()
}
