//! The operator key, the site's mandate and the list of replaced keys, all optional, in files beside the site's key.

use std::io;
use std::path::{Path, PathBuf};

use ed25519_dalek::SigningKey;
use godwit_protocol::operator::{Mandate, Realm};
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::{Forged, MeshId, OperatorId, Signed, SiteId, Verified};

use super::key::{self, BadKey};

/// What a site holds of its operator.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The operator's secret key. Only the site that created it has it, unless it was copied.
    pub key: Option<SigningKey>,
    /// The operator's mandate for this site.
    pub mandate: Option<Verified<Mandate>>,
    /// The operator keys whose successors this site's root has accepted, the oldest first.
    pub replaced: Vec<KeyReplacement>,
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
    /// The list of replaced keys cannot be read or parsed.
    #[error(
        "read the replaced operator keys {0}; restore the file, because without it this site would obey them again"
    )]
    Replaced(PathBuf, #[source] io::Error),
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

/// The file of replaced operator keys, given the site's key file.
pub fn replaced_path(site_key: &Path) -> PathBuf {
    site_key.with_file_name("replaced-operators.json")
}

/// Makes the waiting key the operator key at `path`, whether or not this site has the old one.
pub fn install_next_key(path: &Path) -> Result<(), BadKey> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let installed = std::fs::rename(key::next_of(path), path).and_then(|()| std::fs::File::open(dir)?.sync_all());
    installed.map_err(|source| BadKey::Write { path: path.to_owned(), source })
}

impl Credentials {
    /// Reads the files that exist. A site with the operator key signs its own mandate. A replaced key, its mandate,
    /// and a mandate for another site are ignored.
    ///
    /// # Errors
    /// [`BadCredentials`] names the file that exists and is of no use.
    pub fn load(site_key: &Path, mesh: &MeshId, site: SiteId) -> Result<Self, BadCredentials> {
        let path = replaced_path(site_key);
        let replaced = super::json::read(&path).map_err(|error| BadCredentials::Replaced(path, error))?;
        let (this, path) = (Self { replaced: replaced.unwrap_or_default(), ..Self::default() }, key_path(site_key));
        let key = path.exists().then(|| key::read(&path)).transpose()?;
        if let Some(key) = key.filter(|key| !this.has_replaced(key.verifying_key().into())) {
            let mandate = Signed::sign(mesh, &key, Mandate { site, commands: true }).ok();
            return Ok(Self { key: Some(key), mandate, ..this });
        }
        let path = mandate_path(site_key);
        let signed: Signed<Mandate> = match super::json::read(&path) {
            Ok(Some(signed)) => signed,
            Ok(None) => return Ok(this),
            Err(error) => return Err(BadCredentials::Read(path, error)),
        };
        let mandate = signed.verify(mesh).map_err(|error| BadCredentials::Forged(path, error))?;
        let mandate = Some(mandate).filter(|mandate| mandate.body.site == site && !this.has_replaced(mandate.author));
        Ok(Self { mandate, ..this })
    }

    /// Whether this site has accepted a successor of an operator key.
    pub fn has_replaced(&self, key: OperatorId) -> bool {
        self.replaced.iter().any(|one| one.old == key)
    }

    /// The keys whose place `key` has taken, the oldest first.
    pub fn former_keys(&self, key: OperatorId) -> impl Iterator<Item = OperatorId> {
        self.replaced.iter().map(|one| one.old).filter(move |old| KeyReplacement::follow(&self.replaced, *old) == key)
    }

    /// The scope of this site's tenant names.
    #[must_use]
    pub fn realm(&self, site: SiteId) -> Realm {
        self.mandate.as_ref().map_or(Realm::Site(site), |mandate| Realm::Operator(mandate.author))
    }
}
