//! Tests with real sites and container engines, in labs that they create. They are one binary, because each would link
//! the whole node.

mod applications;
mod failures;
mod faults;
mod files;
mod guide;
mod images;
mod itself;
mod kill;
mod meddling;
mod modes;
mod moves;
mod networks;
mod output;
mod partition;
mod routers;
mod runc;
mod runtime;
mod shared;
mod stock;
mod upgrade;
mod vehicles;
mod warm;
