//! A client of one container: a thread that writes numbers over one TCP connection, and records the answers.

use std::io::{self, BufRead, BufReader, ErrorKind, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, connect, socket};

use super::history::{Break, ClientHistory, List, Span, Write};
use super::lock;
use super::services::{PAUSE, SERVICES};
use super::site::ChaosSite;
use crate::Lab;
use crate::protection::now_ms;
use crate::vehicle::{Vehicle, open_in};

/// The workload's port.
const PORT: u16 = 8080;

/// An impatient client reconnects after this long without an answer, so TCP's backoff hides no recovery.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The time that a container has to send its whole list.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// The next value to write. No two writes of a process have the same.
static NEXT_VALUE: AtomicU64 = AtomicU64::new(1);

/// The network in which a client runs.
#[derive(Clone, Copy)]
pub enum Side<'a> {
    /// On a site's host, so it stays with that site in a cut.
    Site(&'a ChaosSite),
    /// Outside the mesh, with one site as its router.
    Backbone(&'a Lab),
    Vehicle(&'a Vehicle),
}

impl Side<'_> {
    fn name(self) -> String {
        match self {
            Self::Site(site) => site.node.name.clone(),
            Self::Backbone(_) => "backbone".to_owned(),
            Self::Vehicle(_) => "vehicle".to_owned(),
        }
    }

    fn connect(self, to: Ipv4Addr) -> Result<BufReader<TcpStream>> {
        let open = || Ok(socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?);
        let (socket, from) = match self {
            // Unbound, a connection to a local container would come from the gateway's address, which every site has.
            Self::Site(site) => {
                let network = site.network().context("the site is off")?;
                (open_in(Path::new(&network), open)?, site.node.site().address().parse()?)
            }
            Self::Backbone(lab) => {
                (open_in(Path::new(&format!("/run/netns/godwit-{}", lab.name())), open)?, Ipv4Addr::UNSPECIFIED)
            }
            Self::Vehicle(vehicle) => (vehicle.open(open)?, vehicle.address),
        };
        let stream = TcpStream::from(socket);
        // The write timeout also bounds `connect`.
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        bind(stream.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(from, 0)))?;
        connect(stream.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(to, PORT)))?;
        Ok(BufReader::new(stream))
    }

    /// Asks a container for its list.
    pub fn list(self, address: Ipv4Addr) -> Result<List> {
        let (mut connection, mut json) = (self.connect(address)?, String::new());
        connection.get_ref().set_read_timeout(Some(LIST_TIMEOUT))?;
        connection.get_mut().write_all(b"list\n")?;
        connection.read_line(&mut json)?;
        Ok(serde_json::from_str(&json)?)
    }
}

pub struct Client<'a> {
    pub side: Side<'a>,
    /// The container's position among the services.
    pub service: usize,
    /// A repeated restore may change it.
    pub address: &'a Mutex<Ipv4Addr>,
    pub patient: bool,
    /// The time at which the latest acknowledged write was sent.
    pub acknowledged_ms: AtomicU64,
}

impl Client<'_> {
    /// Writes until `stop` is set.
    pub fn run(&self, stop: &AtomicBool) -> ClientHistory {
        let mut history = ClientHistory { side: self.side.name(), patient: self.patient, ..ClientHistory::default() };
        while !stop.load(Relaxed) {
            let address = *lock(self.address);
            if let Ok(connection) = self.side.connect(address) {
                let before = history.writes.len();
                let goes_on = || !stop.load(Relaxed) && *lock(self.address) == address;
                let ended = self.converse(connection, &goes_on, &mut history.writes);
                if let (Err(error), Some(last)) = (ended, history.writes[before..].last()) {
                    let span = Span::new(last.span.from_ms, now_ms());
                    history.breaks.push(Break { span, error: error.to_string() });
                }
            }
            thread::sleep(PAUSE);
        }
        history
    }

    /// Uses one connection until it fails, which is an error, or until the client leaves it.
    fn converse(
        &self,
        mut stream: BufReader<TcpStream>,
        goes_on: &impl Fn() -> bool,
        writes: &mut Vec<Write>,
    ) -> io::Result<()> {
        while goes_on() {
            let (value, sent_ms) = (NEXT_VALUE.fetch_add(1, Relaxed), now_ms());
            stream.get_mut().write_all(format!("{value}\n").as_bytes())?;
            let Some(answer) = self.read_answer(&mut stream, goes_on)? else { break };
            if answer != "refused\n" {
                let write = parse(&answer, Span::new(sent_ms, now_ms())).filter(|write| write.value == value);
                writes.push(write.ok_or_else(|| io::Error::other(format!("{value} was answered by {answer:?}")))?);
                self.acknowledged_ms.store(sent_ms, Relaxed);
            }
            thread::sleep(SERVICES[self.service].pause());
        }
        Ok(())
    }

    /// None if the client gives up.
    fn read_answer(
        &self,
        stream: &mut BufReader<TcpStream>,
        goes_on: &impl Fn() -> bool,
    ) -> io::Result<Option<String>> {
        let mut answer = String::new();
        loop {
            match stream.read_line(&mut answer) {
                Ok(0) => return Err(io::Error::other("the container has closed it")),
                Ok(_) => return Ok(Some(answer)),
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if self.patient && goes_on() => {}
                Err(_) => return Ok(None),
            }
        }
    }
}

fn parse(answer: &str, span: Span) -> Option<Write> {
    let numbers: Vec<u64> = answer.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
    let [value, index, instance, copy] = numbers[..] else { return None };
    Some(Write { span, value, index: index.try_into().ok()?, instance, copy })
}
