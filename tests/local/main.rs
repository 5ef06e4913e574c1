//! Tests with real sites as local processes, without engines. They are one binary, because each would link the whole
//! node.

mod audit;
mod campaign;
mod clients;
mod compose;
mod docs;
mod history;
mod joining;
mod keepers;
mod large;
mod layout;
mod loopback;
mod membership;
mod messages;
mod operators;
mod profiles;
mod progress;
mod reads;
mod rebuild;
mod requests;
mod routers;
mod seats;
mod syscalls;
mod tracked;
mod upgrade;
mod users;
