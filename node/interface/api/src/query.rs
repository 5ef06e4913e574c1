//! The arguments of requests for an overview and for an upload.

use std::sync::Mutex;

use axum::body::Body;

use super::caller::Caller;
use super::error::{ApiProblem, Kind};

/// The reader of an overview.
#[derive(Clone, Debug)]
pub struct Audience {
    /// The user, to whose tenant the overview is confined.
    pub caller: Caller,
    /// Whether the containers are listed, or only counted.
    pub lists_containers: bool,
}

/// An image archive that is still to be received.
#[derive(Debug)]
pub struct Upload {
    /// The uploading user. The image is private to that user's tenant.
    pub caller: Caller,
    /// The image's name; taken from the archive if absent.
    pub name: Option<String>,
    /// The archive's declared length, in bytes.
    pub length: Option<u64>,
    /// The archive. The mutex only keeps this type `Sync`.
    pub body: Mutex<Body>,
}

impl Upload {
    /// The refusal of an archive that is larger than `limit` bytes.
    #[must_use]
    pub fn too_large(limit: u64) -> ApiProblem {
        ApiProblem::new(Kind::TooLarge, format!("the archive is larger than the site's limit of {} MiB", limit >> 20))
            .remedy("raise `upload_limit_mb`, or copy the archive to the site and run `godwit load` there")
    }
}
