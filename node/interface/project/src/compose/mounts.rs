//! Reads a project's volumes, configs and secrets, and a service's use of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use godwit_options::{ConfigFile, DOCKER_SOCKET, RunOptions};

use super::Service;
use super::keys::{Findings, Keys, boolean};
use super::variables::Variables;
use crate::deployment::mounts::{self, Mount, MountList, MountSource, PathUser, ProjectPaths};
use crate::deployment::run_options::{as_secret, local_path, read_file, split};
use crate::terminal::input;

const DOCKER_API_OFFER: &str = "Docker's socket shows only one site, and gives root there even if it is bound read-only. With \
    `x-godwit: {docker_api: true}` the service reads the whole mesh in its place, without environments, and can move; `false` \
    silences this note";

/// What the top level of a project declares for its services.
pub(super) struct Declared<'a> {
    pub project: String,
    /// The directory of the first file.
    pub base: &'a Path,
    /// The default of a service's `copy_paths`.
    pub copies_paths: bool,
    /// Docker's names for the volumes that bind a path.
    binding_volumes: Vec<String>,
    /// Each volume's name in the mesh or the path that it binds, and whether it is external.
    volumes: BTreeMap<String, (MountSource, bool)>,
    /// By section and name. Each is read only if a service uses it.
    files: BTreeMap<(&'static str, String), Result<ConfigFile, String>>,
}

impl<'a> Declared<'a> {
    pub fn read(
        top: &mut Keys<'_>,
        project: &str,
        base: &'a Path,
        variables: &Variables,
        external: &[(String, PathBuf)],
    ) -> Self {
        let mut declared = Self {
            project: project.to_owned(),
            base,
            copies_paths: false,
            binding_volumes: Vec::new(),
            volumes: BTreeMap::new(),
            files: BTreeMap::new(),
        };
        for (key, mut volume) in top.children("volumes") {
            let is_external = volume.flag("external").unwrap_or(false);
            volume.parse("driver", |driver| {
                (driver == "local").then_some(()).ok_or("a volume is a directory that moves with its container")
            });
            volume.ignore("labels", "a volume has none");
            let name = volume
                .text("name")
                .unwrap_or_else(|| if is_external { key.clone() } else { format!("{project}_{key}") });
            let bound = bound_by(volume.child("driver_opts"), base);
            declared.binding_volumes.extend(bound.is_some().then(|| name.clone()));
            let source = bound.unwrap_or(MountSource::Named(name));
            declared.volumes.insert(key, (source, is_external));
        }
        let inline = |content: &str| ConfigFile {
            path: String::new(),
            content: BASE64.encode(content.as_bytes()),
            mode: 0o444,
            uid: 0,
            gid: 0,
        };
        for section in ["configs", "secrets"] {
            for (key, mut source) in top.children(section) {
                let (is_external, name) =
                    (source.flag("external") == Some(true), source.text("name").unwrap_or_default());
                source.ignore("labels", "they are for Swarm");
                let file = match (source.text("file"), source.text("environment"), source.text("content")) {
                    (None, None, None) if is_external => external_file(&[&name, &key], external, source.findings),
                    (Some(path), None, None) => source
                        .findings
                        .allow_path("give `content` or `environment` in place of `file`")
                        .and_then(|()| read_file(&local_path(&path, base), String::new())),
                    (None, Some(name), None) => variables
                        .0
                        .get(&name)
                        .map(|value| inline(value))
                        .ok_or(format!("the variable {name} is not set")),
                    (None, None, Some(content)) => Ok(inline(&content)),
                    _ => Err(format!("{section}.{key} needs one of `file`, `environment` and `content`")),
                };
                declared.files.insert((section, key), file.map(as_secret));
            }
        }
        declared
    }

    /// The names of the volumes that are external, or of the others.
    pub fn volume_names(&self, external: bool) -> Vec<String> {
        let name = |volume: &(MountSource, bool)| match volume {
            (MountSource::Named(name), is_external) if *is_external == external => Some(name.clone()),
            _ => None,
        };
        self.volumes.values().filter_map(name).collect()
    }

