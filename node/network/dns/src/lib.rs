//! A DNS server for the names of containers, on UDP and TCP. Sites run it for their containers, and vehicles for themselves.
//!
//! `NAME` and `NAME.godwit` resolve to a container's IPv4 address, and its addresses back to `NAME.godwit`. Other queries go to
//! the upstream servers unchanged. Without an answer from those the query is refused, so that the resolver asks its next server.
//!
//! Invariant: knows nothing of the ledger.

mod turns;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::time::timeout;

/// The port of DNS.
pub const PORT: u16 = 53;

/// The domain below which no query is passed on.
const DOMAIN: &str = ".godwit";

/// An address changes only when its container is deployed again.
const TTL_S: u32 = 5;

/// Queries by UDP in progress, and as many connections. Further ones are dropped.
const AT_ONCE: usize = 512;

/// The time that one upstream server gets. Resolvers wait 5 s for this one.
const UPSTREAM: Duration = Duration::from_secs(2);

/// The time for which a TCP connection may be idle.
const IDLE: Duration = Duration::from_secs(10);

const DATAGRAM_MAX: usize = 4096;

/// The names that a server knows.
pub trait Names: Send + Sync + 'static {
    /// Whether this address may ask at all.
    fn admits(&self, asker: IpAddr) -> bool;

    /// The addresses that a name in lower case has for the asker; empty if it is no container's.
    fn resolve(&self, asker: IpAddr, name: &str) -> impl Future<Output = Vec<Ipv4Addr>> + Send;

    /// Whether reverse queries for this address are answered here, and never passed on.
    fn is_own(&self, _address: IpAddr) -> bool {
        false
    }

    /// The name that an address has for the asker.
    fn name_at(&self, _asker: IpAddr, _address: IpAddr) -> Option<String> {
        None
    }

    /// Whether the asker's queries for other names are passed on.
    fn forwards_for(&self, _asker: IpAddr) -> bool {
        true
    }

    /// The servers for all other names.
    fn upstream(&self) -> Vec<SocketAddr>;

    /// The servers that an asker has in place of those, each with an unconnected socket that does not block.
    fn own_upstream(
        &self,
        _asker: IpAddr,
        _by_tcp: bool,
    ) -> impl Future<Output = Option<Vec<(SocketAddr, OwnedFd)>>> + Send {
        std::future::ready(None)
    }
}

/// A server's sockets.
#[derive(Debug)]
pub struct Server {
    udp: Arc<UdpSocket>,
    tcp: TcpListener,
}

