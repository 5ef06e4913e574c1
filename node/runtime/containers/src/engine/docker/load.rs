//! Loads an image from an operator's archive into Docker.

use std::path::PathBuf;

use bollard::query_parameters::{ImportImageOptions, TagImageOptionsBuilder};
use futures::TryStreamExt;
use godwit_protocol::ImageId;
use tokio_util::io::ReaderStream;

use super::DockerRuntime;
use crate::ErrorKind;

impl DockerRuntime {
    /// As `docker load` does, and names it.
    pub(super) async fn load(
        &self,
        archive: PathBuf,
        name: Option<String>,
    ) -> Result<(ImageId, Vec<String>), ErrorKind> {
        let file = tokio::fs::File::open(&archive).await.map_err(ErrorKind::io("open", &archive))?;
        let pieces = ReaderStream::with_capacity(file, 1 << 20);
        let options = ImportImageOptions { quiet: true, ..ImportImageOptions::default() };
        let output = self.docker.import_image_stream(options, pieces, None);
        let output: Vec<String> = output.map_ok(|info| info.stream.unwrap_or_default()).try_collect().await?;
        let (id, mut names) = loaded(&output.concat());
        let Some(first) = id.as_ref().or(names.first()) else {
            return Err(ErrorKind::Archive { path: archive, why: "the engine found no image in it".into() });
        };
        let image = self.obtain_image(first).await?;
        if let Some(name) = name {
            self.tag(image, &name).await?;
            names = vec![name];
        }
        Ok((image, names))
    }

    pub(super) async fn tag(&self, image: ImageId, name: &str) -> Result<(), ErrorKind> {
        let (repository, tag) = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((name, "latest"));
        let options = TagImageOptionsBuilder::new().repo(repository).tag(tag).build();
        Ok(self.docker.tag_image(&self.expect_image(image).await?.id, Some(options)).await?)
    }
}

/// The id, or the names, of what the engine says it has loaded.
fn loaded(output: &str) -> (Option<String>, Vec<String>) {
    let after =
        |words: &str| output.lines().filter_map(|line| Some(line.strip_prefix(words)?.trim().to_owned())).collect();
    let ids: Vec<String> = after("Loaded image ID: ");
    (ids.into_iter().next(), after("Loaded image: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_loaded_is_what_the_engine_says() {
        assert_eq!(loaded("Loaded image: redis:7\nLoaded image: redis:latest\n").1, ["redis:7", "redis:latest"]);
        assert_eq!(loaded("Loaded image ID: sha256:ab\n"), (Some("sha256:ab".into()), Vec::new()));
        assert_eq!(loaded(""), (None, Vec::new()));
    }
}
