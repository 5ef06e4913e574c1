//! Finds a node's containerd, and adds Godwit's runtime handler and CNI plugin to it, or removes them.
//!
//! The handler is a marked block at the end of containerd's configuration, or of the distribution's template for it.
//!
//! Invariant: containerd is restarted only with a configuration that it has accepted, and gets the former one back if its CRI plugin
//! does not come up.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_kube::RUNTIME;
use godwit_oci::cni;
use godwit_os::deadline::program::output_of;
use godwit_os::file::WriteOptions;
use serde_json::json;
use toml::{Table, Value};

use super::distribution::{ConfigSource, Distribution};
use crate::ErrorKind;

/// A socket of every running kubelet.
const KUBELET: &str = "/var/lib/kubelet/device-plugins/kubelet.sock";

/// The handler's own directory of CNI configurations.
const CNI_DIR: &str = "/etc/cni/godwit.d";

const BEGIN: &str = "# BEGIN godwit: `godwit teardown` removes this block\n";
const END: &str = "# END godwit\n";

/// The time for a command, such as the export of a large image.
const COMMAND: Duration = Duration::from_secs(600);

/// The time for containerd to answer after its restart.
const RESTARTING: Duration = Duration::from_secs(90);

/// A node's containerd.
#[derive(Clone, Debug)]
pub struct Containerd {
    socket: PathBuf,
    distribution: &'static Distribution,
}

/// What a change of the configuration has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The configuration was as it should be.
    Nothing,
    /// containerd runs with the new one.
    Restarted,
    /// No service was found to restart.
    AtRestart,
}

/// Whether this machine is a node of a cluster, with containerd.
#[must_use]
pub fn is_node() -> bool {
    let found = Containerd::find(None);
    (found.distribution.is_bundled() || has_kubelet()) && found.socket.exists()
}

/// Whether this machine is a node of a cluster, with whatever container runtime.
pub fn has_kubelet() -> bool {
    Path::new(KUBELET).exists()
}

fn failed(reason: impl Into<String>) -> ErrorKind {
    ErrorKind::Program { program: "containerd", reason: reason.into() }
}

impl Containerd {
    /// The one at this socket, or else that of the machine's Kubernetes distribution.
    #[must_use]
    pub fn find(socket: Option<&Path>) -> Self {
        let distribution = Distribution::find(socket);
        Self { socket: socket.unwrap_or(Path::new(distribution.socket)).to_owned(), distribution }
    }

    /// Runs `ctr` in Kubernetes' namespace.
    ///
    /// # Errors
    /// [`ErrorKind::Program`].
    pub async fn ctr(&self, arguments: &[&str]) -> Result<String, ErrorKind> {
        let socket = self.socket.to_string_lossy();
        let all = [&["--address", &*socket, "--namespace", "k8s.io", "--connect-timeout", "3s"], arguments].concat();
        output_of(&self.distribution.program("ctr"), &all, COMMAND).await.map_err(failed)
    }