    /// Reads a service's `volumes`, `tmpfs`, `configs` and `secrets`. Returns its volumes without a name, and its project paths.
    pub fn mounts(
        &self,
        service: &mut Keys<'_>,
        options: &mut RunOptions,
        is_pinned: bool,
        has_docker_api: Option<bool>,
    ) -> (Vec<String>, ProjectPaths) {
        options.tmpfs.extend(service.texts("tmpfs").iter().map(|mount| split(mount, ':')));
        let mut files = Vec::new();
        for (section, directory) in [("configs", ""), ("secrets", "/run/secrets")] {
            for item in service.items(section) {
                files.extend(self.file(section, directory, service.nested(section, item)));
            }
        }
        let mut list = MountList::new(self.base, is_pinned, &files);
        list.paths.binding_volumes.clone_from(&self.binding_volumes);
        options.host.docker_api = (has_docker_api == Some(true)).then(|| DOCKER_SOCKET.to_owned());
        for item in service.items("volumes") {
            if let Some(target) = item["target"].as_str().filter(|_| binds_docker_socket(&item)) {
                if has_docker_api == Some(true) {
                    options.host.docker_api = Some(target.to_owned());
                    continue;
                }
                if has_docker_api.is_none() && item["read_only"].as_str().is_some_and(|flag| boolean(flag) == Ok(true))
                {
                    service.note("volumes", DOCKER_API_OFFER);
                }
            }
            let (bind, true_binds) = (item["bind"].clone(), options.host.binds.len());
            let mount = self.mount(service.nested("volumes", item), options);
            service.ok("volumes", mount.and_then(|mount| mount.map_or(Ok(()), |mount| list.add(mount, options))));
            let is_true_bind = options.host.binds.len() > true_binds;
            if is_true_bind && bind["selinux"].is_string() {
                service.note("volumes", "`z` and `Z` relabel no host path; under SELinux, do that with `chcon`");
            }
            if !is_true_bind && bind["propagation"].as_str().is_some_and(|mode| !mode.ends_with("private")) {
                service.loss(
                    "volumes.bind.propagation",
                    "the path is copied, so no mount passes through; pin the service",
                );
            }
        }
        options.files.extend(files);
        list.notes.iter().for_each(|note| service.note("volumes", note));
        (list.anonymous, list.paths)
    }

    /// None for a tmpfs, which is added to the options.
    fn mount(&self, mut keys: Keys<'_>, options: &mut RunOptions) -> Result<Option<Mount>, String> {
        let (kind, source, target) = (keys.text("type"), keys.text("source"), keys.text("target"));
        let [mut bind, mut volume, mut tmpfs] = ["bind", "volume", "tmpfs"].map(|key| keys.child(key));
        // The engine labels volumes itself, and the other key has no effect on Linux.
        drop((bind.take("selinux"), keys.take("consistency")));
        volume.ignore("labels", "a volume has none");
        bind.parse("recursive", |mode| {
            (mode == "enabled").then_some(()).ok_or("a bind always has the mounts below it")
        });
        volume.refuse("subpath", "a volume is mounted whole; give that directory a volume of its own");
        let mount = Mount {
            source: MountSource::Anonymous,
            read_only: keys.flag("read_only") == Some(true),
            no_copy: volume.flag("nocopy") == Some(true),
            propagation: bind.text("propagation"),
            must_exist: bind.flag("create_host_path") != Some(true),
            target: target.ok_or("`target` is missing")?,
        };
        let source = match (kind.as_deref().unwrap_or("volume"), source.filter(|source| !source.is_empty())) {
            ("tmpfs", None) => {
                let size = tmpfs.parse("size", input::bytes).map(|size| format!("size={}", size.0));
                let mode = tmpfs.parse("mode", mode).map(|mode| format!("mode={mode:o}"));
                let flags = size.into_iter().chain(mode).chain(mount.read_only.then(|| "ro".to_owned()));
                options.tmpfs.insert(mount.target, flags.collect::<Vec<_>>().join(","));
                return Ok(None);
            }
            ("volume", None) => MountSource::Anonymous,
            ("volume", Some(key)) => {
                self.volumes.get(&key).ok_or_else(|| format!("`{key}` is not among the top-level `volumes`"))?.0.clone()
            }
            ("bind", Some(source)) => MountSource::Path(local_path(&source, self.base)),
            (kind, _) => return Err(format!("a mount of the type `{kind}` with these keys is not supported")),
        };
        if source == MountSource::Anonymous {
            if mount.read_only {
                keys.loss("read_only", "a volume without a name is writable; name it");
            }
            if mount.no_copy {
                volume.loss("nocopy", "a volume without a name begins with the image's files; name it");
            }
        }
        if matches!(source, MountSource::Path(_)) {
            keys.findings.allow_path("mount a named volume or a config in place of the bind")?;
        }
        Ok(Some(Mount { source, ..mount }))
    }

