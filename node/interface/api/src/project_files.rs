//! Keeps the Compose file that a run has applied, so that the dashboard can open it for the next update.
//!
//! Invariant: no value of the `.env` file is stored.
//! Invariant: a file belongs to the containers of its run, so a later project or tenant of the same name does not get it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;
use godwit_protocol::{ContainerId, Hash};
use serde::{Deserialize, Serialize};

use super::SiteHandle;
use super::caller::{Caller, UserRole};
use super::error::{ApiProblem, Kind};
use super::view::{AppliedFile, ContainerView};

/// The revision of each container of a project.
type Revisions = BTreeMap<ContainerId, u32>;

/// A file as it is stored.
#[derive(Serialize, Deserialize)]
pub(super) struct KeptFile {
    file: AppliedFile,
    /// The role of the user who applied it, and whether that was a tenant's user.
    role: UserRole,
    is_by_tenant: bool,
    revisions: Revisions,
}

/// The place of one project's file.
pub(super) struct ProjectSlot {
    site: SiteHandle,
    directory: PathBuf,
    project: String,
    tenant: Option<String>,
}

fn read(path: &Path) -> Option<KeptFile> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// The containers that a stored file belongs to.
pub fn containers_of(path: &Path) -> Option<Vec<ContainerId>> {
    read(path).map(|kept| kept.revisions.into_keys().collect())
}

impl ProjectSlot {
    pub const fn new(site: SiteHandle, directory: PathBuf, project: String, tenant: Option<String>) -> Self {
        Self { site, directory, project, tenant }
    }

    fn path(&self) -> PathBuf {
        let name = format!("{}/{}", self.tenant.as_deref().unwrap_or_default(), self.project);
        self.directory.join(Hash::of_parts("godwit/project-file", &[name.as_bytes()]).to_string())
    }

    async fn revisions(&self) -> Result<Revisions, ApiProblem> {
        let is_its = |one: &ContainerView| {
            !one.foreign && one.tenant == self.tenant && one.project.as_ref() == Some(&self.project)
        };
        Ok(self
            .site
            .reads
            .containers()
            .await?
            .into_iter()
            .filter(is_its)
            .map(|one| (one.container, one.revision))
            .collect())
    }

    /// The stored file, if one of its containers is left.
    pub async fn load(&self) -> Result<Option<KeptFile>, ApiProblem> {
        let present = self.revisions().await?;
        let kept = read(&self.path()).filter(|kept| kept.revisions.keys().any(|id| present.contains_key(id)));
        Ok(kept.map(|mut kept| {
            kept.file.outdated |= kept.revisions != present;
            kept
        }))
    }

    /// The file for a caller who may see the project. It can hold more secrets than the containers show, so its reader needs all
    /// rights of the user who applied it.
    pub async fn show(&self, caller: &Caller) -> Result<AppliedFile, ApiProblem> {
        let kept = self.load().await?.ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, format!("this site keeps no file of the project `{}`", self.project))
                .remedy("use your own copy: a site keeps none from `godwit apply`, or from another site's dashboard")
        })?;
        if caller.role < kept.role || caller.tenant.is_some() && !kept.is_by_tenant {
            return Err(ApiProblem::new(Kind::Forbidden, "a user with more rights has applied the project's file")
                .remedy("use your own copy, or ask an admin of this site"));
        }
        Ok(kept.file)
    }

    /// Stores the file that a run has applied, or else carries the earlier one over to the containers that the run has left.
    pub async fn save(
        self,
        applied: Option<AppliedFile>,
        by: &Caller,
        earlier: Option<KeptFile>,
    ) -> Result<(), ApiProblem> {
        let revisions = self.revisions().await?;
        let kept = match (applied, earlier) {
            (Some(file), _) => KeptFile { file, role: by.role, is_by_tenant: by.tenant.is_some(), revisions },
            (None, Some(mut kept)) => {
                kept.file.outdated |= kept.revisions != revisions;
                KeptFile { revisions, ..kept }
            }
            (None, None) => return Ok(()),
        };
        let write = move || -> io::Result<()> {
            if kept.revisions.is_empty() {
                drop(fs::remove_file(self.path()));
                return Ok(());
            }
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            godwit_os::file::write(&self.path(), serde_json::to_vec(&kept)?, WriteOptions::DURABLE.mode(0o600))
        };
        let written = tokio::task::spawn_blocking(write).await.map_err(|error| ApiProblem::failed(&error))?;
        written.map_err(|error| ApiProblem::failed(&error))
    }
}