    fn config(&self) -> &'static Path {
        Path::new(self.distribution.config)
    }

    /// The text of the configuration. The machine's own containerd needs no file.
    fn read_config(&self) -> Result<String, ErrorKind> {
        match read(self.config())? {
            None if self.distribution.is_bundled() => Err(failed(format!(
                "{} is missing: if the distribution has another data directory, put a link to that in the default one's place",
                self.config().display()
            ))),
            text => Ok(text.unwrap_or_else(|| "version = 2\n".to_owned())),
        }
    }

    /// The configuration that containerd makes of a text, with its defaults and imports.
    async fn dump(&self, text: &str) -> Result<Table, ErrorKind> {
        // Beside the real one, to which imports are relative.
        let directory = self.config().parent().unwrap_or(Path::new("/"));
        let write = || -> io::Result<_> {
            fs::create_dir_all(directory)?;
            let file = tempfile::NamedTempFile::new_in(directory)?;
            fs::write(&file, text).map(|()| file)
        };
        let file = write().map_err(ErrorKind::io("write in", directory))?;
        let dumped = self.print_config(file.path(), "dump").await?;
        // The dump of containerd 2.0.0 to 2.0.5 has the defaults in place of the runtimes and CNI of a version 2 file.
        if version(text).is_ok_and(|written| written == 2) && dumped.get("version") == Some(&Value::Integer(3)) {
            return self.print_config(file.path(), "migrate").await;
        }
        Ok(dumped)
    }

    async fn print_config(&self, file: &Path, command: &str) -> Result<Table, ErrorKind> {
        let program = self.distribution.program("containerd");
        let printed = output_of(&program, &["--config", &file.to_string_lossy(), "config", command], COMMAND).await;
        printed.and_then(|text| text.parse().map_err(|error: toml::de::Error| error.to_string())).map_err(failed)
    }

    /// Checks that the handler and its plugin are configured.
    ///
    /// # Errors
    /// With what is missing.
    pub async fn check_handler(&self) -> Result<(), ErrorKind> {
        let dumped = self.dump(&self.read_config()?).await?;
        let program = runtimes(&dumped).and_then(|all| all.get(RUNTIME)?.get("options")?.get("BinaryName")?.as_str());
        if program.is_none_or(|program| !Path::new(program).exists()) {
            return Err(failed(format!("{} has no runtime handler `{RUNTIME}`", self.config().display())));
        }
        let plugin = cni_plugin(&dumped);
        if plugin.exists() { Ok(()) } else { Err(failed(format!("the CNI plugin {} is missing", plugin.display()))) }
    }

    /// Adds the handler for `program`, and restarts containerd. Running Pods are not affected.
    ///
    /// # Errors
    /// If containerd does not take it. The configuration is then as before.
    pub async fn register(&self, program: &Path) -> Result<Changed, ErrorKind> {
        let config = self.read_config()?;
        let base = without_block(&config);
        // Docker's containerd answers without a CRI plugin. One that has the block already may lack the plugin because of it.
        if base == config && self.has_cri().await.is_ok_and(|has| !has) {
            return Err(failed(format!(
                "the one at {} has no CRI plugin, so no kubelet uses it",
                self.socket.display()
            )));
        }
        let (version, dumped) = (version(&base)?, self.dump(&base).await?);
        let block = block(&base, version, &dumped, program);
        if runtimes(&self.dump(&with_block(&base, &block)).await?).is_none_or(|all| !all.contains_key(RUNTIME)) {
            return Err(failed(
                "a file that its configuration imports replaces the runtime handlers: add Godwit's there",
            ));
        }
        let (plugin, network) = (cni_plugin(&dumped), Path::new(CNI_DIR).join("10-godwit.conflist"));
        let list = json!({ "cniVersion": cni::VERSION, "name": "godwit", "plugins": [{ "type": cni::PLUGIN }] });
        drop(fs::remove_file(&plugin));
        symlink(program, &plugin).map_err(ErrorKind::io("create", &plugin))?;
        fs::create_dir_all(CNI_DIR)
            .and_then(|()| fs::write(&network, list.to_string()))
            .map_err(ErrorKind::io("write", &network))?;

        let source = self.distribution.editable(version);
        let before = read(&source)?;
        let is_rancher = self.distribution.source == ConfigSource::RancherTemplate;
        let default = if is_rancher { "{{ template \"base\" . }}\n" } else { &base };
        self.replace(
            &source,
            before.as_deref(),
            &with_block(&without_block(before.as_deref().unwrap_or(default)), &block),
        )
        .await
    }

    /// Removes what [`Self::register`] has added.
    ///
    /// # Errors
    /// As [`Self::register`].
    pub async fn unregister(&self) -> Result<Changed, ErrorKind> {
        let Some(config) = read(self.config())? else { return Ok(Changed::Nothing) };
        let source = self.distribution.editable(version(&config)?);
        let Some(before) = read(&source)? else { return Ok(Changed::Nothing) };
        let plugin = cni_plugin(&self.dump(&without_block(&config)).await?);
        let changed = self.replace(&source, Some(&before), &without_block(&before)).await?;
        drop((fs::remove_file(plugin), godwit_os::disk::remove_tree(CNI_DIR)));
        Ok(changed)
    }

    async fn replace(&self, file: &Path, before: Option<&str>, after: &str) -> Result<Changed, ErrorKind> {
        let marker = Path::new(RESTART_PENDING);
        if before == Some(after) && !marker.exists() {
            return Ok(Changed::Nothing);
        }
        fs::write(marker, "").map_err(ErrorKind::io("write", marker))?;
        let changed = self.write_and_restart(file, before, after).await;
        drop(fs::remove_file(marker));
        changed
    }

    async fn write_and_restart(&self, file: &Path, before: Option<&str>, after: &str) -> Result<Changed, ErrorKind> {
        let write = |text: &str| {
            godwit_os::file::write(file, text, WriteOptions::DURABLE).map_err(ErrorKind::io("write", file))
        };
        write(after)?;
        let mut service = None;
        for unit in self.distribution.units {
            service =
                service.or(output_of(Path::new("systemctl"), &["is-active", unit], COMMAND).await.ok().map(|_| unit));
        }
        let Some(service) = service else { return Ok(Changed::AtRestart) };
        let Err(cause) = self.restart(service).await else { return Ok(Changed::Restarted) };
        before.map_or_else(|| fs::remove_file(file).map_err(ErrorKind::io("remove", file)), write)?;
        let outcome = if self.restart(service).await.is_ok() { "it runs again" } else { "it still does not run" };
        Err(failed(format!("it did not come up with the new configuration ({cause}); with the former one {outcome}")))
    }

    async fn restart(&self, service: &str) -> Result<(), String> {
        output_of(Path::new("systemctl"), &["restart", service], COMMAND).await?;
        let until = Instant::now() + RESTARTING;
        loop {
            match self.check_cri().await {
                Err(_) if Instant::now() < until => tokio::time::sleep(Duration::from_secs(1)).await,
                checked => return checked.map_err(|cause| cause.to_string()),
            }
        }
    }

    /// Checks that containerd answers, and that its CRI plugin has started.
    ///
    /// # Errors
    /// [`ErrorKind::Program`].
    pub async fn check_cri(&self) -> Result<(), ErrorKind> {
        if self.has_cri().await? { Ok(()) } else { Err(failed("its CRI plugin does not run")) }
    }

    async fn has_cri(&self) -> Result<bool, ErrorKind> {
        let plugins = self.ctr(&["plugins", "list"]).await?;
        let is_up = |line: &str| {
            line.split_whitespace().take(2).eq(["io.containerd.grpc.v1", "cri"]) && line.trim_end().ends_with("ok")
        };
        Ok(plugins.lines().any(is_up))
    }
}