    fn file(&self, section: &'static str, directory: &str, mut usage: Keys<'_>) -> Option<ConfigFile> {
        let source = usage.text("source").unwrap_or_default();
        let target = usage.text("target").unwrap_or_else(|| source.clone());
        let [uid, gid] = ["uid", "gid"].map(|key| usage.parse(key, str::parse::<u32>));
        let mode = usage.parse("mode", mode);
        let declared = self.files.get(&(section, source.clone())).cloned();
        let file = usage
            .ok("", declared.unwrap_or_else(|| Err(format!("`{source}` is not among the top-level `{section}`"))))?;
        let path = if target.starts_with('/') { target } else { format!("{directory}/{target}") };
        // A mode in the Compose file is meant for the owner that it names, or for root.
        let owner = if mode.is_some() { (0, 0) } else { (file.uid, file.gid) };
        Some(ConfigFile {
            path,
            mode: mode.unwrap_or(file.mode),
            uid: uid.unwrap_or(owner.0),
            gid: gid.unwrap_or(owner.1),
            ..file
        })
    }
}

fn binds_docker_socket(mount: &serde_json::Value) -> bool {
    mount["type"] == "bind" && [DOCKER_SOCKET, "/run/docker.sock"].iter().any(|socket| mount["source"] == *socket)
}

/// The file that the user has given for an external secret or config, under one of its names.
fn external_file(names: &[&String], given: &[(String, PathBuf)], findings: &Findings) -> Result<ConfigFile, String> {
    let name = names[0];
    findings.allow_path(&format!("give `content` or `environment` in place of `external` for `{name}`"))?;
    let found = names.iter().find_map(|name| given.iter().rfind(|(its, _)| its == *name));
    let (_, path) =
        found.ok_or_else(|| format!("`{name}` is external; name its file with `--external {name}=FILE`"))?;
    read_file(path, String::new())
}

/// The path that a volume's `driver_opts` bind.
fn bound_by(mut options: Keys<'_>, base: &Path) -> Option<MountSource> {
    let [kind, flags, device] = ["type", "o", "device"].map(|key| options.text(key));
    let mut flags: Vec<_> = flags.iter().flat_map(|flags| flags.split(',')).map(str::trim).collect();
    let is_bind = flags.iter().any(|flag| ["bind", "rbind"].contains(flag));
    flags.retain(|flag| !["", "bind", "rbind", "rw", "defaults"].contains(flag));
    if !flags.is_empty() && kind.as_deref() != Some("tmpfs") {
        options.loss("o", &format!("the volume is mounted without `{}`", flags.join(",")));
    }
    options.lose("size", "the volume has no size limit");
    match (kind.as_deref(), device) {
        (_, Some(device)) if is_bind => return Some(MountSource::Path(local_path(&device, base))),
        (Some("tmpfs"), _) => options.loss("", "the volume is on disk, has no size limit, and outlasts its containers"),
        (None, None) => {}
        _ => options
            .fail("", "a volume is a directory that moves; mount that file system on the host, and bind its path"),
    }
    None
}

/// Gives the services the volumes for their project paths. Those of inactive profiles count too, so that no name depends on them.
pub(super) fn share_paths(project: &str, services: &mut [Service], first_active: usize, findings: &Findings) {
    let users = services.iter_mut().enumerate().map(|(index, service)| {
        let Service { replica_name: name, paths, deploy, replicas, .. } = service;
        PathUser { name, paths, deploy, runs: index >= first_active && *replicas > 0 }
    });
    mounts::share(project, &mut users.collect::<Vec<_>>()).into_iter().for_each(|note| findings.note(note));
}

/// YAML has turned `0o440` into a decimal number, and has left `0440` as it is.
fn mode(text: &str) -> Result<u32, std::num::ParseIntError> {
    let is_octal = text.starts_with('0') || text.parse::<u32>().is_ok_and(|number| number > 0o1777);
    u32::from_str_radix(text.trim_start_matches("0o"), if is_octal { 8 } else { 10 })
}
