//! The options of `docker run` that travel with a container, and the rules that both the API and the runtime enforce for them.

pub use godwit_options::{
    AnyPort, BackupCalendar, BackupSchedule, BaselineChoice, ConfigDirectory, ConfigFile, DeviceShare, FILES_MAX,
    GroupOptions, HealthCheck, HostAccess, HostBind, HostDevice, HostNamespace, JobSchedule, MoveHooks,
    NetworkAttachment, NetworkOptions, PodContainer, PodMember, PodMount, PodOptions, PodVolumes, Restart, RunOptions,
    RunTimeout, SecurityLayer, SleepAfter, Ulimit, VolumeMount, capability_bits, capability_names, is_name,
};