fn read(path: &Path) -> Result<Option<String>, ErrorKind> {
    path.exists().then(|| fs::read_to_string(path)).transpose().map_err(ErrorKind::io("read", path))
}

fn version(config: &str) -> Result<i64, ErrorKind> {
    let table: Table = config.parse().map_err(|error| failed(format!("its configuration is not valid: {error}")))?;
    let version = table.get("version").and_then(Value::as_integer).filter(|version| *version >= 2);
    version.ok_or_else(|| failed("its configuration has version 1: `containerd config dump` prints it in a newer one"))
}

/// Exists from a change of the configuration until containerd's restart, so that the next run completes an interrupted one.
const RESTART_PENDING: &str = "/run/godwit-containerd.restart";

/// The section of the CRI plugin with the runtimes and CNI, by the version of the configuration.
const SECTIONS: [&str; 2] = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];

fn setting<'a>(config: &'a Table, table: &str, key: &str) -> Option<&'a Value> {
    SECTIONS.iter().rev().find_map(|section| config.get("plugins")?.get(section)?.get(table)?.get(key))
}

fn runtimes(config: &Table) -> Option<&Table> {
    setting(config, "containerd", "runtimes")?.as_table()
}

fn cni_plugin(dumped: &Table) -> PathBuf {
    let one = setting(dumped, "cni", "bin_dir").and_then(Value::as_str).filter(|directory| !directory.is_empty());
    let first = || setting(dumped, "cni", "bin_dirs")?.get(0)?.as_str();
    Path::new(one.or_else(first).unwrap_or("/opt/cni/bin")).join(cni::PLUGIN)
}

/// The handler, with the cgroup driver of the default one.
fn block(base: &str, version: i64, dumped: &Table, program: &Path) -> String {
    let table = format!("plugins.\"{}\".containerd.runtimes", SECTIONS[usize::from(version >= 3)]);
    let default = setting(dumped, "containerd", "default_runtime_name").and_then(Value::as_str).unwrap_or("runc");
    let systemd = runtimes(dumped).and_then(|all| all.get(default)?.get("options")?.get("SystemdCgroup")?.as_bool());
    let shim = "runtime_type = \"io.containerd.runc.v2\"";
    // To containerd 1.7 a list of handlers replaces its default one.
    let lists_any = base.parse().is_ok_and(|written| runtimes(&written).is_some());
    let default = if lists_any { String::new() } else { format!("[{table}.runc]\n{shim}\n") };
    format!(
        "{default}[{table}.{RUNTIME}]\n{shim}\ncni_conf_dir = \"{CNI_DIR}\"\ncni_max_conf_num = 1\n\
         [{table}.{RUNTIME}.options]\nBinaryName = {}\nSystemdCgroup = {}\n",
        Value::from(program.to_string_lossy().as_ref()),
        systemd == Some(true)
    )
}

fn with_block(text: &str, block: &str) -> String {
    format!("{text}{}{BEGIN}{block}{END}", if text.is_empty() || text.ends_with('\n') { "" } else { "\n" })
}

fn without_block(text: &str) -> String {
    let parts = text.split_once(BEGIN).and_then(|(before, rest)| Some([before, rest.split_once(END)?.1]));
    parts.map_or_else(|| text.to_owned(), |parts| parts.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handler_gets_the_default_ones_cgroup_driver_and_comes_out_without_a_trace() {
        for (version, section) in [(2, SECTIONS[0]), (3, SECTIONS[1])] {
            let runc = format!("[plugins.'{section}'.containerd.runtimes.runc.options]\nSystemdCgroup = true\n");
            for base in [format!("# ours\nversion = {version}\n{runc}"), format!("version = {version}\n")] {
                let block = block(&base, version, &base.parse().unwrap(), Path::new("/opt/a \"b\"/godwit-runtime"));
                let changed = with_block(&base, &block);
                let parsed = changed.parse().unwrap();
                let all = runtimes(&parsed).unwrap();
                assert!(all.contains_key("runc"), "{changed}");
                assert_eq!(all[RUNTIME]["options"]["SystemdCgroup"].as_bool(), Some(base.contains("Systemd")));
                assert_eq!(all[RUNTIME]["options"]["BinaryName"].as_str(), Some("/opt/a \"b\"/godwit-runtime"));
                assert_eq!(without_block(&changed), base);
            }
        }
        assert!(version("disabled_plugins = []").unwrap_err().to_string().contains("version 1"));
    }
}
