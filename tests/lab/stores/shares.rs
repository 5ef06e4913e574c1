//! A store in a directory is where its user thinks, and a backup that lacks a part fails.

use anyhow::{Result, ensure};
use godwit_tests::Node;
use godwit_tests::store::make_quick_repository;

use super::{IDLE, backups, godwit, refused};

/// An overlay stands for the share, because it is a file system of its own that needs neither a device nor a server.
const MOUNT: &str = "mount -t overlay -o lowerdir=/nas/lower,upperdir=/nas/upper,workdir=/nas/work share /mnt/backups";

const ADD: &str = "backup store add share /mnt/backups --password-file /root/password";

/// `owner` has the container `db` and the image `busybox`, and `other` is another site of its operator. Both have a store `nas`.
pub(super) fn scenario(owner: &Node, other: &Node) -> Result<()> {
    let (shell, create) = (
        |script: &str| owner.site().shell(script),
        |name: &str| godwit(owner, &format!("backup create {name} --store share")),
    );
    owner.site().put(other.site().shell("cat /root/password")?.as_bytes(), "/root/password")?;
    refused(godwit(owner, ADD), "`--same-disk`")?;
    shell("test ! -e /mnt/backups")?;

    // The mount point has a repository too, as after an earlier slip.
    make_quick_repository(owner, "/mnt/backups")?;
    shell(&format!(
        "mkdir /nas; mount -t tmpfs tmpfs /nas; mkdir /nas/lower /nas/work; cp -a /mnt/backups /nas/upper; {MOUNT}"
    ))?;
    refused(godwit(owner, ADD), &format!("at {}: the store `share` is not mounted", other.name))?;
    let files = "find /mnt/backups | sort";
    shell("umount /mnt/backups")?;
    let before = shell(files)?;
    refused(create("db"), "the store `share` is not mounted")?;
    ensure!(shell(files)? == before, "the backup has written to the mount point");
    shell(MOUNT)?;

    shell("mkdir /srv/uploads; chmod 777 /srv/uploads")?;
    godwit(
        owner,
        &format!("deploy --name web -v /srv/uploads:/uploads -v /etc/os-release:/release:ro --copy-paths {IDLE}"),
    )?;
    refused(create("web"), "`godwit.backup.exclude=/srv/uploads`")?;
    ensure!(backups(owner, "web --store share")?.len() == 1, "the incomplete backup is not kept");
    godwit(owner, "update web --label godwit.backup.exclude=/srv/uploads")?;
    create("web").map(drop)
}
