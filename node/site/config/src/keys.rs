//! The table of settings, from which the defaults, the example file, the remedies and the reference page are made.

/// One setting.
pub struct Key {
    /// Its name.
    pub name: &'static str,
    /// Its default as TOML.
    pub default: &'static str,
    /// What it is for, with its unit and bounds.
    pub help: &'static str,
}

const fn key(name: &'static str, default: &'static str, help: &'static str) -> Key {
    Key { name, default, help }
}

/// All of them, in the order of the example file.
pub const KEYS: &[Key] = &[
    key("data_dir", r#""/var/lib/godwit""#, "Directory for the ledger, the journal and the files of migrations."),
    key(
        "run_dir",
        r#""/run/godwit""#,
        "Directory on a tmpfs for the sockets and checkpoints of migrating containers. Its path has at most 40 \
         bytes.",
    ),
    key("genesis", r#""/etc/godwit/genesis.toml""#, "The mesh's genesis file, identical on all sites."),
    key("key", r#""/etc/godwit/site.key""#, "The site's secret key file, mode 600. `godwit init` creates it."),
    key(
        "operators",
        "[]",
        "Public keys of the operators that this site obeys, at most 64. Their sites may deploy here, drain this site, and \
         operate every container that runs here. The site also obeys the operator of its own key or mandate.",
    ),
    key(
        "listen",
        r#"["/ip4/0.0.0.0/udp/4101/quic-v1", "/ip4/0.0.0.0/tcp/4101", "/ip6/::/udp/4101/quic-v1", "/ip6/::/tcp/4101"]"#,
        "Multiaddresses to listen on for other sites, over QUIC or TCP. A host without IPv6 skips `/ip6/::`.",
    ),
    key(
        "peers",
        "[]",
        "Multiaddresses of bootstrap peers, for example \"/ip4/192.0.2.7/udp/4101/quic-v1\". The members' addresses \
         in the ledger are dialled too.",
    ),
    key("mdns", "true", "Discover sites on the local network by multicast DNS."),
    key(
        "reachable",
        r#""auto""#,
        "Whether other sites can dial the `listen` addresses: true, false (behind NAT without port forwarding), or \
         \"auto\" to have peers probe them. Other members relay for an unreachable site.",
    ),
    key(
        "relay_mbit",
        "200",
        "Bandwidth limit for relaying between members that cannot reach each other, in Mbit/s, 0 to 100000. 0 \
         disables relaying. Only a reachable site relays.",
    ),
    key(
        "transfer_mbit",
        "0",
        "Bandwidth limit for all of this site's transfers of memory, files, images and checkpoints together, in each \
         direction, in Mbit/s, 0 to 100000. 0 sets no limit.",
    ),
    key(
        "link_probes",
        "true",
        "Whether this site measures the link from each connected site, with up to 4 MiB, before their first transfer. Without \
         that its first bids guess the rate.",
    ),
    key(
        "address",
        r#""auto""#,
        "The IPv4 or IPv6 address at which other sites reach this one. \"auto\" uses the source addresses of the \
         default routes.",
    ),
    key(
        "network",
        r#""""#,
        "Label of the network that this site is on, at most 64 bytes. Sites with the same label prefer each other \
         as targets.",
    ),
    key(
        "labels",
        "[]",
        "This site's labels, for example \"region=north\", at most 16. `godwit deploy --require` selects sites by them.",
    ),
    key(
        "default_operators",
        "[]",
        "The operators whose sites may have the containers and services that are deployed here without `--operators`: \
         \"own\" or public keys. An empty list stands for this operator and the hosts that it uses.",
    ),
    key("default_sites", "[]", "As `default_operators`, for `--sites`: names or ids of sites."),
    key("default_require", "[]", "As `default_operators`, for `--require`: tests of labels."),
    key("gossip_ms", "5000", "Longest interval between this site's capacity announcements, in ms, 100 to 10000."),
    key(
        "access_listen",
        r#""auto""#,
        "The UDP address for vehicles, such as \"0.0.0.0:4102\", or \"off\". \"auto\" uses the port after that of \
         `listen`. The site opens it once the mesh has an enrolled client.",
    ),
    key(
        "position",
        r#""""#,
        "Latitude and longitude of this site's antenna in degrees, such as \"44.4949,11.3426\". It helps to predict \
         a vehicle's next site.",
    ),
    key(
        "cells",
        "[]",
        "The cell ids and BSSIDs that this site serves, at most 16. Vehicles map their signals by them.",
    ),
    key(
        "cpu_threshold",
        "800",
        "CPU use above which the site offers containers, in thousandths, 1 to 1000. The site also declines a \
         container that could take it above this, except in a drain, for `godwit migrate` and as a standby.",
    ),
    key(
        "memory_threshold",
        "800",
        "Memory use above which the site offers containers, in thousandths, 1 to 1000. The site also declines a \
         container that could take it above this, except in a drain, for `godwit migrate` and as a standby.",
    ),
    key(
        "gpu_threshold",
        "900",
        "Busy time of a GPU above which the site offers containers that use it, in thousandths, 1 to 1000.",
    ),
    key("gpu_memory_threshold", "900", "The same for a GPU's memory."),
    key(
        "class",
        r#""edge""#,
        "\"edge\" or \"cloud\". A cloud site wins a container only if no edge site fits, and gives it back when one does.",
    ),
    key(
        "milliwatts_per_core",
        "10000",
        "Power that one busy core adds, in mW, 0 to 1000000. The default policy weighs it.",
    ),
    key(
        "sleep_hook",
        r#""""#,
        "Absolute path of a program that runs when this site goes to sleep under the policy `eco`. It may suspend the machine.",
    ),
    key(
        "wake_hook",
        r#""""#,
        "Absolute path of a program that runs when this site wakes, and when it starts. Handoffs wait for it, at most 60 s.",
    ),
    key(
        "wake_peer_hook",
        r#""""#,
        "Absolute path of a program that resumes a suspended peer, for example by Wake-on-LAN. It gets the variables \
         PEER_NAME, PEER_ID and PEER_ADDRESS.",
    ),
    key(
        "entry_ports",
        r#"["1-65535"]"#,
        "The ports and ranges that this site opens for its operator's containers that name it in `--publish-at`.",
    ),
    key("guest_entry_ports", r#"["20000-29999"]"#, "Those of `entry_ports` that a tenant's container may have."),
    key("lan_addresses", "[]", "The addresses that `--lan-address` may take here, for example \"192.168.1.48/28\"."),
    key("guest_lan_addresses", "[]", "Those of `lan_addresses` that a tenant or another operator may take."),
    key(
        "dns_listen",
        "[]",
        "Addresses at which the site answers NAME.godwit for its host and its LAN, for example [\"127.0.0.153:53\", \
         \"192.168.1.10:53\"].",
    ),
    key(
        "routed_networks",
        "[]",
        "Networks whose machines may reach every port of the containers through this site, by a route to the mesh's \
         range, for example [\"192.168.1.0/24\"]. All others reach only published ports.",
    ),
    key(
        "dns_routed",
        "false",
        "Whether the machines of routed_networks have a route to the mesh's range. If so, they are told containers' own \
         addresses, and otherwise those of sites that publish their ports.",
    ),
    key(
        "ingress_listen",
        r#""""#,
        "Address of the HTTP ingress, for example \"0.0.0.0:4181\". Anyone who reaches it can use the published services. \
         Empty disables it.",
    ),
    key(
        "hysteresis",
        "50",
        "How far use must fall below its threshold to end an overload, in thousandths. Must be less than both \
         thresholds.",
    ),
    key(
        "overload_ms",
        "3000",
        "How long use must exceed a threshold before the site offers containers, in ms, 0 to 3600000.",
    ),
    key("dwell_ms", "30000", "Minimum time that a container stays after it arrives, in ms, 0 to 86400000."),
    key(
        "retry_ms",
        "30000",
        "Delay before a container is offered again after a failed offer, in ms, 0 to 86400000. It grows with \
         consecutive failures.",
    ),
    key("offer_window_ms", "1000", "Longest time for bidding on this site's offers, in ms, 50 to 60000."),
    key(
        "mobility",
        "\"predictive\"",
        "How this site's containers follow their clients. \"predictive\": ahead of time, and to the site that a client \
         attaches to. \"reactive\": only after a report of a weak signal. \"off\": \
         not at all.",
    ),
    key(
        "client_threshold_dbm",
        "-95",
        "Signal strength of the serving site below which a container may follow its client to another site, in dBm, \
         -140 to 0.",
    ),
    key("client_margin_db", "6", "How much stronger the other site's signal must be, in dB, 0 to 60."),
    key(
        "ready_timeout_ms",
        "30000",
        "How long a source waits for a winner that is not ready and reports no progress, in ms, 100 to 3600000.",
    ),
    key(
        "prepare_timeout_ms",
        "1200000",
        "How long a source waits for a winner to become ready even if it reports progress, in ms, 1000 to 86400000.",
    ),
    key(
        "ready_fresh_ms",
        "2000",
        "A source freezes the container only if the winner's `Ready` record is younger than this, in ms, 100 to \
         60000.",
    ),
    key(
        "yield_timeout_ms",
        "120000",
        "How long a ready target waits for the frozen container's checkpoint, in ms, 100 to 3600000.",
    ),
    key(
        "receipt_timeout_ms",
        "15000",
        "How long a source that has yielded waits for the receipt before it aborts, counted from the target's last \
         read of the checkpoint, in ms, 100 to 3600000.",
    ),
    key(
        "slowest_link_mbit",
        "16",
        "The slowest link that a source allows for, in Mbit/s, 1 to 100000. It gives up on a target that fetches \
         the checkpoint more slowly. It also allows for half of `transfer_mbit` of either site.",
    ),
    key("again_ms", "5000", "Resubmit an uncommitted record after this many milliseconds, 100 to 600000."),
    key(
        "deadline_scale",
        "1",
        "Factor for every deadline of this site, 1 to 100: the built-in ones, `offer_window_ms`, `ready_fresh_ms` \
         and the `_timeout_ms` settings. Raise it if migrations time out on a slow or emulated machine.",
    ),
    key(
        "warm_budget",
        "250",
        "Share of the site's memory for warm copies, in thousandths, 0 to 1000. A warm copy holds the pages and files \
         of a container that was here, so that its return sends only what differs. 0 keeps none.",
    ),
    key("warm_ttl_ms", "300000", "How long a warm copy is kept, in ms, 1000 to 86400000."),
    key(
        "retain",
        r#""auto""#,
        "Number of newest blocks to keep, at least 64, or \"all\". A site that keeps all is an archive: it can be \
         audited from genesis, and fetches every block that it missed. Any other site verifies fewer signatures, and \
         catches up sooner after a long absence. \"auto\" is 100000, but `godwit follow`, and a validator that has all \
         blocks, become archives for good.",
    ),
    key(
        "ledger_limit_mb",
        r#""auto""#,
        "Size of the ledger at which its oldest blocks go, in MiB, as far as an archive has them. An archive puts them into a \
         backup store, and without one keeps them. \"auto\" is a quarter of the disk, and half at an archive. 0 is no limit.",
    ),
    key("expect_archive", "true", "Whether `godwit health` fails when the mesh has no archive."),
    key(
        "engine",
        r#""docker""#,
        "The container engine: \"docker\"; \"runc\", which needs no daemon; or \"kubernetes\" on a cluster's node. Existing \
         containers stay with the engine that created them.",
    ),
    key("docker", r#""unix:///var/run/docker.sock""#, "Docker's socket, for the \"docker\" engine."),
    key(
        "kubeconfig",
        r#""/etc/godwit/kubeconfig""#,
        "The site's credentials for its cluster, for the \"kubernetes\" engine. The cluster's name in this file is its name in \
         the mesh.",
    ),
    key("kubernetes_node", r#""auto""#, "This machine's name in `kubectl get nodes`. \"auto\" is its host name."),
    key(
        "containerd",
        r#""auto""#,
        "Absolute path of the socket of the kubelet's containerd. \"auto\" finds a distribution's own too.",
    ),
    key(
        "guest_namespaces",
        r#"["default"]"#,
        "The namespaces in which the MobilePods of other clusters may run at this node.",
    ),
    key(
        "guest_pod_fields",
        "[]",
        "What the templates of other clusters' MobilePods may use here: \"annotations\", \"configMap\", \"priorityClassName\", \
         \"secret\", \"serviceAccount\" and \"tolerations\". With \"secret\" or \"serviceAccount\", every member of the mesh can \
         read the Secrets or use the accounts of `guest_namespaces`.",
    ),
    key(
        "force_moves",
        "false",
        "Whether every move from this site is as with `godwit migrate --force`: the container moves although that changes state \
         which it may rely on, and the site logs a warning.",
    ),
    key(
        "early_handoffs",
        "true",
        "Whether an unprotected container resumes before the ledger has committed its move, if the other site \
         agrees. That shortens the downtime between distant sites. But a container whose target fails during the downtime \
         then stays frozen until that site returns, or until `godwit reclaim`.",
    ),
    key(
        "ready_sleepers",
        "4",
        "How many sleeping containers keep their namespaces and network, so that they wake without the engine's start. \
         The most recently used come first. Each takes about 23 MiB of memory. At most 1000; 0 turns this off.",
    ),
    key(
        "one_way_moves",
        "false",
        "Whether a vehicle, an overload or a return may take a container from this site to one from which it could not come \
         back with its memory. `godwit sites --moves` shows those sites. `migrate` and a drain always may.",
    ),
    key(
        "return_after_drain",
        "true",
        "Whether the containers that a drain moves away from this site come back once it is healthy again. \
         After `godwit reboot` they always do.",
    ),
    key(
        "baseline",
        r#""host""#,
        "The processor and kernel that a container is shown if it starts at this site without `--baseline`: \"x86-64-v2\", \
         \"x86-64-v3\", \"mesh\" or \"host\". Stateless containers, and those with devices or access to the host, get none from it.",
    ),
    key(
        "criu",
        r#""auto""#,
        "Absolute path of CRIU 4.2 or newer. \"auto\" uses the one in Godwit's package, or else `criu` in PATH.",
    ),
    key(
        "revive",
        "true",
        "Start this site's containers again from their entrypoints after a reboot, except those stopped by `godwit \
         stop`.",
    ),
    key(
        "revive_alone",
        "true",
        "Whether a site that hears no quorum for 15 s after a reboot starts the containers that only it can be running. \
         Otherwise it waits for the ledger.",
    ),
    key(
        "shutdown_drain_s",
        "90",
        "The longest time for which a shutdown of the machine waits while the site moves its containers to other sites, in \
         seconds, up to 150. The drain ends with the next boot. With 0 a shutdown moves nothing.",
    ),
    key(
        "sleep_on_shutdown",
        "true",
        "Whether the site puts its containers to sleep when the machine shuts down, and resumes them with their memory after \
         the boot. Otherwise they are stopped, and started again.",
    ),
    key(
        "keep_client_volumes_days",
        r#""forever""#,
        "The days after which the site deletes the volumes of a client's own member once that client was unenrolled. With \
         \"forever\" they stay until a user removes them.",
    ),
    key(
        "vote",
        "true",
        "Whether the mesh may make this site a validator by itself. Turn it off on a machine that is often switched off.",
    ),
    key(
        "verify_checkpoints",
        r#""others""#,
        "The sites whose checkpoints this site verifies before CRIU reads them: those of \"others\" than its operator, or \"all\".",
    ),
    key(
        "restore_from",
        r#""all""#,
        "The sites whose checkpoints this site restores: \"all\", or a list of their ids. It declines stateful containers from others.",
    ),
    key(
        "guest_capabilities",
        "[]",
        "The capabilities beyond Docker's default set that a tenant's or another operator's container may have here, such as \
         [\"NET_ADMIN\"].",
    ),
    key(
        "guest_privileges",
        "[]",
        "The privileges that such a guest may have: \"realtime\" for the ulimits rtprio and nice, \"ulimits\" for limits \
         above `ulimit_ceilings`, \"shared-ipc\" for an IPC namespace of a group, \
         and \"sysctls\" for those that can affect the host. \"host-paths\", \"devices\", \"privileged\", \
         \"host-network\", \"host-namespaces\" and \"unconfined\" open the host itself.",
    ),
    key(
        "guest_cpu_m",
        "1000",
        "The CPU limit of a guest's container that has none, in thousandths of a core, from 10.",
    ),
    key("guest_memory_mb", "1024", "The memory limit of a guest's container that has none, in MiB, from 6."),
    key("guest_pids_limit", "4096", "The most processes and threads in each guest's container; 0 for no limit."),
    key(
        "deployer_devices",
        r#"["nvidia.com/gpu"]"#,
        "The kinds of CDI devices that a deployer's container may have here, beside those of `guest_devices`.",
    ),
    key(
        "guest_devices",
        "[]",
        "The kinds of CDI devices that a tenant's or another operator's container may have here.",
    ),
    key(
        "guest_service_images",
        "[]",
        "The images that other operators' services may start here: names, or prefixes that end with `*`. No prefix covers an \
         image id or a tenant's upload, and `*` alone covers no registry for which this site has a login.",
    ),
    key(
        "shared_images",
        "[]",
        "The images of this site that tenants and other operators may run, beside their own and those that a registry gives \
         without a login: names, or prefixes that end with `*`. No prefix covers a tenant's upload.",
    ),
    key(
        "deployer_capabilities",
        "[]",
        "The capabilities beyond Docker's default set that a deployer, a MobilePod or another site's command may have here, in \
         addition to `guest_capabilities`.",
    ),
    key("deployer_privileges", "[]", "The privileges that they may have, in addition to `guest_privileges`."),
    key(
        "ulimit_ceilings",
        r#"["memlock=8388608", "msgqueue=819200"]"#,
        "The highest resource limits of a container without the privilege \"ulimits\", as NAME=NUMBER for core, memlock, \
         msgqueue, nofile, nproc or sigpending.",
    ),
    key(
        "admins_from",
        "[]",
        "The sites whose admins count as admins here, in their commands and for the containers that they deployed: \"all\", or \
         a list of site ids. Only sites that may deploy here count. Other sites' admins count as deployers at most.",
    ),
    key(
        "api_socket",
        r#""/run/godwit/api.sock""#,
        "UNIX socket of the local API, accessible only to its owner (mode 600).",
    ),
    key(
        "api_listen",
        r#""""#,
        "Serve the API and the dashboard on this address, for example \"0.0.0.0:4180\". Any address but loopback speaks \
         only TLS. Empty disables it.",
    ),
    key("api_token_file", r#""""#, "File with a bearer token for `api_listen` that has an admin's rights, mode 600."),
    key(
        "api_tls_cert",
        r#""""#,
        "PEM file with the certificate chain for `api_listen`, read again every 10 s. Without it the site makes a \
         self-signed certificate, and logs its fingerprint.",
    ),
    key("api_tls_key", r#""""#, "PEM file with the key of `api_tls_cert`."),
    key(
        "registration",
        r#""invitation""#,
        "How users get an account: \"approval\" lets anyone register and wait for an admin; \"invitation\" needs an \
         admin's link.",
    ),
    key(
        "ledger_names",
        r#""hashed""#,
        "How records name this site's users, for every member and for good: \"plain\", or \"hashed\" for a keyed hash that \
         `godwit user disclose` reveals.",
    ),
    key("oidc_client_secret_file", r#""""#, "File with the client secret, if the identity provider demands one."),
    key("oidc_device_client_id", r#""""#, "Client id for `godwit login`, if the provider needs a second client."),
    key("oidc_device_secret_file", r#""""#, "File with the secret of `oidc_device_client_id`."),
    key(
        "guest_disk_mb",
        "10240",
        "The disk space that each tenant and each other operator may use at this site for layers, volumes, logs and \
         images, in MiB, with 64 files for each MiB. 0 is no limit.",
    ),
    key(
        "ledger_reserve_mb",
        "256",
        "Disk space that is set aside for the ledger, in MiB. Containers that go on filling a full disk are paused until there \
         is room. 0 sets nothing aside.",
    ),
    key(
        "image_limit_mb",
        "0",
        "Size of the pulled, received and cached images above which the site removes those that nothing needs, in MiB. \
         0 is no limit.",
    ),
    key(
        "image_min_free_mb",
        "2048",
        "Free disk space below which the site removes the pulled and received images that nothing needs, in MiB. With 0 \
         and no `image_limit_mb`, pulled images stay.",
    ),
    key(
        "backup_check_s",
        "604800",
        "The time between two checks of each backup store, in seconds. With 0 this site leaves the checks to the \
         operator's other sites.",
    ),
    key("backup_check_mb", "256", "The size of the random sample of a backup store's data that a check reads, in MiB."),
    key(
        "upload_limit_mb",
        "4096",
        "The largest image archive that the API accepts as an upload, in MiB, 0 to 1048576. 0 refuses all uploads.",
    ),
    key(
        "log",
        r#""info,arc_malachitebft_core_consensus=warn""#,
        "Log filter in the syntax of `tracing`, for example \"info,godwit_net=debug\".",
    ),
    key("log_format", r#""text""#, "Log format: \"text\" or \"json\"."),
];

/// What a key is for.
pub(super) fn help(name: &str) -> Option<&'static str> {
    KEYS.iter().find(|key| key.name == name).map(|key| key.help)
}
