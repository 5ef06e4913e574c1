//! Adapts CRIU's images to the target's security module: an AppArmor profile or an SELinux label.
//!
//! An option gives CRIU the profile for the restored tasks. CRIU uses it only to replace a profile that the images
//! name, and refuses images made under another module (CRIU 4.2, `rst_prep_creds_args` in `criu/cr-restore.c`,
//! `validate_lsm` in `criu/lsm.c`). Between hosts that differ, a container could not move or would run unconfined, so
//! such images are rewritten before CRIU reads them.
//!
//! Images also must not give tasks [more privileges than their container has here](fits), or place them in [the
//! host's](apart) mount and PID namespaces.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::Path;

use prost::decode_length_delimiter;

use super::Error;
use super::protobuf::{changed, damaged, held, push, push_number, record, replace, value, without};
use super::rights::Rights;

/// Bytes of the magic numbers before the one record of an image. The inventory has one number, all others have two.
const INVENTORY: usize = 4;
const CORE: usize = 8;

/// Fields of CRIU's messages (`inventory.proto`, `core.proto` and `creds.proto` in `images`).
const ROOT_IDS: usize = 3;
const PID_NS: usize = 5;
const MNT_NS: usize = 9;
const LSMTYPE: usize = 6;
const TASK_CORE: usize = 3;
const THREAD_CORE: usize = 5;
const CREDS: usize = 10;
const SECCOMP_MODE: usize = 11;
const CAP_INH: usize = 9;
const CAP_BND: usize = 12;
const LSM_PROFILE: usize = 15;
const LSM_SOCKCREATE: usize = 16;
const NO_NEW_PRIVS: usize = 18;

/// The seccomp modes that restrict system calls: strict and filter.
const SECCOMP_MODES: [usize; 2] = [1, 2];

/// Values of the inventory's `lsmtype`.
const NO_LSM: &[u8] = &[0];
const SELINUX: &[u8] = &[1];
const APPARMOR: &[u8] = &[2];

/// Rewrites the core images in `dir` so that CRIU applies the LSM profile `wanted`, and returns the matching inventory. A changed
/// image is written as a new file, because the old one may be hard-linked.
///
/// Tasks that exceed `rights` are refused with an error that wraps [`Error::Exceeds`].
pub(super) fn fit(dir: &Path, inventory: Vec<u8>, wanted: Option<&str>, rights: Rights) -> io::Result<Vec<u8>> {
    let (module, profile) = match wanted.and_then(|wanted| wanted.split_once(':')) {
        Some(("selinux", label)) => (SELINUX, label),
        Some((_, profile)) => (APPARMOR, profile),
        None if Path::new("/sys/fs/selinux/enforce").exists() => (SELINUX, ""),
        None => (NO_LSM, ""),
    };
    let about = record(&inventory, INVENTORY).ok_or_else(damaged)?;
    let mut all_fit = value(about, LSMTYPE).unwrap_or(NO_LSM) == module;
    let mut cores = Vec::new();
    for image in fs::read_dir(dir)? {
        let image = image?;
        if image.file_name().as_encoded_bytes().starts_with(b"core-") {
            let core = fs::read(image.path())?;
            all_fit &= fits(&core, profile, rights)?;
            cores.push((image.path(), core));
        }
    }
    if all_fit {
        return Ok(inventory);
    }
    for (path, core) in cores {
        let core = changed(&core, CORE, |core| confined(core, profile, rights.no_new_privs)).ok_or_else(damaged)?;
        fs::remove_file(&path)?;
        fs::write(&path, core)?;
    }
    // Without `lsmtype`, CRIU takes the images' profiles to belong to this host's security module.
    changed(&inventory, INVENTORY, |about| without(about, &[LSMTYPE])).ok_or_else(damaged)
}

/// Rewrites an inventory so that no task can be restored into CRIU's own mount and PID namespaces, which are the host's.
///
/// CRIU reads the ids of its own namespaces from the inventory. A root task with the same ids is restored into them, and one with
/// other ids into new ones (`get_clone_mask` in `criu/pstree.c`). So both namespaces get a random id, above all ids that CRIU
/// assigns, which start at one.
pub(super) fn apart(inventory: &[u8]) -> io::Result<Vec<u8>> {
    let unforeseen = usize::try_from(RandomState::new().hash_one(()) >> 33).unwrap_or(0) | 1 << 31;
    let renumber = |ids: &[u8]| {
        let mut ids = without(ids, &[PID_NS, MNT_NS])?;
        for namespace in [PID_NS, MNT_NS] {
            push_number(&mut ids, namespace, unforeseen)?;
        }
        Some(ids)
    };
    changed(inventory, INVENTORY, |about| replace(about, ROOT_IDS, renumber)).ok_or_else(damaged)
}

