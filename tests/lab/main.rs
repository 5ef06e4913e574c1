//! Real sites with container engines, in labs that each test makes itself. One program: each links all of a site.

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
