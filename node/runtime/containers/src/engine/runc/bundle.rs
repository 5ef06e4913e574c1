//! Writes a container's OCI bundle: Docker 26's defaults (`defaults.json`), completed from the image and the specification. A
//! container thus has the same environment under both engines, and CRIU finds the same mounts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use godwit_options::{RunOptions, Ulimit, capability_names};
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, fstatfs};
use oci_spec::runtime::{
    Arch, Linux, LinuxCpu, LinuxMemory, LinuxNamespace, LinuxNamespaceType, LinuxPids, LinuxResources, Mount, Process,
    Root, Spec as Config, User,
};
use serde_json::{Value, from_value, json};

use super::images::Run;
use crate::disk::write_json;
use crate::engine::etc;
use crate::engine::without_mptcp;
use crate::{Deploy, ErrorKind};

const DEFAULTS: &str = include_str!("defaults.json");
const IN_DEFAULTS: &str = "defaults.json is a valid configuration with this section";

/// What every process finds unless the image says otherwise.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Files of users and groups are short.
const USERS_MAX: u64 = 4 << 20;

/// Processor time is counted in periods of this many microseconds.
pub(super) const PERIOD_US: u32 = 100_000;

/// What a bundle is made of.
pub struct Bundle<'a> {
    pub deploy: &'a Deploy,
    /// The most processes and threads.
    pub pids_limit: Option<u32>,
    pub image: &'a Run,
    /// The container's directory: its `hosts`, `hostname` and `resolv.conf` are there.
    pub directory: &'a Path,
    /// Its root file system, mounted.
    pub root: &'a Path,
    /// Where they are mounted, where they are.
    pub volumes: &'a [(String, PathBuf)],
    /// The read-only files, each with its path in the container.
    pub files: &'a [(PathBuf, String)],
    /// Those of its `resolv.conf`.
    pub name_servers: &'a [String],
    /// The site's address on the mesh's network.
    pub gateway: Ipv4Addr,
    /// Below the root of all cgroups.
    pub cgroup: String,
    /// Where our OCI runtime finds the site.
    pub handoff: &'a Path,
    /// The AppArmor profile, if one is loaded.
    pub apparmor: Option<&'a str>,
}

