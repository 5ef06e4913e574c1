//! The rows of the benchmark, as scripts of bash. They know the input's size `$n` and the other site's address `$other`.
//!
//! Godwit's container is `ours`. Docker's, with the same content, is `theirs`.

/// The rows that share an input.
pub struct Scene {
    pub unit: &'static str,
    pub sizes: [u64; 2],
    /// Whether the links have 1 Gbit/s. The limit stays for all later scenes.
    pub is_limited: bool,
    /// Makes the input at the first site.
    pub prepare: &'static str,
    pub rows: &'static [Row],
}

pub struct Row {
    pub name: &'static str,
    /// The other tool.
    pub beside: &'static str,
    /// Whether the two commands run at the second site.
    pub is_remote: bool,
    /// Precedes each pair of them, at the first site.
    pub before: &'static str,
    pub ours: &'static str,
    pub theirs: &'static str,
}

const fn row(name: &'static str, ours: &'static str, beside: &'static str, theirs: &'static str) -> Row {
    Row { name, beside, is_remote: false, before: "", ours, theirs }
}

impl Row {
    const fn remote(self) -> Self {
        Self { is_remote: true, ..self }
    }

    const fn after(self, before: &'static str) -> Self {
        Self { before, ..self }
    }
}

/// Precedes every script.
pub const PREAMBLE: &str = r#"
    set -euo pipefail
    export -n BASH_ENV
    cd /var/tmp
    export RESTIC_PASSWORD=bench RESTIC_REPOSITORY=/var/tmp/theirs.restic
    SSH="ssh -c aes128-gcm@openssh.com"
    get() { curl -sf --unix-socket "$1" "http://site$2"; }
    api() { get /run/godwit/api.sock "$1"; }
    engine() { get /var/run/docker.sock "$1"; }
    holder() { get /proc/$(pgrep -xf 'sleep 1000d')/root/var/run/docker.sock "$1"; }
    their_list() { engine '/containers/json?filters=%7B"name":%5B"theirs"%5D%7D'; }
    twins() {
        godwit deploy --name ours --stop-signal KILL -v ours:/data shell -- sh -c "$1; exec sleep infinity"
        docker run -d --name theirs --stop-signal KILL -v theirs:/data shell sh -c "$1; exec sleep infinity"
    }
    file() { mkdir -p input; head -c ${n}M /dev/urandom >input/file; }
    files() { mkdir -p input; head -c $((n * 2))K /dev/urandom | split -b 2K -a 6 - input/; }
    fill() { godwit cp input ours:/data/; docker cp input theirs:/data/; }
    empty() { godwit exec ours -- rm -rf /data/input; docker exec theirs rm -rf /data/input; }
    forget() { rm -rf out*; $SSH $other 'rm -rf /var/tmp/out*'; }
    home() { until $SSH $other godwit migrate ours --to s1 || godwit exec ours -- true; do sleep 1; done; forget; }
    store() {
        godwit backup store rm vault || true
        rm -rf ours.restic theirs.restic; echo bench >password
        godwit backup store add vault /var/tmp/ours.restic --same-disk --password-file password || true
        restic init
    }
    each() { many "$1" | xargs -P 4 -I NAME "${@:2}"; }
    many() { seq -f "$1%g" $n; }"#;

/// Runs once, at the first site.
pub const SETUP: &str = r"
    chmod 755 /usr/local/sbin/docker-compose
    $SSH $other chmod 755 /usr/bin/godwit-client
    programs=$(echo /bin/sh; which cat head rm seq sleep socat true)
    tar -ch --no-recursion /run /etc/passwd /etc/group $programs $(ldd $programs | grep -o '/[^ ]*[.]so[^ ]*' | sort -u) | docker import - shell
    docker save shell | $SSH $other docker load";

