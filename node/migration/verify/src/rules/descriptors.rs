//! The rules for the kinds of open files, and for the references to them.

use std::collections::BTreeSet;

use super::BUFFER_MAX;
use super::threads::check_clock;
use crate::checkpoint::Checkpoint;
use crate::fresh::{Capability, Fresh};
use crate::refusal::{Refusal, Rule};
use crate::schema::{File, TerminalInfo};

/// Values of `fd_types` in `fdinfo.proto`.
pub(super) const REGULAR: u32 = 1;
pub(super) const MEMFD: u32 = 18;

/// `PTY` and `CTTY` in `tty.proto`: a pseudo-terminal, and `/dev/tty`.
const TERMINAL_KINDS: [u32; 2] = [1, 4];

/// The number of control characters in a `termios` of CRIU.
const CONTROL_CHARACTERS: usize = 19;

/// The most descriptors of a process. CRIU sizes its tables by the highest number.
const DESCRIPTORS_MAX: u32 = 1 << 24;

const EPOLLWAKEUP: u32 = 1 << 29;
const SCM_RIGHTS: u32 = 1;

/// The kind and the id of each open file.
pub(super) struct Files(BTreeSet<(u32, u64)>);

impl Files {
    pub fn has(&self, kind: u32, id: impl Into<u64>) -> bool {
        self.0.contains(&(kind, id.into()))
    }
}

pub(super) fn check(checkpoint: &mut Checkpoint, fresh: &Fresh) -> Result<Files, Refusal> {
    let (rule, mut files) = (Rule::Descriptors, Files(BTreeSet::new()));
    for file in checkpoint.files() {
        check_kind(file)?;
        rule.require(files.0.insert((file.kind, file.id.into())), "a file is listed twice")?;
        file.timerfd.iter().try_for_each(|timer| check_clock(timer.clock, fresh))?;
        let wakes = file.epoll.iter().flat_map(|epoll| &epoll.targets).any(|target| target.events & EPOLLWAKEUP != 0);
        Rule::Scheduling
            .require(!wakes || fresh.has(Capability::BlockSuspend), "an epoll would keep the host awake")?;
    }
    let opened = |file: &File| {
        [file.fifo.as_ref().map(|fifo| fifo.regular), file.terminal.as_ref().map(|terminal| terminal.regular)]
    };
    let opened = checkpoint.files().flat_map(opened).flatten();
    let directories = checkpoint.directories.values().flat_map(|its| [its.cwd, its.root]).map(Some);
    let are_regular = opened.chain(directories).all(|id| id.is_some_and(|id| files.has(REGULAR, id)));
    rule.require(are_regular, "a directory, FIFO or terminal has no path")?;
    for descriptor in checkpoint.descriptors.values_mut().flatten() {
        let is_known = files.has(descriptor.kind, descriptor.id) && descriptor.number < DESCRIPTORS_MAX;
        rule.require(is_known, "a descriptor has no file, or too high a number")?;
        descriptor.selinux_label = None;
    }
    let ids: BTreeSet<u32> = checkpoint.files().map(|file| file.id).collect();
    let mut controls = checkpoint.packets.values().flatten().flat_map(|packet| &packet.0.controls);
    let are_files = controls.all(|its| its.kind == SCM_RIGHTS && its.files.iter().all(|id| ids.contains(id)));
    rule.require(are_files, "a queued message passes an unknown file")?;
    let mut pipes = checkpoint.pipes.values().chain(checkpoint.fifos.values()).flatten();
    rule.require(pipes.all(|pipe| pipe.0.size() <= BUFFER_MAX && pipe.0.bytes <= BUFFER_MAX), "a pipe is too large")?;
    checkpoint.terminals.values().flatten().try_for_each(check_terminal)?;
    Ok(files)
}

fn check_kind(file: &File) -> Result<(), Refusal> {
    let barred = [
        (&file.namespace, "a process has a namespace open"),
        (&file.tun, "a process has a TUN device open"),
        (&file.fanotify, "a process uses fanotify"),
        (&file.external, "a process has a file that only a plugin restores"),
        (&file.bpf, "a process has a BPF map open"),
    ];
    barred.into_iter().try_for_each(|(entry, what)| Rule::Descriptors.require(entry.is_none(), what))?;
    macro_rules! entries {
        ($($kind:tt $field:ident),*) => { [$(file.$field.as_ref().map(|entry| ($kind, entry.id))),*] };
    }
    let entries = entries! {
        REGULAR regular, 2 pipe, 3 fifo, 4 inet, 5 unix, 6 eventfd, 7 epoll, 8 inotify, 9 signalfd, 10 packet, 11 terminal,
        13 netlink, 17 timerfd, MEMFD memfd, 20 pidfd
    };
    let is_of_its_kind = entries.into_iter().flatten().eq([(file.kind, file.id)]);
    Rule::Descriptors.require(is_of_its_kind, "a file is not of the kind that it names")
}

fn check_terminal(terminal: &TerminalInfo) -> Result<(), Refusal> {
    Rule::Descriptors.require(TERMINAL_KINDS.contains(&terminal.kind), "a terminal is no pseudo-terminal")?;
    let mut settings = terminal.termios.iter().chain(&terminal.locked_termios);
    Rule::Format
        .require(settings.all(|its| its.characters.len() == CONTROL_CHARACTERS), "a terminal's settings are cut")
}