impl Bundle<'_> {
    /// Writes `config.json` and the files that it names.
    ///
    /// # Errors
    /// [`ErrorKind::Io`]; [`ErrorKind::Unsupported`] if the image says too little, or names a user that it lacks.
    pub fn write(&self) -> Result<(), ErrorKind> {
        for (name, text) in etc::files(self.deploy, self.name_servers, self.gateway) {
            let path = self.directory.join(name);
            fs::write(&path, text).map_err(ErrorKind::io("write", &path))?;
        }
        write_json(&self.directory.join("config.json"), &self.config()?)
    }

    fn config(&self) -> Result<Config, ErrorKind> {
        let mut config = defaults();
        let mut root = Root::default();
        root.set_path(self.root.to_owned()).set_readonly(self.deploy.options.read_only.then_some(true));
        let handoff = (godwit_oci::ANNOTATION.to_owned(), self.handoff.to_string_lossy().into_owned());
        config
            .set_root(Some(root))
            .set_hostname(Some(etc::hostname(self.deploy)))
            .set_annotations(Some([handoff].into()));
        self.set_mounts(config.mounts_mut().get_or_insert_default());
        self.set_process(config.process_mut().as_mut().expect(IN_DEFAULTS))?;
        self.set_linux(config.linux_mut().as_mut().expect(IN_DEFAULTS));
        super::host::grant(&mut config, &self.deploy.options.host, self.directory)?;
        Ok(config)
    }

    fn set_process(&self, process: &mut Process) -> Result<(), ErrorKind> {
        // No `..`: a new option does not compile until this engine handles it.
        let options @ RunOptions {
            user: account,
            group_add,
            workdir,
            ulimits,
            no_new_privileges,
            // `arguments`, `capabilities`, `set_mounts` and the engine's `stop` read these.
            entrypoint: _,
            init: _,
            cap_add: _,
            cap_drop: _,
            tmpfs: _,
            shm_size_bytes: _,
            read_only: _,
            files: _,
            stop_signal: _,
            stop_timeout_s: _,
            // `host::grant`, `etc::files` and `set_linux` read these.
            host: _,
            network: _,
            sysctls: _,
            // runc has no labels, and the site handles the others for all engines.
            labels: _,
            restart: _,
            health: _,
            named_volumes: _,
            volume_prefix: _,
            volume_mounts: _,
            pod: _,
            pod_member: _,
            group: _,
        } = &self.deploy.options;
        let working_dir = workdir.as_ref().or(self.image.working_dir.as_ref());
        let working_dir = working_dir.map(String::as_str).filter(|dir| !dir.is_empty()).unwrap_or("/");
        let set: Vec<String> =
            capability_names(options.capabilities()).iter().map(|name| format!("CAP_{name}")).collect();
        let limits = rlimits(ulimits);
        let invalid = |error: serde_json::Error| ErrorKind::Unsupported(error.to_string());
        // The container must not inherit the daemon's protection from the OOM killer.
        let is_protected = fs::read_to_string("/proc/self/oom_score_adj").is_ok_and(|score| score.starts_with('-'));
        process.set_oom_score_adj(self.deploy.oom_score().or(is_protected.then_some(0)));
        process
            .set_capabilities(
                from_value(json!({ "bounding": set, "effective": set, "permitted": set })).map_err(invalid)?,
            )
            .set_rlimits((!limits.is_empty()).then(|| from_value(limits.into())).transpose().map_err(invalid)?)
            .set_no_new_privileges(no_new_privileges.then_some(true))
            .set_user(user(self.root, account.as_ref().or(self.image.user.as_ref()).map_or("", String::as_str))?)
            .set_args(Some(self.arguments()?))
            .set_env(Some(self.environment()))
            .set_cwd(working_dir.into())
            .set_apparmor_profile(self.apparmor.map(str::to_owned));
        for group in group_add {
            let gid = user(self.root, &format!("0:{group}"))?.gid();
            process.user_mut().additional_gids_mut().get_or_insert_default().push(gid);
        }
        Ok(())
    }

    /// Adds volumes, tmpfs mounts and files, each after the mounts that it lies in.
    fn set_mounts(&self, mounts: &mut Vec<Mount>) {
        let options = &self.deploy.options;
        let shm = mounts.iter_mut().find(|mount| mount.destination() == Path::new("/dev/shm"));
        if let (Some(shm), Some(size)) = (shm, options.shm_size_bytes) {
            let kept = shm.options().iter().flatten().filter(|option| !option.starts_with("size=")).cloned();
            shm.set_options(Some(kept.chain([format!("size={size}")]).collect()));
        }
        let volumes = self.volumes.iter().map(|(at, from)| bind(from.clone(), at.into(), &["rbind"]));
        // As with Docker, whose site would otherwise refuse the container's writable mounts.
        let access: &[&str] = if options.read_only { &["rbind", "ro", "rprivate"] } else { &["rbind", "rprivate"] };
        let own = ["resolv.conf", "hostname", "hosts"]
            .map(|name| bind(self.directory.join(name), Path::new("/etc").join(name), access));
        let files = self.files.iter().map(|(from, at)| bind(from.clone(), at.into(), &["rbind", "ro", "rprivate"]));
        let mut added: Vec<Mount> = volumes.chain(own).chain(options.tmpfs.iter().map(tmpfs)).chain(files).collect();
        added.sort_by_key(|mount| mount.destination().components().count());
        mounts.extend(added);
    }

    fn set_linux(&self, linux: &mut Linux) {
        if let Some((name, value)) = without_mptcp() {
            linux.sysctl_mut().get_or_insert_default().insert(name.to_owned(), value.to_owned());
        }
        linux.sysctl_mut().get_or_insert_default().extend(self.deploy.options.sysctls.clone());
        linux.set_cgroups_path(Some(self.cgroup.clone().into()));
        linux.seccomp_mut().as_mut().expect(IN_DEFAULTS).set_architectures(Some(architectures()));
        let masked = linux.masked_paths().iter().flatten().cloned().chain(throttle_counters()).collect();
        linux.set_masked_paths(Some(masked));
        self.set_limits(linux.resources_mut().get_or_insert_default());
        if is_unified() {
            let mut cgroup = LinuxNamespace::default();
            cgroup.set_typ(LinuxNamespaceType::Cgroup);
            linux.namespaces_mut().get_or_insert_default().push(cgroup);
        }
    }

    fn set_limits(&self, resources: &mut LinuxResources) {
        let limit = i64::try_from(self.deploy.memory.0).unwrap_or(i64::MAX);
        let mut memory = LinuxMemory::default();
        // No swap: every dump would have to read it back.
        memory.set_limit(Some(limit)).set_swap(counts_swap().then_some(limit));
        let mut cpu = LinuxCpu::default();
        cpu.set_quota(Some(i64::from(self.deploy.cpu.0) * i64::from(PERIOD_US) / 1000))
            .set_period(Some(PERIOD_US.into()));
        resources.set_memory((limit > 0).then_some(memory)).set_cpu((self.deploy.cpu.0 > 0).then_some(cpu));
        if let Some(most) = self.pids_limit {
            let mut pids = LinuxPids::default();
            pids.set_limit(most.into());
            resources.set_pids(Some(pids));
        }
    }

    fn arguments(&self) -> Result<Vec<String>, ErrorKind> {
        let [entrypoint, command] =
            [&self.image.entrypoint, &self.image.cmd].map(|words| words.as_deref().unwrap_or_default());
        let all = self.deploy.arguments(entrypoint, command);
        if all.is_empty() {
            return Err(ErrorKind::Unsupported("the image has no command, and none was given".into()));
        }
        Ok(all)
    }

    /// The operator's word counts more than the image's, and that more than ours.
    fn environment(&self) -> Vec<String> {
        let ours = [PATH.to_owned(), format!("HOSTNAME={}", etc::hostname(self.deploy))];
        let mut order = Vec::new();
        let mut values = BTreeMap::new();
        for entry in ours.iter().chain(self.image.env.iter().flatten()).chain(&self.deploy.env) {
            let name = entry.split('=').next().unwrap_or(entry);
            if values.insert(name, entry).is_none() {
                order.push(name);
            }
        }
        order.into_iter().map(|name| values[name].clone()).collect()
    }
}

