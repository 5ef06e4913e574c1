//! The operator key and the site's mandate, both optional, in files beside the site's key.

use std::io;
use std::path::{Path, PathBuf};

use ed25519_dalek::SigningKey;
use godwit_protocol::operator::{Mandate, Realm};
use godwit_protocol::{Forged, MeshId, Signed, SiteId, Verified};

use super::key::{self, BadKey};

/// What a site holds of its operator.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The operator's secret key. Only the site that created it has it, unless it was copied.
    pub key: Option<SigningKey>,
    /// The operator's mandate for this site.
    pub mandate: Option<Verified<Mandate>>,
}

/// Why the operator's files are of no use.
#[derive(Debug, thiserror::Error)]
pub enum BadCredentials {
    /// The key file.
    #[error(transparent)]
    Key(#[from] BadKey),
    /// The mandate cannot be read or parsed.
    #[error("read the mandate {0}; remove it to run this site without an operator")]
    Read(PathBuf, #[source] io::Error),
    /// The mandate is altered, or of another mesh.
    #[error("the mandate {0} is not valid in this mesh; remove it to run this site without an operator")]
    Forged(PathBuf, #[source] Forged),
}

/// The operator's key file, given the site's.
#[must_use]
pub fn key_path(site_key: &Path) -> PathBuf {
    site_key.with_file_name("operator.key")
}

/// The mandate's file, given the site's key file.
#[must_use]
pub fn mandate_path(site_key: &Path) -> PathBuf {
    site_key.with_file_name("mandate.json")
}

impl Credentials {
    /// Reads the files that exist. A site with the operator key signs its own mandate; a mandate for another site is ignored.
    ///
    /// # Errors
    /// [`BadCredentials`] names the file that exists and is of no use.
    pub fn load(site_key: &Path, mesh: &MeshId, site: SiteId) -> Result<Self, BadCredentials> {
        let path = key_path(site_key);
        if path.exists() {
            let key = key::read(&path)?;
            let mandate = Signed::sign(mesh, &key, Mandate { site, commands: true }).ok();
            return Ok(Self { key: Some(key), mandate });
        }
        let path = mandate_path(site_key);
        let signed: Signed<Mandate> = match super::json::read(&path) {
            Ok(Some(signed)) => signed,
            Ok(None) => return Ok(Self::default()),
            Err(error) => return Err(BadCredentials::Read(path, error)),
        };
        let mandate = signed.verify(mesh).map_err(|error| BadCredentials::Forged(path, error))?;
        Ok(Self { key: None, mandate: Some(mandate).filter(|mandate| mandate.body.site == site) })
    }

    /// The scope of this site's tenant names.
    #[must_use]
    pub fn realm(&self, site: SiteId) -> Realm {
        self.mandate.as_ref().map_or(Realm::Site(site), |mandate| Realm::Operator(mandate.author))
    }
}
