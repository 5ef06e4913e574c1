//! An example service that profiles drivers' behaviour, and a simulated vehicle that uses it.
//!
//! The service keeps each driver's model only in memory, and knows nothing of Godwit. The README describes its protocol.

mod drive;
mod model;
mod service;

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::process::ExitCode;

const PORT: u16 = 7000;

const USAGE: &str = "usage: profiler serve [PORT]
       profiler drive ADDRESS:PORT DRIVER";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let ran = match arguments[..] {
        ["serve"] => Some(serve(PORT)),
        ["serve", port] => port.parse().ok().map(serve),
        ["drive", address, driver] => address.parse().ok().map(|address| drive::run(address, driver)),
        _ => None,
    };
    match ran {
        Some(Ok(())) => ExitCode::SUCCESS,
        Some(Err(error)) => {
            eprintln!("profiler: {error}");
            ExitCode::FAILURE
        }
        None => {
            eprintln!("{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn serve(port: u16) -> io::Result<()> {
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let (listener, socket) = (TcpListener::bind(address)?, UdpSocket::bind(address)?);
    println!("listening on port {port}, TCP and UDP");
    service::run(&listener, socket);
    Ok(())
}