/// Resource limits in the form of an OCI configuration.
pub fn rlimits(ulimits: &BTreeMap<String, Ulimit>) -> Vec<Value> {
    let limit = |(name, limit): (&String, &Ulimit)| {
        let [soft, hard] = [limit.soft, limit.hard].map(i64::cast_unsigned);
        json!({ "type": format!("RLIMIT_{}", name.to_uppercase()), "soft": soft, "hard": hard })
    };
    ulimits.iter().map(limit).collect()
}

/// A tmpfs with Docker's default flags, unless its own options say otherwise.
pub fn tmpfs((path, options): (&String, &String)) -> Mount {
    let options =
        ["noexec", "nosuid", "nodev"].into_iter().chain(options.split(',')).filter(|option| !option.is_empty());
    let mut mount = Mount::default();
    mount.set_typ(Some("tmpfs".into())).set_source(Some("tmpfs".into())).set_destination(path.into());
    mount.set_options(Some(options.map(str::to_owned).collect()));
    mount
}

fn defaults() -> Config {
    serde_json::from_str(DEFAULTS).expect(IN_DEFAULTS)
}

pub fn bind(source: PathBuf, destination: PathBuf, options: &[&str]) -> Mount {
    let mut mount = Mount::default();
    let options = options.iter().map(ToString::to_string).collect();
    mount.set_typ(Some("bind".into())).set_source(Some(source)).set_destination(destination).set_options(Some(options));
    mount
}

/// The processors' counters of thermal throttling, which Docker masks as a side channel.
fn throttle_counters() -> impl Iterator<Item = String> {
    let processors = Path::new("/sys/devices/system/cpu").read_dir().into_iter().flatten().flatten();
    let counters = processors.map(|processor| processor.path().join("thermal_throttle"));
    counters.filter(|path| path.exists()).map(|path| path.display().to_string())
}

fn architectures() -> Vec<Arch> {
    match std::env::consts::ARCH {
        "aarch64" => vec![Arch::ScmpArchAarch64, Arch::ScmpArchArm],
        _ => vec![Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchX32],
    }
}

/// Cgroups of version 2 alone.
fn is_unified() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}

/// Of version 1 a kernel may count no swap, and then takes no limit for it.
pub(super) fn counts_swap() -> bool {
    is_unified() || Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists()
}

