//! Finds the system call that the freeze has interrupted in a thread's dumped registers, and sets its result.
//!
//! Such a thread stands either at the call's instruction, to repeat it, or after it with `EINTR`.

use std::io;
use std::path::Path;

use super::{core_path, processes, read_core};
use crate::criu::Tree;
use crate::criu::protobuf::{held, number, numbers, push_number, replace, rewrite, with_number, without};
use crate::inventory::process_memory;

/// Fields of `user_x86_regs_entry`.
const AX: usize = 11;
const CX: usize = 12;
const ORIG_AX: usize = 16;
const IP: usize = 17;
const MODE: usize = 28;
const ARGUMENTS: [usize; 5] = [15, 14, 13, 8, 10];
/// The mode of a 32-bit task, whose calls have other numbers.
const COMPAT: usize = 2;

/// Fields of `user_aarch64_regs_entry`, and one of ours that CRIU ignores: the address after the thread's `svc`.
const X: usize = 1;
const PC: usize = 3;
const AFTER_SVC: usize = 1000;
const SVC: [u8; 4] = 0xd400_0001_u32.to_le_bytes();

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    X86,
    Arm,
}

impl Layout {
    pub const NATIVE: Self = if cfg!(target_arch = "aarch64") { Self::Arm } else { Self::X86 };

    /// The field of the thread's state in a core image, and that of the registers in it.
    const fn path(self) -> (usize, usize) {
        match self {
            Self::X86 => (2, 2),
            Self::Arm => (8, 3),
        }
    }

    fn registers(self, core: &[u8]) -> Option<Vec<u8>> {
        held(&held(core, self.path().0)?, self.path().1)
    }

    fn change(self, core: &[u8], by: impl Fn(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
        replace(core, self.path().0, |state| replace(state, self.path().1, &by))
    }
}

/// An interrupted system call.
pub(super) struct Call {
    pub number: i64,
    pub arguments: [u64; 5],
    /// Whether the thread will make the call again. Otherwise it gets `EINTR`.
    pub is_repeated: bool,
    pub return_address: usize,
    pub layout: Layout,
}

impl Call {
    pub fn of(core: &[u8], layout: Layout) -> Option<Self> {
        let registers = layout.registers(core)?;
        let get = |field| number(&registers, field);
        let (call, arguments, result, at, return_address, length) = match layout {
            Layout::X86 if get(MODE) == Some(COMPAT) => return None,
            // `syscall` leaves its return address in rcx.
            Layout::X86 => (get(ORIG_AX)?, ARGUMENTS.map(|it| get(it).unwrap_or(0)), get(AX)?, get(IP)?, get(CX)?, 2),
            Layout::Arm => {
                let x = numbers(&registers, X)?;
                (*x.get(8)?, *x.first_chunk::<5>()?, x[0], get(PC)?, get(AFTER_SVC)?, SVC.len())
            }
        };
        let is_repeated = at.wrapping_add(length) == return_address;
        let is_interrupted = is_repeated || at == return_address && result == register(-libc::EINTR);
        // Outside a call `orig_ax` is -1.
        let (number, arguments) = (i64::try_from(call).ok()?, arguments.map(|it| it as u64));
        is_interrupted.then_some(Self { number, arguments, is_repeated, return_address, layout })
    }

    /// The core image in which the call has returned `result`.
    pub fn returning(&self, core: &[u8], result: i32) -> Option<Vec<u8>> {
        self.layout.change(core, |registers| match self.layout {
            Layout::X86 => with_number(&with_number(registers, AX, register(result))?, IP, self.return_address),
            Layout::Arm => {
                let mut changed = without(registers, &[X])?;
                for value in [register(result)].into_iter().chain(numbers(registers, X)?.into_iter().skip(1)) {
                    push_number(&mut changed, X, value)?;
                }
                with_number(&changed, PC, self.return_address)
            }
        })
    }
}

const fn register(result: i32) -> usize {
    (result as isize).cast_unsigned()
}

/// Notes in the images of a frozen tree which threads stand at a system call. On arm64 only their code shows that.
///
/// # Errors
/// If an image is corrupt, or cannot be written.
pub fn mark_calls(images: &Path, tree: &Tree) -> io::Result<()> {
    if Layout::NATIVE != Layout::Arm {
        return Ok(());
    }
    let pids = tree.image_pids().map_err(io::Error::other)?;
    for (inner, threads) in processes(images)? {
        let Some(&(_, pid)) = pids.iter().find(|(its, _)| *its == inner) else { continue };
        let is_svc = |address: usize| {
            let mut code = [0; 4];
            process_memory::read(pid, address as u64, &mut code) == SVC.len() && code == SVC
        };
        for path in threads.into_iter().map(|thread| core_path(images, thread)) {
            if let Some(core) = marked(&read_core(&path)?, is_svc) {
                rewrite(&path, |_| Some(core.clone()))?;
            }
        }
    }
    Ok(())
}

pub(super) fn marked(core: &[u8], is_svc: impl Fn(usize) -> bool) -> Option<Vec<u8>> {
    Layout::Arm.change(core, |registers| {
        let pc = number(registers, PC)?;
        let svc = [pc, pc.checked_sub(SVC.len())?].into_iter().find(|at| is_svc(*at))?;
        with_number(registers, AFTER_SVC, svc + SVC.len())
    })
}
