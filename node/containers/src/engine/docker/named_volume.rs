//! Finds a volume that a user of Docker has made, such as Compose. It is only read.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bollard::errors::Error::DockerResponseServerError;
use bollard::query_parameters::ListContainersOptionsBuilder;
use bollard::{API_DEFAULT_VERSION, Docker};
use godwit_deadline::scaled;

use crate::ErrorKind;
use crate::blocking::QUICK;

pub struct NamedVolume {
    /// None for another driver's volume or a mount, whose files are there only while a container runs.
    pub directory: Option<PathBuf>,
    /// The names of the running and paused containers that use it.
    pub users: Vec<String>,
}

impl NamedVolume {
    pub async fn find(socket: &Path, name: &str) -> Result<Option<Self>, ErrorKind> {
        let unreachable = |error| ErrorKind::Unreachable(socket.to_owned(), error);
        let docker = Docker::connect_with_unix(&socket.to_string_lossy(), scaled(QUICK).as_secs(), API_DEFAULT_VERSION);
        let docker = docker.map_err(unreachable)?.negotiate_version().await.map_err(unreachable)?;
        let volume = match docker.inspect_volume(name).await {
            Err(DockerResponseServerError { status_code: 404, .. }) => return Ok(None),
            found => found?,
        };
        let options = ListContainersOptionsBuilder::new().filters(&HashMap::from([("volume", vec![name])])).build();
        let running = docker.list_containers(Some(options)).await?.into_iter();
        let users = running.filter_map(|one| one.names.and_then(|names| names.into_iter().next()).or(one.id));
        let is_plain = volume.driver == "local" && !volume.options.contains_key("device");
        Ok(Some(Self {
            directory: is_plain.then(|| volume.mountpoint.into()),
            users: users.map(|name| name.trim_start_matches('/').to_owned()).collect(),
        }))
    }
}