/// Who `USER[:GROUP]` is in this root file system.
pub(crate) fn user(root: &Path, named: &str) -> Result<User, ErrorKind> {
    let (user, group) = named.split_once(':').map_or((named, None), |(user, group)| (user, Some(group)));
    let (users, groups) = (entries(root, "etc/passwd")?, entries(root, "etc/group")?);
    let number = |entry: &Vec<String>, field: usize| entry.get(field).and_then(|text| text.parse::<u32>().ok());
    let of = |all: &[Vec<String>], name: &str| {
        all.iter().find(|entry| entry[0] == name || entry.get(2).is_some_and(|id| id == name)).cloned()
    };
    let unknown = |name: &str| {
        ErrorKind::Unsupported(format!("the image runs as `{name}`, a user or group that it does not define"))
    };
    let user = if user.is_empty() { "0" } else { user };
    let known = of(&users, user);
    let uid =
        known.as_ref().and_then(|entry| number(entry, 2)).or_else(|| user.parse().ok()).ok_or_else(|| unknown(user))?;
    let gid = match group {
        Some(group) => {
            let known = of(&groups, group).and_then(|entry| number(&entry, 2));
            known.or_else(|| group.parse().ok()).ok_or_else(|| unknown(group))?
        }
        None => known.as_ref().and_then(|entry| number(entry, 3)).unwrap_or(0),
    };
    let mut all = vec![gid];
    if let (Some(known), None) = (known, group) {
        let has =
            |entry: &&Vec<String>| entry.get(3).is_some_and(|members| members.split(',').any(|one| one == known[0]));
        all.extend(groups.iter().filter(has).filter_map(|entry| number(entry, 2)).filter(|id| *id != gid));
    }
    let mut resolved = User::default();
    resolved.set_uid(uid).set_gid(gid).set_additional_gids(Some(all));
    Ok(resolved)
}

/// The lines of a file of users or groups, by their fields; none if there is no such file. Links in it lead nowhere else.
fn entries(root: &Path, name: &str) -> Result<Vec<Vec<String>>, ErrorKind> {
    let path = root.join(name);
    let mut text = String::new();
    match open_inside(root, name).and_then(|file| file.take(USERS_MAX).read_to_string(&mut text)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(ErrorKind::io("read", &path)(error)),
        _ => {}
    }
    Ok(text.lines().map(|line| line.split(':').map(str::to_owned).collect()).collect())
}

