//! Opens the files in which the released clients have saved their views.

use anyhow::{Context, Result, ensure};
use godwit_access::view::Anchor;
use godwit_client::files::{read_genesis, read_key};
use godwit_protocol::ClientId;

use crate::{V2, V3, V4, V5};

#[test]
fn each_releases_saved_view_opens_and_is_saved_again_whole() -> Result<()> {
    for release in [V2, V3, V4, V5] {
        let files = release.copy("lab/vehicle")?;
        let genesis = read_genesis(&files.path().join("genesis.toml"))?;
        let client = ClientId::from(read_key(&files.path().join("client.key"))?.verifying_key());
        let saved = release.bytes(&format!("lab/vehicle/{}-{}.directory", client.short(), genesis.mesh().short()))?;
        let (anchor, view) = Anchor::load(&genesis, client, &saved).context(release.0)?;
        ensure!(view.excerpt().enrollment(&client).is_some(), "{}", release.0);
        let (again, kept) = Anchor::load(&genesis, client, &anchor.save(&view)?)?;
        ensure!(again == anchor && kept.to_bytes()? == view.to_bytes()?, "{}", release.0);
    }
    Ok(())
}