/// Follows each scene, at both sites.
pub const CLEAN: &str = r"
    [[ ! -e pids ]] || kill $(cat pids)
    godwit drain --off
    godwit --json ps | jq -r '.[].container' | xargs -r -P 4 -n 16 godwit rm --force
    docker ps -aq | xargs -r docker rm --force
    godwit --json volume ls | jq -r '.volumes[].name' | sort -u | xargs -r godwit volume rm
    docker volume prune --all --force
    rm -rf /var/tmp/*";

const COPIES: &[Row] = &[
    row("`cp` in", "godwit cp input ours:/data/", "`docker cp`", "docker cp input theirs:/data/").after("empty"),
    row("`cp` out", "godwit cp ours:/data/input out1", "`docker cp`", "docker cp theirs:/data/input out2").after("forget"),
    row("`cp` from another site", "godwit cp ours:/data/input out1", "`scp`", "scp -r $other:/var/tmp/input out2")
        .remote()
        .after("forget"),
    row("`volume export`", "godwit volume export --live ours -o out1", "`tar`", "tar -cf out2 input; sync out2").after("forget"),
    row(
        "`volume import`",
        "godwit volume import copy input.tar",
        "`tar` and `sync`",
        "mkdir out; tar -C out -xf input.tar; sync",
    )
    .after("forget; tar -cf input.tar input; godwit volume rm copy || true"),
    row("a first backup", "godwit backup create ours", "restic", "restic backup input").after("store"),
    row("a backup without changes", "godwit backup create ours", "restic", "restic backup input")
        .after("store; godwit backup create ours; restic backup input"),
    row("a restore", "godwit backup restore ours --name copy", "restic", "restic restore latest --target out; sync").after(
        "store; godwit backup create ours; restic backup input; forget; godwit rm -f copy && godwit volume rm copy_ours || true",
    ),
];

const MOVES: &[Row] = &[row(
    "a move of files at 1 Gbit/s",
    "godwit migrate ours --to s2",
    "`rsync -a` and `sync`",
    r#"rsync -a -e "$SSH" input $other:/var/tmp/out; $SSH $other sync"#,
)
.after("home")];

const MEMORY: &str = "godwit deploy --name ours $workload -- --memory-mb $n; file
    until curl -sf http://$(godwit --json ps | jq -r '.[].address'):8080/; do sleep 1; done";

const LOGS: &[Row] = &[
    row("`logs`", "godwit logs ours", "`docker logs`", "docker logs theirs"),
    row("`logs --tail 10`", "godwit logs --tail 10 ours", "`docker logs`", "docker logs --tail 10 theirs"),
    row("`logs` from another site", "godwit logs ours", "`ssh docker logs`", "$SSH $other docker logs theirs").remote(),
    row(
        "logs by the HTTP API",
        "api /v1/containers/ours/logs",
        "Docker's API",
        "engine '/containers/theirs/logs?stdout=1'",
    ),
];

const EXECS: &[Row] = &[
    row(
        "`exec` with output",
        "godwit exec ours -- cat /data/input/file",
        "`docker exec`",
        "docker exec theirs cat /data/input/file",
    ),
    row(
        "`exec` with input",
        "godwit exec -i ours -- sh -c 'cat >/dev/null' <input/file",
        "`docker exec`",
        "docker exec -i theirs sh -c 'cat >/dev/null' <input/file",
    ),
    row(
        "`exec` from another site",
        "godwit exec ours -- cat /data/input/file",
        "`ssh docker exec`",
        "$SSH $other docker exec theirs cat /data/input/file",
    )
    .remote(),
    row("`load`", "godwit load ours.tar", "`docker load`", "docker load -i theirs.tar").after(
        "for name in ours theirs; do
            godwit rmi $name || true; docker rmi $name || true; file
            tar -c input | docker import - $name; docker save -o $name.tar $name; docker rmi $name
        done",
    ),
];

const CONTAINERS: &[Row] = &[
    row("`ps`", "godwit ps", "`docker ps`", "docker ps --filter name=theirs"),
    row("`ps` at another site", "godwit ps", "`ssh docker ps`", "$SSH $other docker ps --filter name=theirs").remote(),
    row("containers by the HTTP API", "api /v1/containers", "Docker's API", "their_list"),
    row("containers by the Docker API", "holder /containers/json", "Docker's API", "their_list"),
    row("the dashboard's overview", "api /v1/overview", "Docker's API", "their_list"),
    row("the dashboard's containers", "api '/v1/overview/containers?most=500'", "Docker's API", "their_list"),
    row("`inspect`", "godwit inspect ours1", "`docker inspect`", "docker inspect theirs1"),
    row("`stats`", "godwit stats", "`docker stats`", "docker stats --no-stream $(many theirs)"),
    row("`exec true`", "godwit exec ours1 -- true", "`docker exec`", "docker exec theirs1 true"),
    row("`restart`", "godwit restart $(many ours)", "`docker restart`", "docker restart $(many theirs)"),
    row("`stop`", "godwit stop $(many ours)", "`docker stop`", "docker stop $(many theirs)")
        .after("godwit restart --no-wait $(many ours); docker start $(many theirs)"),
    row("`start`", "godwit start $(many ours)", "`docker start`", "docker start $(many theirs)")
        .after("godwit stop $(many ours); docker stop $(many theirs)"),
    row(
        "`deploy` and `rm`",
        "godwit deploy --name one shell -- sleep infinity; godwit rm -f one",
        "`docker run` and `rm`",
        "docker run -d --name two shell sleep infinity; docker rm -f two",
    ),
];

const PROJECTS: &[Row] = &[
    row("`apply`", "godwit apply -p ours", "`docker compose up`", "docker-compose -p theirs up -d")
        .after("godwit down -p ours || true; docker-compose -p theirs down"),
    row("`apply` without changes", "godwit apply -p ours", "`docker compose up`", "docker-compose -p theirs up -d")
        .after("godwit apply -p ours; docker-compose -p theirs up -d"),
    row("`down`", "godwit down -p ours", "`docker compose down`", "docker-compose -p theirs down")
        .after("godwit apply -p ours; docker-compose -p theirs up -d"),
];

/// Each update is a block. Git gets a commit for each block.
const LEDGER: &str = r#"
    godwit deploy --name ours --stop-signal KILL shell -- sleep infinity
    for _ in $(seq $((n / 2))); do godwit update ours --pin; godwit update ours --pin=false; done
    git init -q git
    godwit export --live | jq -j 'tojson as $it | "commit refs/heads/main\ncommitter a <a> 0 +0000\ndata <<E\n\($it)\nE\n"' |
        git -C git fast-import --quiet"#;

const RECORDS: &[Row] = &[
    row("`audit`", "godwit audit --live", "`git fsck`", "git -C git fsck --no-progress --no-dangling 2>&1"),
    row("`export`", "godwit export --live", "`git log`", "git -C git log main"),
];

/// The second site's machine plays the vehicle.
const VEHICLE: &str = r#"
    id=$($SSH $other godwit-client init --key /var/tmp/car.key | grep -oE '[0-9a-f]{64}')
    godwit client enroll $id
    serve=(socat -U -b 65536 TCP-LISTEN:80,fork,reuseaddr OPEN:/data/input/file)
    godwit deploy --name ours --client $id --pin --stop-signal KILL -v ours:/data shell -- "${serve[@]}"
    docker run -d --name theirs -p 127.0.0.1:8000:80 -v theirs:/data shell "${serve[@]}"
    file; fill
    $SSH $other "cd /var/tmp; exec &>log </dev/null
        godwit-client run --key car.key --genesis /etc/godwit/genesis.toml --socket car.sock --forward 8001:ours:80 &
        $SSH -NL 8002:127.0.0.1:8000 \${SSH_CLIENT%% *} &
        jobs -p >pids
        for port in 8001 8002; do until socat -u TCP:localhost:\$port - | grep -qa .; do sleep 1; done; done""#;

const DOWNLOADS: &[Row] = &[row(
    "a download through `godwit-client`",
    "test $(socat -u -b 65536 TCP:localhost:8001 - | wc -c) = $((n << 20))",
    "`ssh -L`",
    "test $(socat -u -b 65536 TCP:localhost:8002 - | wc -c) = $((n << 20))",
)
.remote()];

/// Jobs that wait for their day. Running containers of this number would not fit the machine.
const JOBS: &str = "each ours godwit deploy --name NAME --schedule '0 0 1 1 *' shell -- true
    each theirs docker create --name NAME shell true";

const DRAINS: &[Row] = &[row(
    "`drain`",
    "godwit drain",
    "`docker run` there, and `docker rm`",
    r#"each theirs sh -c "$SSH $other docker run -d --name NAME shell sleep infinity && docker rm -f NAME""#,
)
.after(
    "godwit drain --off; $SSH $other 'godwit drain && godwit drain --off'
    $SSH $other docker rm -f $(many theirs); each theirs docker run -d --name NAME shell sleep infinity",
)];

const fn scene(sizes: [u64; 2], unit: &'static str, prepare: &'static str, rows: &'static [Row]) -> Scene {
    Scene { unit, sizes, is_limited: false, prepare, rows }
}

pub static SCENES: [Scene; 14] = [
    // First, while the ledger is short.
    scene([100, 2_000], "blocks", LEDGER, RECORDS),
    scene([3, 300], "MB", VEHICLE, DOWNLOADS),
    scene(
        [1_000, 100_000],
        "lines",
        r#"twins "seq -f 'a line of a usual length in a log, with the number %g' $n; echo end"
        until godwit logs --tail 1 ours | grep end && docker logs --tail 1 theirs | grep end; do sleep 1; done"#,
        LOGS,
    ),
    scene([3, 300], "MB", "twins :; file; fill", COPIES),
    scene([100, 10_000], "files", "twins :; files; fill", COPIES),
    scene([3, 300], "MB", "twins :; file; fill", EXECS),
    scene(
        [5, 50],
        "containers",
        "for name in $(many ''); do
            godwit deploy --name ours$name --stop-signal KILL shell -- sleep infinity
            docker run -d --name theirs$name --stop-signal KILL shell sleep infinity
        done
        godwit deploy --name holder --stop-signal KILL --docker-api shell -- sleep 1000d",
        CONTAINERS,
    ),
    scene(
        [5, 50],
        "services",
        "{ echo services:; many '  s' | sed 's/$/: { image: shell, command: [sleep, infinity], stop_signal: SIGKILL }/'; } >compose.yaml",
        PROJECTS,
    ),
    scene(
        [6, 60],
        "containers",
        "each ours godwit deploy --name NAME --stop-signal KILL shell -- sleep infinity",
        DRAINS,
    ),
    scene(
        [64, 1_024],
        "MB",
        MEMORY,
        &[row("a move of memory", "godwit migrate ours --to s2", "`ssh`", "$SSH $other 'cat >/dev/null' <input/file")
            .after("home")],
    ),
    Scene {
        is_limited: true,
        ..scene(
            [16, 256],
            "MB",
            MEMORY,
            &[row(
                "a move of memory at 1 Gbit/s",
                "godwit migrate ours --to s2",
                "`ssh`",
                "$SSH $other 'cat >/dev/null' <input/file",
            )
            .after("home")],
        )
    },
    Scene { is_limited: true, ..scene([40, 4_000], "MB", "twins :; file; fill", MOVES) },
    Scene { is_limited: true, ..scene([2_000, 200_000], "files", "twins :; files; fill", MOVES) },
    // Last, because Docker is slow for a while after removing so many.
    scene(
        [200, 2_000],
        "containers",
        JOBS,
        &[row("`ps` of stopped containers", "godwit ps", "`docker ps`", "docker ps -a --filter name=theirs")],
    ),
];