/// Opens the regular file or directory that a process in this root file system would find there. Its kind is checked on a
/// descriptor that opens nothing: a container can make device nodes, and this process is not bound by its device cgroup.
pub fn open_inside(root: &Path, name: &str) -> io::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let found = File::from(openat2(&File::open(root)?, name, how)?);
    let kind = found.metadata()?.file_type();
    // The kernel's own files look regular, and reading one such as /proc/kmsg has effects on the host.
    let is_kernels = [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&fstatfs(&found)?.filesystem_type());
    if is_kernels || !(kind.is_file() || kind.is_dir()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    // Without `O_NONBLOCK`, a lease of the container's would hold up the call.
    File::options()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(format!("/proc/self/fd/{}", found.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(deploy: &Deploy, image: &Run) -> Result<Config, ErrorKind> {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(root.path().join("etc/passwd"), "root:x:0:0::/:\nredis:x:999:1000::/data:\n").unwrap();
        fs::write(root.path().join("etc/group"), "root:x:0:\ndisk:x:6:redis,x\nredis:x:1000:\n").unwrap();
        let volumes = [("/data".to_owned(), PathBuf::from("/v/0"))];
        let (root, directory) = (root.path(), root.path());
        let cgroup = "/godwit/1".to_owned();
        let made = Bundle {
            deploy,
            pids_limit: None,
            image,
            directory,
            root,
            volumes: &volumes,
            files: &[],
            name_servers: &[],
            gateway: Ipv4Addr::new(10, 50, 0, 1),
            cgroup,
            handoff: Path::new("/run/h"),
            apparmor: None,
        };
        made.write()?;
        Ok(Config::load(directory.join("config.json")).unwrap())
    }

    #[test]
    fn a_container_is_what_its_image_and_its_operator_say() {
        let text = |all: &[&str]| Some(all.iter().map(ToString::to_string).collect::<Vec<_>>());
        let image = Run {
            user: Some("redis".into()),
            env: text(&["KEY=image", "OTHER=1"]),
            entrypoint: text(&["/entry"]),
            cmd: text(&["default"]),
            working_dir: Some("/data".into()),
            ..Run::default()
        };
        let mut deploy = crate::spec::tests::spec().deploy;
        let made = config(&deploy, &image).unwrap();
        let process = made.process().as_ref().unwrap();
        assert_eq!(process.args().as_deref().unwrap(), ["/entry", "--port", "80"]);
        assert_eq!(process.env().as_deref().unwrap()[1..], ["HOSTNAME=counter-1", "KEY=a=b", "OTHER=1"]);
        assert_eq!((process.user().uid(), process.user().gid()), (999, 1000));
        assert_eq!(process.user().additional_gids().as_deref(), Some(&[1000, 6][..]));
        let mounts = made.mounts().as_deref().unwrap();
        assert!(mounts.iter().any(|mount| mount.destination() == Path::new("/data")));
        let resources = made.linux().as_ref().unwrap().resources().as_ref().unwrap();
        assert_eq!(resources.cpu().as_ref().unwrap().quota(), Some(50_000));
        assert_eq!(resources.memory().as_ref().unwrap().limit(), Some(64 << 20));

        deploy.command.clear();
        let made = config(&deploy, &image).unwrap();
        assert_eq!(made.process().as_ref().unwrap().args().as_deref().unwrap(), ["/entry", "default"]);
        assert!(matches!(config(&deploy, &Run::default()), Err(ErrorKind::Unsupported(_))), "nothing to run");
        let stranger = Run { user: Some("nobody-here".into()), ..image };
        assert!(matches!(config(&deploy, &stranger), Err(ErrorKind::Unsupported(_))));
    }

    #[test]
    fn servers_in_a_container_listen_with_what_criu_can_capture() {
        let made = config(&crate::spec::tests::spec().deploy, &Run::default()).unwrap();
        let sysctl = made.linux().as_ref().unwrap().sysctl().as_ref().unwrap();
        let expected = Path::new("/proc/sys/net/mptcp").exists().then_some("0");
        assert_eq!(sysctl.get("net.mptcp.enabled").map(String::as_str), expected);
    }

    #[test]
    fn a_link_in_a_root_file_system_leads_nowhere_else() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let secret = outside.path().join("secret");
        fs::write(&secret, "secret").unwrap();
        std::os::unix::fs::symlink(&secret, root.path().join("link")).unwrap();
        assert_eq!(open_inside(root.path(), "link").unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn only_regular_files_and_directories_of_a_container_are_opened() {
        let root = tempfile::tempdir().unwrap();
        nix::unistd::mkfifo(&root.path().join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        for (root, name) in [(root.path(), "pipe"), (Path::new("/"), "dev/null"), (Path::new("/"), "proc/version")] {
            assert!(open_inside(root, name).unwrap_err().to_string().contains("not a regular file"), "{name}");
        }
        open_inside(root.path(), ".").unwrap();
    }

    #[test]
    fn the_typed_configuration_keeps_every_field_of_the_defaults() {
        let mut both = [serde_json::from_str(DEFAULTS).unwrap(), serde_json::to_value(defaults()).unwrap()];
        for config in &mut both {
            // Capabilities are sets.
            for set in config["process"]["capabilities"].as_object_mut().unwrap().values_mut() {
                set.as_array_mut().unwrap().sort_by_key(Value::to_string);
            }
        }
        assert_eq!(both[0], both[1]);
    }

    /// The defaults of `oci_spec` have a read-only root, for one.
    #[test]
    fn the_configuration_has_no_settings_but_ours() {
        let made = config(&crate::spec::tests::spec().deploy, &Run::default()).unwrap();
        let made = serde_json::to_value(made).unwrap();
        let keys =
            |value: &Value| value.as_object().unwrap().keys().cloned().collect::<std::collections::BTreeSet<_>>();
        assert!(keys(&made["root"]).iter().eq(["path"]));
        assert!(keys(&made["process"]).iter().eq(["args", "capabilities", "cwd", "env", "terminal", "user"]));
        assert_eq!(made["linux"]["resources"]["cpu"], json!({"quota": 50_000, "period": 100_000}));
        assert_eq!(made["annotations"], json!({godwit_oci::ANNOTATION: "/run/h"}));
        let volume = json!({"destination": "/data", "source": "/v/0", "type": "bind", "options": ["rbind"]});
        assert!(made["mounts"].as_array().unwrap().contains(&volume));
        let native = if cfg!(target_arch = "aarch64") { "SCMP_ARCH_AARCH64" } else { "SCMP_ARCH_X86_64" };
        assert_eq!(made["linux"]["seccomp"]["architectures"][0], native);
    }
}
