//! The calls of `TCP_REPAIR`. A socket in repair mode connects and closes without sending a packet.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use libc::{IPPROTO_TCP, c_int};
use rustix::net::{RecvFlags, SendFlags, SocketFlags, SocketType, socket_with};

use super::wire::{ANSWER, Flow, scoped};
use crate::inventory::sockets;

/// The values of `TCP_REPAIR_QUEUE`.
#[derive(Clone, Copy)]
pub enum Queue {
    Receive = 1,
    Send = 2,
}

pub fn number(socket: &OwnedFd, level: c_int, option: c_int) -> io::Result<u32> {
    let mut value = [0; 4];
    sockets::get(socket.as_fd(), level, option, &mut value)?;
    Ok(u32::from_ne_bytes(value))
}

pub fn set_number(socket: &OwnedFd, level: c_int, option: c_int, value: u32) -> io::Result<()> {
    Ok(sockets::set(socket.as_fd(), level, option, &value.to_ne_bytes())?)
}

/// Sets a TCP option that consists of 32-bit numbers.
pub fn set(socket: &OwnedFd, option: c_int, values: &[u32]) -> io::Result<()> {
    let bytes: Vec<u8> = values.iter().flat_map(|value| value.to_ne_bytes()).collect();
    Ok(sockets::set(socket.as_fd(), IPPROTO_TCP, option, &bytes)?)
}

/// Enters repair mode, or leaves it without a window probe.
pub fn switch(socket: &OwnedFd, is_on: bool) -> io::Result<()> {
    set(socket, libc::TCP_REPAIR, &[if is_on { 1 } else { u32::MAX }])
}

pub fn select(socket: &OwnedFd, queue: Queue) -> io::Result<()> {
    set(socket, libc::TCP_REPAIR_QUEUE, &[queue as u32])
}

/// The sequence number at the end of a queue.
pub fn sequence(socket: &OwnedFd, queue: Queue) -> io::Result<u32> {
    select(socket, queue)?;
    number(socket, IPPROTO_TCP, libc::TCP_QUEUE_SEQ)
}

/// Sets the sequence numbers of a closed socket, and leaves its send queue selected.
pub fn set_sequences(socket: &OwnedFd, snd_nxt: u32, rcv_nxt: u32) -> io::Result<()> {
    [(Queue::Receive, rcv_nxt), (Queue::Send, snd_nxt)].into_iter().try_for_each(|(queue, seq)| {
        select(socket, queue)?;
        set(socket, libc::TCP_QUEUE_SEQ, &[seq])
    })
}

/// A new established socket in repair mode, with its send queue selected.
pub fn established(flow: Flow, snd_nxt: u32, rcv_nxt: u32, mss: u32) -> io::Result<OwnedFd> {
    let socket = socket_with(flow.family(), SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    // The segment size is computed when it connects. These are the bounds of the option.
    set(&socket, libc::TCP_MAXSEG, &[mss.clamp(88, 32_767)])?;
    switch(&socket, true)?;
    set_sequences(&socket, snd_nxt, rcv_nxt)?;
    rustix::net::bind(&socket, &scoped(flow.local)?)?;
    rustix::net::connect(&socket, &scoped(flow.peer)?)?;
    Ok(socket)
}

/// A copy of the receive queue.
pub fn unread(socket: &OwnedFd) -> io::Result<Vec<u8>> {
    let mut data = vec![0; usize::try_from(rustix::io::ioctl_fionread(socket)?).map_err(io::Error::other)?];
    if !data.is_empty() {
        select(socket, Queue::Receive)?;
        let (length, _) = rustix::net::recv(socket, &mut data[..], RecvFlags::PEEK | RecvFlags::DONTWAIT)?;
        data.truncate(length);
    }
    Ok(data)
}

/// Appends to the selected queue, or sends outside repair mode.
pub fn append(socket: &OwnedFd, mut data: &[u8]) -> io::Result<()> {
    while !data.is_empty() {
        data = &data[rustix::net::send(socket, data, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?..];
    }
    Ok(())
}

pub fn local_address(socket: &OwnedFd) -> io::Result<SocketAddr> {
    Ok(rustix::net::getsockname(socket)?.try_into()?)
}

/// Waits for the effect of a forged packet.
pub fn until(mut is_done: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
    let deadline = Instant::now() + scaled(ANSWER);
    while !is_done()? {
        if Instant::now() > deadline {
            return Err(io::Error::other("the kernel ignored a packet"));
        }
        std::thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}
