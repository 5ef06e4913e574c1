//! The protocol between a holder and its client: one protobuf packet per request, and one per reply.

use std::path::Path;

use super::super::{Criu, Dump, Error};

/// A request to the holder.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Call {
    /// The request's timeout, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub within_ms: u64,
    #[prost(oneof = "Operation", tags = "2, 3, 4, 5, 6, 7, 8, 9")]
    pub operation: Option<Operation>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(super) enum Operation {
    /// Start a CRIU process.
    #[prost(message, tag = "2")]
    Prepare(Program),
    /// Run the part of the dump that needs no freeze.
    #[prost(message, tag = "3")]
    Ready(DumpCall),
    #[prost(message, tag = "4")]
    Status(()),
    #[prost(message, tag = "5")]
    Commit(()),
    #[prost(message, tag = "6")]
    Abort(()),
    /// Exit the holder. Refused while a dump is held.
    #[prost(message, tag = "7")]
    Quit(()),
    /// Freeze and dump the tasks, and hold the dump.
    #[prost(message, tag = "8")]
    Hold(()),
    /// Freeze the tasks ahead of `Hold`.
    #[prost(message, tag = "9")]
    Freeze(()),
}

/// The wire form of [`Criu`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Program {
    #[prost(string, tag = "1")]
    pub path: String,
    /// Paths of the namespaces that CRIU enters. It inherits all others from the holder.
    #[prost(string, repeated, tag = "2")]
    pub namespaces: Vec<String>,
}

impl TryFrom<&Criu> for Program {
    type Error = Error;

    fn try_from(criu: &Criu) -> Result<Self, Error> {
        let namespaces = criu.namespaces().iter().map(|path| text(path)).collect::<Result<_, _>>()?;
        Ok(Self { path: text(criu.program())?, namespaces })
    }
}

impl From<Program> for Criu {
    fn from(program: Program) -> Self {
        Self::at(program.path).in_namespaces(program.namespaces)
    }
}

/// The wire form of [`Dump`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DumpCall {
    #[prost(uint32, tag = "1")]
    pub pid: u32,
    #[prost(string, tag = "2")]
    pub images: String,
    #[prost(string, tag = "3")]
    pub work: String,
    #[prost(bool, tag = "4")]
    pub lazy: bool,
    #[prost(string, repeated, tag = "5")]
    pub external: Vec<String>,
    #[prost(uint32, tag = "6")]
    pub ghost_limit: u32,
    #[prost(string, repeated, tag = "7")]
    pub skipped: Vec<String>,
}

/// The state of the holder's dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Phase {
    /// Nothing was dumped yet.
    Idle = 0,
    Held = 1,
    /// The tasks were sent SIGKILL, but some have not exited yet.
    Killed = 2,
    Committed = 3,
    Aborted = 4,
}

/// The holder's reply to any request.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Reply {
    /// The phase is `required`, so that no reply encodes to an empty packet, which would read as end of file.
    #[prost(enumeration = "Phase", required, tag = "1")]
    pub phase: i32,
    /// The processes of the held dump, the root first.
    #[prost(uint32, repeated, tag = "2")]
    pub pids: Vec<u32>,
    #[prost(bool, tag = "3")]
    pub criu_lives: bool,
    /// The error message if the request failed; empty on success.
    #[prost(string, tag = "4")]
    pub failure: String,
}

impl TryFrom<&Dump> for DumpCall {
    type Error = Error;

    fn try_from(dump: &Dump) -> Result<Self, Error> {
        Ok(Self {
            pid: dump.pid,
            images: text(&dump.images)?,
            work: text(&dump.work)?,
            lazy: dump.lazy,
            external: dump.external.clone(),
            skipped: dump.skipped.clone(),
            ghost_limit: dump.ghost_limit,
        })
    }
}

impl From<DumpCall> for Dump {
    fn from(call: DumpCall) -> Self {
        Self {
            pid: call.pid,
            images: call.images.into(),
            work: call.work.into(),
            lazy: call.lazy,
            external: call.external,
            skipped: call.skipped,
            ghost_limit: call.ghost_limit,
        }
    }
}

pub(super) fn text(path: &Path) -> Result<String, Error> {
    path.to_str().map(str::to_owned).ok_or_else(|| Error::Name { path: path.into() })
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_program_arrives_with_its_namespaces() {
        for criu in [Criu::at("/usr/sbin/criu"), Criu::at("criu").in_namespaces(["/proc/7/ns/net", "/proc/7/ns/uts"])] {
            let call = Call { within_ms: 1, operation: Some(Operation::Prepare(Program::try_from(&criu).unwrap())) };
            let Some(Operation::Prepare(arrived)) = Call::decode(&*call.encode_to_vec()).unwrap().operation else {
                panic!()
            };
            let arrived = Criu::from(arrived);
            assert_eq!((arrived.program(), arrived.namespaces()), (criu.program(), criu.namespaces()));
        }
    }

    #[test]
    fn a_dump_arrives_as_it_was_asked_for() {
        let dump = Dump {
            pid: 7,
            images: "/images".into(),
            work: "/work".into(),
            lazy: true,
            external: vec!["net[4026531840]:net".into()],
            skipped: vec!["/proc/kcore".into()],
            ghost_limit: 1 << 28,
        };
        let call = Call { within_ms: 5000, operation: Some(Operation::Ready(DumpCall::try_from(&dump).unwrap())) };
        let Some(Operation::Ready(arrived)) = Call::decode(&*call.encode_to_vec()).unwrap().operation else { panic!() };
        assert_eq!(Dump::from(arrived), dump);
    }
}
