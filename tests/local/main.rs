//! Real sites as processes on this machine, without engines. One program: each links all of a site.

mod audit;
mod campaign;
mod loopback;
mod membership;
mod messages;
mod rebuild;
mod routers;
mod syscalls;