/// Whether a thread's core image needs no rewrite. Fails if its capabilities or seccomp mode exceed `rights`.
pub(super) fn fits(core: &[u8], profile: &str, rights: Rights) -> io::Result<bool> {
    let core = record(core, CORE).ok_or_else(damaged)?;
    // A zombie has no credentials.
    let Some(thread) = held(core, THREAD_CORE) else { return Ok(true) };
    let creds = held(&thread, CREDS).ok_or_else(damaged)?;
    let exceeds = |more| Err(io::Error::other(Error::Exceeds { more }));
    if capabilities(&creds).ok_or_else(damaged)? & !rights.capabilities != 0 {
        return exceeds("capabilities");
    }
    // Only the main thread's image names a seccomp filter that all threads share (`try_use_tsync` in `criu/seccomp.c`).
    let is_first = value(core, TASK_CORE).is_some();
    let mode = value(&thread, SECCOMP_MODE).map_or(Ok(0), decode_length_delimiter).map_err(|_| damaged())?;
    if rights.filtered && is_first && !SECCOMP_MODES.contains(&mode) {
        return exceeds("system calls");
    }
    let no_new_privs = value(&creds, NO_NEW_PRIVS).is_some_and(|set| set == [1]);
    Ok((profile.is_empty() || value(&creds, LSM_PROFILE).is_some()) && (no_new_privs || !rights.no_new_privs))
}

/// The union of the inheritable, permitted, effective and bounding capability sets. The ambient set is a subset of it.
fn capabilities(creds: &[u8]) -> Option<u64> {
    let mut all = 0;
    for set in CAP_INH..=CAP_BND {
        let words = held(creds, set).unwrap_or_default();
        let (mut rest, mut bits) = (&words[..], 0);
        while !rest.is_empty() {
            all |= u64::try_from(decode_length_delimiter(&mut rest).ok()?).ok()?.checked_shl(bits)?;
            bits += 32;
        }
    }
    Some(all)
}

