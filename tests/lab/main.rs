//! Tests with real sites and container engines, in labs that they create. They are one binary, because each would link
//! the whole node.

mod admission;
mod applications;
mod backup;
mod cases;
mod chaos;
mod compose;
mod dashboard;
mod defaults;
mod disk;
mod failover;
mod failures;
mod faults;
mod files;
mod guests;
mod guide;
mod images;
mod itself;
mod joining;
mod kill;
mod kubernetes;
mod meddling;
mod modes;
mod moves;
mod networks;
mod operators;
mod options;
mod output;
mod partition;
mod placement;
mod protection;
mod reads;
#[path = "../local/registrar.rs"]
mod registrar;
mod repairs;
mod routers;
mod runc;
mod runtime;
mod services;
mod shared;
mod stock;
mod takeovers;
mod upgrade;
mod vehicles;
mod warm;
