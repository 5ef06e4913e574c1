//! Reads a project's volumes, configs and secrets, and a service's use of them.

use std::collections::BTreeMap;
use std::path::Path;

use data_encoding::BASE64;
use serde_json::Value;

use super::keys::Keys;
use super::variables::Variables;
use crate::cli::input;
use crate::cli::run_options::{Mount, local_path, read_file, readable, split};
use crate::options::{ConfigFile, RunOptions};

/// What the top level of a project declares for its services.
pub(super) struct Declared<'a> {
    pub project: String,
    /// The directory of the first file.
    pub base: &'a Path,
    pub variables: &'a Variables,
    /// Each volume's name in the mesh, and whether it is external.
    volumes: BTreeMap<String, (String, bool)>,
    /// By section and name. Each is read only if a service uses it.
    files: BTreeMap<(&'static str, String), Result<ConfigFile, String>>,
}

impl<'a> Declared<'a> {
    pub fn read(top: &mut Keys<'_>, project: &str, base: &'a Path, variables: &'a Variables) -> Self {
        let mut declared =
            Self { project: project.to_owned(), base, variables, volumes: BTreeMap::new(), files: BTreeMap::new() };
        for (key, mut volume) in top.children("volumes") {
            let is_external = volume.flag("external").unwrap_or(false);
            volume.parse("driver", |driver| {
                (driver == "local").then_some(()).ok_or("a volume is a directory that moves with its container")
            });
            volume.ignore("labels", "a volume has none");
            let name = volume
                .text("name")
                .unwrap_or_else(|| if is_external { key.clone() } else { format!("{project}_{key}") });
            declared.volumes.insert(key, (name, is_external));
        }
        let inline = |content: &str| ConfigFile {
            path: String::new(),
            content: BASE64.encode(content.as_bytes()),
            mode: 0,
            uid: 0,
            gid: 0,
        };
        for section in ["configs", "secrets"] {
            for (key, mut source) in top.children(section) {
                source.refuse("external", "the mesh keeps no store of these; give `file` or `environment`");
                source.take("name");
                let file = match (source.text("file"), source.text("environment"), source.text("content")) {
                    (Some(path), None, None) => read_file(&local_path(&path, base), String::new()),
                    (None, Some(name), None) => variables
                        .0
                        .get(&name)
                        .map(|value| inline(value))
                        .ok_or(format!("the variable {name} is not set")),
                    (None, None, Some(content)) => Ok(inline(&content)),
                    _ => Err(format!("{section}.{key} needs one of `file`, `environment` and `content`")),
                };
                declared.files.insert((section, key), file.map(readable));
            }
        }
        declared
    }

    /// The names of the volumes that are not external.
    pub fn own_volumes(&self) -> Vec<String> {
        self.volumes.values().filter(|(_, is_external)| !is_external).map(|(name, _)| name.clone()).collect()
    }

    /// Reads a service's `volumes`, `tmpfs`, `configs` and `secrets`. Returns its volumes without a name.
    pub fn mounts(&self, service: &mut Keys<'_>, options: &mut RunOptions) -> Vec<String> {
        let mut anonymous = Vec::new();
        options.tmpfs.extend(service.texts("tmpfs").iter().map(|mount| split(mount, ':')));
        for item in service.items("volumes") {
            let mount = match item {
                Value::String(short) => {
                    Mount::parse(&short, self.base).map(Some).map_err(|reason| format!("`{short}`: {reason}"))
                }
                long => self.long_volume(service.nested("volumes", long), options),
            };
            let added = mount
                .and_then(|mount| mount.map_or(Ok(()), |mount| self.in_mesh(mount)?.add_to(&mut anonymous, options)));
            service.ok("volumes", added);
        }
        for (section, directory) in [("configs", ""), ("secrets", "/run/secrets")] {
            for item in service.items(section) {
                let long = if item.is_string() { serde_json::json!({ "source": item }) } else { item };
                options.files.extend(self.file(section, directory, service.nested(section, long)));
            }
        }
        anonymous
    }

    /// None for a tmpfs, which is added to the options.
    fn long_volume(&self, mut volume: Keys<'_>, options: &mut RunOptions) -> Result<Option<Mount>, String> {
        let (kind, source, target) = (volume.text("type"), volume.text("source"), volume.text("target"));
        let (read_only, mut tmpfs) = (volume.flag("read_only").unwrap_or(false), volume.child("tmpfs"));
        volume.ignore("bind", "a file travels as a copy");
        volume.ignore("consistency", "a volume is a local directory");
        let target = target.ok_or("`target` is missing")?;
        match (kind.as_deref().unwrap_or("volume"), source) {
            ("tmpfs", None) => {
                let size = tmpfs.parse("size", input::bytes).map(|size| format!("size={}", size.0));
                let mode = tmpfs.parse("mode", mode).map(|mode| format!("mode={mode:o}"));
                options.tmpfs.insert(target, size.into_iter().chain(mode).collect::<Vec<_>>().join(","));
                Ok(None)
            }
            ("volume", None) => Ok(Some(Mount::Anonymous(target))),
            ("volume", Some(source)) => Mount::of(&source, &target, read_only, self.base).map(Some),
            ("bind", Some(source)) => {
                Mount::of(&local_path(&source, self.base).to_string_lossy(), &target, read_only, self.base).map(Some)
            }
            (kind, _) => Err(format!("a mount of the type `{kind}` with these keys is not supported")),
        }
    }

    fn in_mesh(&self, mount: Mount) -> Result<Mount, String> {
        let Mount::Named(key, path) = mount else { return Ok(mount) };
        let (name, _) =
            self.volumes.get(&key).ok_or_else(|| format!("`{key}` is not among the top-level `volumes`"))?;
        Ok(Mount::Named(name.clone(), path))
    }

    fn file(&self, section: &'static str, directory: &str, mut usage: Keys<'_>) -> Option<ConfigFile> {
        let source = usage.text("source").unwrap_or_default();
        let target = usage.text("target").unwrap_or_else(|| source.clone());
        let [uid, gid] = ["uid", "gid"].map(|key| usage.parse(key, str::parse::<u32>).unwrap_or(0));
        let mode = usage.parse("mode", mode).unwrap_or(0o444);
        let declared = self.files.get(&(section, source.clone())).cloned();
        let file = usage
            .ok("", declared.unwrap_or_else(|| Err(format!("`{source}` is not among the top-level `{section}`"))))?;
        let path = if target.starts_with('/') { target } else { format!("{directory}/{target}") };
        Some(ConfigFile { path, mode, uid, gid, ..file })
    }
}

/// YAML has turned `0o440` into a decimal number, and has left `0440` as it is.
fn mode(text: &str) -> Result<u32, std::num::ParseIntError> {
    let is_octal = text.starts_with('0') || text.parse::<u32>().is_ok_and(|number| number > 0o1777);
    u32::from_str_radix(text.trim_start_matches("0o"), if is_octal { 8 } else { 10 })
}
