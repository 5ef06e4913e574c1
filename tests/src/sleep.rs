//! Observes sleepers, and asks a workload over one connection that is silent in between.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;

use crate::wait::LONG;
use crate::{Mesh, Node};

impl Mesh {
    /// Waits until a container sleeps at this site, without an offer.
    ///
    /// # Errors
    /// When it does not.
    pub fn sleeps_at(&self, node: &Node, name: &str) -> Result<()> {
        self.until(&format!("{name} sleeps at {}", node.name), LONG, |_| {
            let line = node.line(name)?;
            ensure!(line["asleep"] == true && line["local"] == true && line["offer"].is_null(), "{line}");
            Ok(())
        })
    }

    /// Waits until exactly these sleepers are ready at a site. The guard of their pages is the last part of that.
    ///
    /// # Errors
    /// When they are not.
    pub fn keeps_ready(&self, node: &Node, names: &[&str]) -> Result<()> {
        let ids = names.iter().map(|name| Ok(node.container(name)?.container)).collect::<Result<Vec<_>>>()?;
        self.until(&format!("{names:?} are ready at {}", node.name), LONG, |_| {
            let guards = node.site().shell("find /run/godwit/containers -name guard.sock")?;
            ensure!(guards.lines().count() == ids.len() && ids.iter().all(|id| guards.contains(id)), "{guards}");
            Ok(())
        })
    }
}

/// A connection to a workload's HTTP port.
pub struct Kept(BufReader<TcpStream>);

impl Kept {
    /// Connects from the calling thread's network namespace.
    ///
    /// # Errors
    /// When it is refused, or gets no answer.
    pub fn connect(address: Ipv4Addr) -> std::io::Result<Self> {
        let stream = TcpStream::connect_timeout(&(address, 8080).into(), LONG)?;
        stream.set_read_timeout(Some(LONG))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// The answer to a request such as `GET /`.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn ask<T: DeserializeOwned>(&mut self, request: &str) -> Result<T> {
        self.0.get_mut().write_all(format!("{request} HTTP/1.1\r\nhost: workload\r\n\r\n").as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.0.read_line(&mut head).with_context(|| request.to_owned())? > 0, "{request}: closed");
        }
        let length = head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.context("no length")?];
        self.0.read_exact(&mut body)?;
        serde_json::from_slice(&body).with_context(|| String::from_utf8_lossy(&body).into_owned())
    }
}

impl Node {
    /// Connects from this site's host.
    ///
    /// # Errors
    /// When it is refused, or gets no answer.
    pub fn keep_connection(&self, address: &str) -> Result<Kept> {
        let (network, address) = (format!("/proc/{}/ns/net", self.site().init()?), address.parse()?);
        crate::vehicle::open_in(network.as_ref(), || Kept::connect(address))
    }
}