impl Server {
    /// Binds both sockets.
    ///
    /// # Errors
    /// If the address is taken, or is not this host's.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let udp = UdpSocket::bind(address).await?;
        Ok(Self { tcp: TcpListener::bind(udp.local_addr()?).await?, udp: Arc::new(udp) })
    }

    /// Answers queries until it is dropped.
    pub async fn run(self, names: impl Names) {
        let (names, queries, connections) = (Arc::new(names), turns::Turns::default(), turns::Turns::default());
        let turn = |of: &turns::Turns, asker: SocketAddr| of.take(asker.ip()).filter(|_| names.admits(asker.ip()));
        let mut buffer = vec![0; DATAGRAM_MAX];
        loop {
            tokio::select! {
                Ok((length, asker)) = self.udp.recv_from(&mut buffer) => {
                    let Some(turn) = turn(&queries, asker) else { continue };
                    let (names, udp, query) = (Arc::clone(&names), Arc::clone(&self.udp), buffer[..length].to_vec());
                    tokio::spawn(async move {
                        if let Some(response) = answer(&*names, asker.ip(), &query, false).await {
                            drop(udp.send_to(&response, asker).await);
                        }
                        drop(turn);
                    });
                }
                Ok((stream, asker)) = self.tcp.accept() => {
                    let (Some(turn), names) = (turn(&connections, asker), Arc::clone(&names)) else { continue };
                    tokio::spawn(async move { drop((converse(&*names, asker.ip(), stream).await, turn)) });
                }
                else => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
}

async fn converse(names: &impl Names, asker: IpAddr, mut stream: TcpStream) -> io::Result<()> {
    loop {
        let query = timeout(IDLE, read_message(&mut stream)).await??;
        let Some(response) = answer(names, asker, &query, true).await else { return Ok(()) };
        timeout(IDLE, write_message(&mut stream, &response)).await??;
    }
}

async fn answer(names: &impl Names, asker: IpAddr, bytes: &[u8], by_tcp: bool) -> Option<Vec<u8>> {
    let request = Message::from_vec(bytes).ok().filter(|it| it.metadata.message_type == MessageType::Query)?;
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.recursion_available = true;
    let ([query], OpCode::Query) = (&request.queries[..], request.metadata.op_code) else {
        response.metadata.response_code = ResponseCode::NotImp;
        return response.to_vec().ok();
    };
    response.add_query(query.clone());
    if let Some(address) = query.name().parse_arpa_name().ok().map(|net| net.addr()).filter(|it| names.is_own(*it)) {
        response.metadata.authoritative = true;
        match names.name_at(asker, address).and_then(|name| Name::from_ascii(format!("{name}{DOMAIN}.")).ok()) {
            Some(name) if query.query_type() == RecordType::PTR => {
                response.add_answer(Record::from_rdata(query.name().clone(), TTL_S, RData::PTR(PTR(name))));
            }
            Some(_) => {}
            None => response.metadata.response_code = ResponseCode::NXDomain,
        }
        return response.to_vec().ok();
    }
    let full = query.name().to_ascii().to_lowercase();
    let full = full.trim_end_matches('.');
    let name = full.strip_suffix(DOMAIN).unwrap_or(full);
    let addresses = names.resolve(asker, name).await;
    if addresses.is_empty() && name == full {
        let servers: Vec<_> = match names.own_upstream(asker, by_tcp).await {
            Some(own) => own.into_iter().map(|(server, socket)| (server, Some(socket))).collect(),
            None if names.forwards_for(asker) => names.upstream().into_iter().map(|server| (server, None)).collect(),
            None => Vec::new(),
        };
        for (server, socket) in servers {
            if let Ok(Ok(passed)) = timeout(UPSTREAM, forward(server, socket, bytes, by_tcp)).await {
                return Some(passed);
            }
        }
    }
    if addresses.is_empty() {
        let is_ours = name != full || !name.contains('.');
        response.metadata.response_code = if is_ours { ResponseCode::NXDomain } else { ResponseCode::Refused };
    } else if (query.query_class(), query.query_type()) == (DNSClass::IN, RecordType::A) {
        let record = |address: Ipv4Addr| Record::from_rdata(query.name().clone(), TTL_S, RData::A(address.into()));
        response.add_answers(addresses.into_iter().take(16).map(record));
    }
    response.metadata.authoritative = response.metadata.response_code != ResponseCode::Refused;
    response.to_vec().ok()
}

async fn forward(server: SocketAddr, socket: Option<OwnedFd>, query: &[u8], by_tcp: bool) -> io::Result<Vec<u8>> {
    if by_tcp {
        let mut stream = match socket {
            Some(socket) => TcpSocket::from_std_stream(socket.into()).connect(server).await?,
            None => TcpStream::connect(server).await?,
        };
        write_message(&mut stream, query).await?;
        return read_message(&mut stream).await;
    }
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = match socket {
        Some(socket) => UdpSocket::from_std(socket.into())?,
        None => UdpSocket::bind((any, 0)).await?,
    };
    let mut buffer = vec![0; DATAGRAM_MAX];
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        let length = socket.recv(&mut buffer).await?;
        // The first two bytes are the query's id.
        if buffer[..length].starts_with(&query[..2]) {
            return Ok(buffer[..length].to_vec());
        }
    }
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// The name servers in the text of a `resolv.conf`.
#[must_use]
pub fn name_servers(resolv_conf: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    resolv_conf.lines().filter_map(server).collect()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;

    use super::*;

    struct One(&'static str, Vec<SocketAddr>);

    impl Names for One {
        fn admits(&self, _: IpAddr) -> bool {
            true
        }

        async fn resolve(&self, _: IpAddr, name: &str) -> Vec<Ipv4Addr> {
            Vec::from_iter((name == self.0).then_some(Ipv4Addr::new(10, 77, 0, 9)))
        }

        fn upstream(&self) -> Vec<SocketAddr> {
            self.1.clone()
        }
    }

    async fn serve(names: One) -> SocketAddr {
        let server = Server::bind((Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let address = server.udp.local_addr().unwrap();
        tokio::spawn(server.run(names));
        address
    }

    #[tokio::test]
    async fn own_names_are_answered_and_others_are_passed_on() {
        let upstream = serve(One("outside.example", Vec::new())).await;
        let server = serve(One("my_db", vec![upstream])).await;
        let cases = [
            ("My_Db.", RecordType::A, ResponseCode::NoError, 1),
            ("my_db.godwit.", RecordType::A, ResponseCode::NoError, 1),
            ("my_db.", RecordType::AAAA, ResponseCode::NoError, 0),
            ("outside.example.", RecordType::A, ResponseCode::NoError, 1),
            ("outside.example.godwit.", RecordType::A, ResponseCode::NXDomain, 0),
            ("other.", RecordType::A, ResponseCode::NXDomain, 0),
            ("other.example.", RecordType::A, ResponseCode::Refused, 0),
        ];
        for (name, kind, code, answers) in cases {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
            for by_tcp in [false, true] {
                let response =
                    Message::from_vec(&forward(server, None, &query.to_vec().unwrap(), by_tcp).await.unwrap()).unwrap();
                assert_eq!((response.metadata.response_code, response.answers.len()), (code, answers), "{name}");
            }
        }
        assert_eq!(answer(&One("", Vec::new()), Ipv4Addr::LOCALHOST.into(), b"\0", false).await, None);
    }
}
