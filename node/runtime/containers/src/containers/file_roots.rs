//! Opens the root directory of a container, or of one of its volumes, for a copy.

use std::path::{Path, PathBuf};

use godwit_copy::FileRoot;
use godwit_options::is_path_volume;
use godwit_protocol::ContainerId;

use super::Containers;
use crate::migration::process::Init;
use crate::{ErrorKind, State};

impl Containers {
    pub(super) async fn open_file_root(
        &self,
        container: ContainerId,
        volume: Option<String>,
        path: PathBuf,
    ) -> Result<(FileRoot, PathBuf), ErrorKind> {
        self.check_not_asleep(container)?;
        let found = self.expect(container).await?;
        let (options, path) = (found.spec()?.deploy.options, Path::new("/").join(path));
        let open = |root: &Path, is_path| FileRoot::open(root, is_path).map_err(ErrorKind::io("open", root));
        let named = |name: &String| {
            let its = found.volumes.iter().find(|(at, _)| Some(at) == options.named_volumes.get(name));
            let (_, root) = its.ok_or_else(|| ErrorKind::Unsupported("the container has no such volume".into()))?;
            open(root, is_path_volume(name))
        };
        if let Some(name) = &volume {
            return Ok((named(name)?, path));
        }
        if let Some(pid) = found.pid.filter(|_| found.state == State::Running) {
            let init = Init::of(pid)?;
            let root = open(Path::new(&format!("/proc/{pid}/root")), false)?;
            // A process of the host may have been given the number meanwhile.
            let is_same = self.expect(container).await?.pid == Some(pid) && Init::of(pid)? == init;
            return if is_same { Ok((root, path)) } else { Err(ErrorKind::NotRunning) };
        }
        // Only a running container's layer is mounted. The innermost volume counts, and of two at one path the named one.
        let anonymous = found.volumes.iter().filter(|(at, _)| !options.named_volumes.values().any(|its| its == at));
        let all = anonymous.map(|(at, root)| (at, open(root, false)));
        let all = all.chain(options.mounted_volumes().map(|(at, name)| (at, named(name))));
        let around = all.filter_map(|(at, root)| Some((at.len(), root, path.strip_prefix(at).ok()?)));
        let (_, root, inside) = around.max_by_key(|(depth, ..)| *depth).ok_or(ErrorKind::NotRunning)?;
        Ok((root?, inside.to_owned()))
    }
}
