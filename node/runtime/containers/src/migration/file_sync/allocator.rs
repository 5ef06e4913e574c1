//! Allocates the pages of tmpfs files from a helper process in the container's memory cgroup.
//!
//! The kernel charges such a page to the process that allocates it, for as long as it exists. Were that the site, each move
//! would free the container's files from its memory limit. A thread cannot enter a memory cgroup by itself.
//!
//! A request is an offset and a length, with the file's descriptor. The answer is an errno, or 0.

use std::fs::{self, File};
use std::io::{self, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Child;

use godwit_layer::{Allocate, Extent};
use godwit_oci::external::ContainerView;
use godwit_os::deadline::scaled;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, send, sendmsg,
};

use crate::blocking::QUICK;
use crate::migration::helpers;

/// The site's side. The helper starts at the first request, unless it was [started](Self::start) before.
pub(super) struct Allocator {
    /// A process in the container's cgroups.
    holder: u32,
    helper: Mutex<Option<Helper>>,
}

struct Helper {
    process: Child,
    socket: UnixStream,
}

impl Allocator {
    pub fn beside(holder: u32) -> Self {
        Self { holder, helper: Mutex::default() }
    }

    /// Starts the helper ahead of the downtime: entering a cgroup takes up to 20 ms.
    pub fn start(&self) -> io::Result<()> {
        *self.helper() = Some(Helper::start(self.holder)?);
        Ok(())
    }

    fn helper(&self) -> MutexGuard<'_, Option<Helper>> {
        self.helper.lock()
    }
}

impl Allocate for Allocator {
    fn allocate(&self, file: &File, extent: Extent) -> io::Result<()> {
        let mut idle = self.helper();
        let helper = idle.take().map_or_else(|| Helper::start(self.holder), Ok)?;
        let errno = helper.ask(file, extent).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the container's memory limit may have no room for it"),
            _ => error,
        })?;
        *idle = Some(helper);
        if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) }
    }
}

impl Helper {
    fn start(holder: u32) -> io::Result<Self> {
        let cgroups = ContainerView::by(holder.cast_signed()).map_err(io::Error::other)?.cgroups();
        let (socket, theirs) = UnixStream::pair()?;
        socket.set_read_timeout(Some(scaled(QUICK)))?;
        let helper = Self { process: helpers::allocate().stdin(OwnedFd::from(theirs)).spawn()?, socket };
        let pid = helper.process.id();
        // At the limit the kernel kills the helper, and not CRIU or the holder.
        fs::write(format!("/proc/{pid}/oom_score_adj"), "1000")?;
        for cgroup in cgroups.iter().filter(|cgroup| cgroup.join("memory.stat").exists()) {
            fs::write(cgroup.join("cgroup.procs"), pid.to_string())?;
        }
        Ok(helper)
    }

    fn ask(&self, file: &File, extent: Extent) -> io::Result<i32> {
        let (mut space, files) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [file.as_fd()]);
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        let (request, mut errno) = ([extent.offset, extent.length].map(u64::to_ne_bytes), [0; 4]);
        sendmsg(&self.socket, &[IoSlice::new(request.as_flattened())], &mut control, SendFlags::NOSIGNAL)?;
        (&self.socket).read_exact(&mut errno)?;
        Ok(i32::from_ne_bytes(errno))
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// The helper's side: answers requests on its standard input, until the site hangs up.
pub fn serve_allocations() -> io::Result<()> {
    let socket = io::stdin();
    loop {
        let (mut space, mut request) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [[0; 8]; 2]);
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&socket, &mut [IoSliceMut::new(request.as_flattened_mut())], &mut control, RecvFlags::WAITALL)?;
        let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() else { return Ok(()) };
        let [offset, length] = request.map(u64::from_ne_bytes);
        let done = files.try_for_each(|file| fallocate(file, FallocateFlags::KEEP_SIZE, offset, length));
        send(&socket, &done.err().map_or(0, |errno| errno.raw_os_error()).to_ne_bytes(), SendFlags::NOSIGNAL)?;
    }
}
