//! The mesh's time, and the system clock.
//!
//! The mesh's time is the system clock until the daemon finds that wrong. From then on it is `CLOCK_BOOTTIME` plus a base, so that
//! steps of the system clock do not change it. A file in the run directory keeps the base until the machine's next boot.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use godwit_os::file::WriteOptions;
use godwit_protocol::{MeshId, Time};

/// The mesh's time at the machine's boot in ms since 1970, or [`NO_BASE`] while the system clock is used.
static BASE: AtomicI64 = AtomicI64::new(NO_BASE);

const NO_BASE: i64 = i64::MIN;

/// The time: in the daemon the mesh's, and in other processes the system clock's.
pub fn now() -> Time {
    match base() {
        Some(base) => Time(u64::try_from(base.saturating_add(uptime_ms())).unwrap_or(0)),
        None => system(),
    }
}

/// The mesh's time minus the system clock, in ms. It is 0 while the system clock is used.
pub fn offset_ms() -> i64 {
    base().map_or(0, |base| base.saturating_add(uptime_ms()).saturating_sub(system().0.cast_signed()))
}

/// The system clock, which the kernel and the container engine use.
pub fn system() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Milliseconds since the machine's boot, including time in suspend.
pub fn uptime_ms() -> i64 {
    godwit_os::uptime_ms().cast_signed()
}

/// The mesh's time minus [`uptime_ms`]; `None` while the system clock is used.
pub fn base() -> Option<i64> {
    Some(BASE.load(Ordering::Relaxed)).filter(|base| *base != NO_BASE)
}

/// The file that keeps the [`base`] for the next process.
#[derive(Clone, Debug)]
pub struct BaseFile(PathBuf);

impl BaseFile {
    pub fn new(run_dir: &Path, mesh: &MeshId) -> Self {
        Self(run_dir.join(format!("clock-{}", mesh.short())))
    }

    /// Continues with the time of an earlier process of this boot.
    pub fn restore(&self) {
        BASE.store(self.read(&boot_id()).unwrap_or(NO_BASE), Ordering::Relaxed);
    }

    /// Changes the base, but only once it is saved. The daemon restarts when its time goes back, and would do so for ever if the
    /// next process began with the former time.
    pub fn adopt(&self, base: Option<i64>) -> io::Result<()> {
        self.write(&boot_id(), base)?;
        BASE.store(base.unwrap_or(NO_BASE), Ordering::Relaxed);
        Ok(())
    }

    fn read(&self, boot: &str) -> Option<i64> {
        let text = fs::read_to_string(&self.0).ok()?;
        let (base, its_boot) = text.split_once(' ')?;
        base.parse().ok().filter(|_| its_boot == boot)
    }

    fn write(&self, boot: &str, base: Option<i64>) -> io::Result<()> {
        match base {
            Some(base) => godwit_os::file::write(&self.0, format!("{base} {boot}"), WriteOptions::ATOMIC),
            None if self.0.exists() => fs::remove_file(&self.0),
            None => Ok(()),
        }
    }
}

/// Identifies the boot, in case the run directory is not on a tmpfs.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_is_kept_for_one_boot_and_one_mesh() {
        let run = tempfile::tempdir().unwrap();
        let [file, other] = [1, 2].map(|mesh| BaseFile::new(run.path(), &MeshId([mesh; 32])));
        file.write("first\n", None).unwrap();
        file.write("first\n", Some(-7)).unwrap();
        assert_eq!([file.read("first\n"), file.read("second\n"), other.read("first\n")], [Some(-7), None, None]);
        file.write("first\n", None).unwrap();
        assert_eq!(file.read("first\n"), None);
    }

    #[test]
    fn a_base_that_cannot_be_saved_is_not_adopted() {
        let run = tempfile::tempdir().unwrap();
        fs::write(run.path().join("file"), "").unwrap();
        assert!(BaseFile::new(&run.path().join("file"), &MeshId([1; 32])).adopt(Some(7)).is_err());
        assert_eq!((base(), offset_ms()), (None, 0));
    }
}
