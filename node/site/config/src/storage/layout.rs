//! Names of the files and directories in a site's data directory. A release has stored them, so they never change.

/// The ledger's RocksDB store.
pub const LEDGER: &str = "ledger";

/// The file in [`LEDGER`] which says that it has blocks whose signatures this site has not all verified.
pub const UNVERIFIED: &str = "UNVERIFIED";

/// Exists while the site is an archive.
pub const ARCHIVE: &str = "archive";

/// The other archives, and this one's blocks that are in a backup store or were given up.
pub const ARCHIVE_BOOK: &str = "archives.json";

/// The consensus write-ahead log.
pub const WAL: &str = "wal";

/// The handoff journal.
pub const JOURNAL: &str = "journal";

/// Exists from the loss of the journal until the offers that were open then have ended, and lists them.
pub(crate) const JOURNAL_LOST: &str = "journal-lost";

/// Exists while the mesh has a validator other than this site.
pub(crate) const OTHER_VALIDATORS: &str = "other-validators";

/// The version of the newest release that has run here.
pub(crate) const RELEASE: &str = "release";

/// Exists while the site is being drained, so that a drain survives a restart.
pub const DRAINED: &str = "drained";

/// The deadline of the site's drain. It is in the run directory, so a boot ends it.
pub const DRAIN_PLAN: &str = "drain.json";

/// The images that are known to be public, and those that other operators have shown to have.
pub const GUEST_IMAGES: &str = "guest-images.json";

/// The report of the last drain with a deadline.
pub const DRAIN_REPORT: &str = "last-drain.json";

/// Exists from `godwit leave` until the site is admitted again.
pub const LEFT: &str = "left";

/// The time of the latest start, in ms since 1970.
pub const BEGUN: &str = "begun";

/// The serial numbers of the site's board, and whether another machine runs with its key.
pub(crate) const MACHINE: &str = "machine.json";

/// The site's relays, and the addresses and relays that its peers have announced.
pub const ADDRESS_BOOK: &str = "addresses.json";

/// The files that hold the ledger's reserve of disk space.
pub const RESERVE: &str = "reserve";

/// The images and volumes that count for each guest's disk limit, and the containers that were stopped for disk space.
pub const DISK_ACCOUNTS: &str = "disk.json";

/// The container engine's state.
pub const ENGINE: &str = "engine";

/// Cached image layers and partial image transfers.
pub const IMAGES: &str = "images";

/// Image archives and backups while they are transferred. Emptied at each start.
pub const UPLOADS: &str = "uploads";

/// The beginning of the name of each local copy of a backup in [`UPLOADS`].
pub const BACKUP_COPY: &str = "copy-";

/// One directory for each open handoff. The run directory has one of the same name.
pub const HANDOFFS: &str = "handoffs";

/// The containers that the mesh had when this site was upgraded from a release with laxer defaults.
pub const INHERITED: &str = "inherited.json";

/// The site that each local container came from.
pub const ORIGINS: &str = "origins";

/// Exists from a reboot until the engine has listed the containers that it ended. Godwit may restart in between.
pub const RESTARTED: &str = "restarted";

/// In the run directory: identifies the machine's boot to a round of reboots.
pub const BOOT: &str = "boot";

/// In the run directory: exists while the site is drained for its turn to reboot.
pub const REBOOT_DRAIN: &str = "reboot-drain";

/// The problems that `godwit health` showed when the site last took the turn to reboot.
pub const PROBLEMS_BEFORE_REBOOT: &str = "problems-before-reboot.json";

/// Markers of containers that a reboot ended and that may have to be started again.
pub const ENDED: &str = "ended";

/// For each local container, the cause of its last exit and its failures in a row.
pub const ENDINGS: &str = "endings";

/// Markers of containers that an operator stopped.
pub const STOPPED: &str = "stopped";

/// Markers of containers whose deployment or removal may be incomplete.
pub const UNSETTLED: &str = "unsettled";

/// Markers of those among them that are being removed.
pub const REMOVALS: &str = "removals";

