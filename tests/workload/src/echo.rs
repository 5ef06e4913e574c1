//! An echo service for thousands of connections: one thread and one epoll set, as a broker has.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::TcpListener;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

/// The listener's token. Connections count from 1.
const LISTENER: u64 = 0;

/// Returns each client's bytes to it. Ends only with an error of the listener or of epoll.
pub fn serve(listener: &TcpListener) -> io::Result<()> {
    let epoll = Epoll::new(EpollCreateFlags::empty())?;
    epoll.add(listener, EpollEvent::new(EpollFlags::EPOLLIN, LISTENER))?;
    let (mut clients, mut last_token) = (HashMap::new(), LISTENER);
    loop {
        let mut events = [EpollEvent::empty()];
        match epoll.wait(&mut events, EpollTimeout::NONE) {
            // A checkpoint interrupts the wait.
            Err(Errno::EINTR) => continue,
            ready => ready?,
        };
        let token = events[0].data();
        if let Some(client) = clients.get_mut(&token) {
            if !matches!(echo(client), Ok(1..)) {
                clients.remove(&token);
            }
        } else {
            let (client, _) = listener.accept()?;
            last_token += 1;
            epoll.add(&client, EpollEvent::new(EpollFlags::EPOLLIN, last_token))?;
            clients.insert(last_token, client);
        }
    }
}

fn echo(client: &mut (impl Read + Write)) -> io::Result<usize> {
    let mut bytes = [0; 64];
    let length = client.read(&mut bytes)?;
    client.write_all(&bytes[..length]).map(|()| length)
}
