//! The pseudoterminal between godwit and `runc exec`. runc copies its data and its size to the terminal in the container.

use std::io;
use std::os::fd::OwnedFd;

use nix::sys::signal::Signal;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};

/// The terminal of an exec session.
#[derive(Debug)]
pub struct Terminal {
    master: OwnedFd,
    runc: u32,
}

impl Terminal {
    pub(super) const fn new(master: OwnedFd, runc: u32) -> Self {
        Self { master, runc }
    }

    /// Sets its size.
    pub fn resize(&self, rows: u16, columns: u16) {
        // It is not runc's controlling terminal, so the kernel sends no signal.
        if set_size(&self.master, (rows, columns)).is_ok() {
            super::signal(self.runc.cast_signed(), Signal::SIGWINCH);
        }
    }
}

/// Opens a pseudoterminal in raw mode, and returns its non-blocking master and its slave.
pub(super) fn open(size: (u16, u16)) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    unlockpt(&master)?;
    let slave = ioctl_tiocgptpeer(&master, flags)?;
    // Only the terminal in the container may echo or edit lines, also before runc has configured this one.
    let mut modes = tcgetattr(&slave)?;
    modes.make_raw();
    tcsetattr(&slave, OptionalActions::Now, &modes)?;
    set_size(&master, size)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok((master, slave))
}

fn set_size(master: &OwnedFd, (ws_row, ws_col): (u16, u16)) -> io::Result<()> {
    Ok(tcsetwinsize(master, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 })?)
}