/// The protection of each new container for which the ledger may not have it yet.
pub const OWED_PROTECTION: &str = "owed-protection";

/// The protected containers that run without a fence, because no checkpoint of them was signed yet.
pub const UNFENCED: &str = "unfenced.json";

/// One store for each container of which this site is the standby.
pub const STANDBY: &str = "standby";

/// In each such store, the prefix of its images' directories.
pub const HELD_IMAGE: &str = "image";

/// For each container that this site has taken over and brought up, the id of that record.
pub const ACTIVATED: &str = "activated";

/// For each container, this site's `PassOn` or `Recovered` record, until the ledger has it.
pub const VERDICTS: &str = "verdicts";
/// For each protected container of this site, the files that its standby's checkpoint has.
pub const COPIED: &str = "copied";
/// The longest lease that this validator may have granted, in ms.
pub const LONGEST_LEASE: &str = "longest-lease";

/// The specification of each container whose home this site is.
pub const HOMES: &str = "homes";

/// The Compose files that were applied through the API.
pub const PROJECTS: &str = "projects";

/// The specifications of the revisions that this site has replaced, or has had replaced.
pub const REVISIONS: &str = "revisions";

/// For each job, the signed revision that waits for the end of its run.
pub const WAITING_REVISIONS: &str = "waiting-revisions";

/// The specifications of fleets' revisions, each named by its digest.
pub const FLEETS: &str = "fleets";

/// A note for each removed member of an unenrolled client, with the volumes that are to be deleted.
pub const FORMER_CLIENTS: &str = "former-clients";

/// The tokens by which clients enrol, each with a hash of its secret.
pub const CLIENT_TOKENS: &str = "client-tokens.json";

/// Markers of the volumes that removed containers have left at other sites.
pub const LEFT_VOLUMES: &str = "left-volumes";

/// The lasting settings of removed containers, for the next containers on their volumes.
pub const PREDECESSORS: &str = "predecessors";

/// The operator's stores of backups with their secrets, and the results of backups.
pub const BACKUP_BOOK: &str = "backups.json";

/// restic's cache of the stores' indexes.
pub const BACKUP_CACHE: &str = "backup-cache";

/// The writable layers and unnamed volumes of the containers that restores have replaced.
pub const REPLACED: &str = "replaced";

/// The age of each item of set-aside data, and the record of those that were removed.
pub const SET_ASIDE_BOOK: &str = "set-aside.json";

/// A file for each copy that `backup verify` has yet to remove, with the name of its tenant.
pub const SCRATCH_COPIES: &str = "scratch-copies";

/// Markers of the Docker volumes that this site has copied into the mesh.
pub const FROM_DOCKER: &str = "from-docker";

/// The RocksDB store of users and tenants.
pub const USERS: &str = "users";

/// The API's self-signed certificate, with its key.
pub const API_IDENTITY: &str = "api.pem";

/// The proposals that the site has made or was asked to approve.
pub const PROPOSALS: &str = "proposals.json";

/// The invitations that the site has issued, without their secrets.
pub const INVITATIONS: &str = "invitations.json";

/// The failures that the site has seen.
pub const FAILURES: &str = "failures.json";

/// Exists while the site runs, and after a crash. Its modification time is the site's last sign of life.
pub const RUNNING: &str = "running";

/// The log and the process id of a site that `godwit up` or `join` started without systemd.
pub const DETACHED_LOG: &str = "godwit.log";
pub const DETACHED_PID: &str = "godwit.pid";

/// Exists while the site is drained because its Kubernetes node is cordoned.
pub const CORDONED: &str = "cordoned";

/// The changes that the site has made while it was cut off, until the ledger has them, and their conflicts.
pub const PENDING: &str = "pending.json";

/// Markers of containers that were started without a quorum, and that none has confirmed as this site's since.
pub const STARTED_ALONE: &str = "started-alone";

/// Markers of the containers whose ports this site keeps, because it had them when their ports' home left the mesh.
pub const INHERITED_PORTS: &str = "inherited-ports";

/// The recovery in which the site takes part.
pub const PLEDGE: &str = "pledge.json";