/// Rewrites a core record to have this LSM profile (none if it is empty), and sets `no_new_privs` if required.
pub(super) fn confined(core: &[u8], profile: &str, no_new_privs: bool) -> Option<Vec<u8>> {
    let confine = |creds: &[u8]| {
        let mut creds = without(creds, &[LSM_PROFILE, LSM_SOCKCREATE])?;
        if !profile.is_empty() {
            push(&mut creds, LSM_PROFILE, profile.as_bytes())?;
        }
        if no_new_privs {
            push_number(&mut creds, NO_NEW_PRIVS, 1)?;
        }
        Some(creds)
    };
    replace(core, THREAD_CORE, |thread| replace(thread, CREDS, confine))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use proptest::prelude::*;

    use super::*;

    /// The LSM fields of a task's credentials: without a security module, with AppArmor, and with SELinux.
    const NOTHING: &[(usize, &str)] = &[];
    const PROFILE: &[(usize, &str)] = &[(LSM_PROFILE, "docker-default")];
    const LABELS: &[(usize, &str)] = &[(LSM_PROFILE, "u:r:container_t:s0"), (LSM_SOCKCREATE, "u:r:socket_t:s0")];

    /// Protobuf fields with tag 30, which CRIU does not use: a varint, a fixed64, a fixed32 and a string.
    const UNKNOWN: &[u8] = b"\xf0\x01\x96\x01\xf1\x01eight by\xf5\x01four\xf2\x01\x04text";

    fn image(magic: usize, record: &[u8]) -> Vec<u8> {
        changed(&vec![0; magic + 4], magic, |_| Some(record.to_vec())).unwrap()
    }

    fn inventory(module: &[u8]) -> Vec<u8> {
        image(INVENTORY, &[UNKNOWN, b"\x30", module].concat())
    }

    fn core(named: &[(usize, &str)]) -> Vec<u8> {
        let mut creds = UNKNOWN.to_vec();
        named.iter().for_each(|(number, name)| push(&mut creds, *number, name.as_bytes()).unwrap());
        core_of(UNKNOWN, UNKNOWN, &creds)
    }

    /// Builds a core image from the encoded fields of its three nested messages.
    fn core_of(core: &[u8], thread: &[u8], creds: &[u8]) -> Vec<u8> {
        let (mut core, mut thread) = (core.to_vec(), thread.to_vec());
        push(&mut thread, CREDS, creds).unwrap();
        push(&mut core, THREAD_CORE, &thread).unwrap();
        image(CORE, &core)
    }

    #[test]
    fn images_of_a_host_that_differs_name_what_is_wanted_here() {
        for (module, named, wanted, expected) in [
            (APPARMOR, PROFILE, None, NOTHING),
            (SELINUX, LABELS, Some("none:"), NOTHING),
            (SELINUX, LABELS, Some("apparmor:docker-default"), PROFILE),
            (APPARMOR, PROFILE, Some("selinux:u:r:container_t:s0"), &LABELS[..1]),
            (NO_LSM, NOTHING, Some("apparmor:docker-default"), PROFILE),
            (APPARMOR, NOTHING, Some("apparmor:docker-default"), PROFILE),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name);
            // Core images of a process, its second thread, and a zombie.
            fs::write(path("core-1.img"), core(named)).unwrap();
            fs::write(path("core-7.img"), core(named)).unwrap();
            fs::write(path("core-8.img"), image(CORE, UNKNOWN)).unwrap();
            fs::hard_link(path("core-1.img"), path("elsewhere")).unwrap();
            let fitting = fit(dir.path(), inventory(module), wanted, Rights::ALL).unwrap();
            assert_eq!(fitting, image(INVENTORY, UNKNOWN));
            let names = ["core-1.img", "core-7.img", "core-8.img", "elsewhere"];
            let images = names.map(|name| fs::read(path(name)).unwrap());
            assert_eq!(images, [core(expected), core(expected), image(CORE, UNKNOWN), core(named)], "{wanted:?}");
        }
    }

    #[test]
    fn images_of_a_host_like_this_one_are_left_to_criu() {
        for (module, named, wanted) in [
            (APPARMOR, PROFILE, "apparmor:another"),
            (APPARMOR, PROFILE, "none:"),
            (SELINUX, LABELS, "selinux:u:r:another_t:s0"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("core-1.img");
            fs::write(&path, core(named)).unwrap();
            let before = fs::metadata(&path).unwrap().ino();
            let fitting = fit(dir.path(), inventory(module), Some(wanted), Rights::ALL).unwrap();
            assert_eq!(fitting, inventory(module));
            assert_eq!(fs::metadata(&path).unwrap().ino(), before, "{wanted}");
        }
    }

    #[test]
    fn a_task_may_do_less_than_its_container_here_and_no_more() {
        // Encoded fields: an empty `TASK_CORE`, which marks a main thread, and a `SECCOMP_MODE` of filter.
        const FIRST: &[u8] = b"\x1a\x00";
        const FILTERED: &[u8] = b"\x58\x02";
        let rights = Rights { capabilities: 1 << 40 | 0b11, no_new_privs: false, filtered: true };
        let told = |core: Vec<u8>| fits(&core, "", rights).map_err(|refused| refused.to_string());
        for set in [0x48, 0x50, 0x58, 0x60] {
            // A capability set is two 32-bit words, the low one first.
            assert_eq!(told(core_of(FIRST, FILTERED, &[set, 1, set, 0x80, 2])), Ok(true));
            let refused = told(core_of(FIRST, FILTERED, &[set, 4, set, 0])).unwrap_err();
            assert!(refused.contains("more capabilities"), "{refused}");
            // Credentials split across two protobuf fields: either part alone would pass.
            let mut parts = Vec::new();
            push(&mut parts, CREDS, &[set, 1]).unwrap();
            told(core_of(FIRST, &[FILTERED, &parts[..]].concat(), &[set, 2])).unwrap_err();
        }
        // CRIU reads only the low 32 bits of the mode, so the last value means "disabled" too.
        for no_filter in [&b""[..], b"\x58\x00", b"\x58\x80\x00", b"\x58\x80\x80\x80\x80\x10"] {
            let refused = told(core_of(FIRST, no_filter, b"")).unwrap_err();
            assert!(refused.contains("more system calls"), "{refused}");
        }
        assert_eq!(told(core_of(b"", b"", b"")), Ok(true), "another thread has the filter of the first");
    }

    #[test]
    fn a_task_gets_no_new_privileges_where_its_container_gets_none() {
        const NONE: &[u8] = b"\x90\x01\x01";
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::write(path("core-1.img"), core_of(b"", b"", NONE)).unwrap();
        fs::write(path("core-7.img"), core_of(b"", b"", b"")).unwrap();
        let rights = Rights { no_new_privs: true, ..Rights::ALL };
        fit(dir.path(), inventory(APPARMOR), Some("none:"), rights).unwrap();
        assert_eq!(fs::read(path("core-7.img")).unwrap(), core_of(b"", b"", NONE));
    }

    #[test]
    fn no_image_can_name_the_mounts_and_processes_of_this_host() {
        let numbers = |inventory: &[u8]| {
            let ids = value(record(inventory, INVENTORY).unwrap(), ROOT_IDS).unwrap().to_vec();
            let number = |namespace| decode_length_delimiter(value(&ids, namespace).unwrap()).unwrap();
            (number(PID_NS), number(MNT_NS), without(&ids, &[PID_NS, MNT_NS]).unwrap())
        };
        // Namespace ids: 1 for PID, 2 for network, 6 for mount.
        let mut about = UNKNOWN.to_vec();
        push(&mut about, ROOT_IDS, &[5 << 3, 1, 6 << 3, 2, 9 << 3, 6]).unwrap();
        let inventory = image(INVENTORY, &about);
        let (processes, mounts, others) = numbers(&apart(&inventory).unwrap());
        assert!(processes >= 1 << 31 && mounts >= 1 << 31 && u32::try_from(processes.max(mounts)).is_ok());
        assert_eq!(others, [6 << 3, 2]);
        assert_ne!(numbers(&apart(&inventory).unwrap()), (processes, mounts, others), "they can be foreseen");
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_message_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..99)) {
            prop_assert!(without(&bytes, &[]).is_none_or(|same| same == bytes));
            let _ = (capabilities(&bytes), confined(&bytes, "docker-default", true));
        }
    }
}
