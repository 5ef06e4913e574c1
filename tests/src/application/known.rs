//! The tested applications, and the client commands for each.

use std::process::Command;

use nix::sys::signal::Signal;

use super::{Application, Loading, Recipe};
use crate::artifacts::run;
use crate::wait::LONG;

const PSQL: &str = "/usr/lib/postgresql/17/bin/psql";
const PGBENCH: &str = "/usr/lib/postgresql/17/bin/pgbench";

/// Connections that wrk keeps.
pub const CONNECTIONS: u64 = 16;

/// Each of its writes is in a file before it is acknowledged, or soon after.
pub static REDIS: Recipe = Recipe {
    name: "redis",
    user: "redis",
    command: &[
        "redis-server",
        "--bind",
        "*",
        "--protected-mode",
        "no",
        "--dir",
        "/var/lib/redis",
        "--appendonly",
        "yes",
    ],
    memory: "256m",
    prepare: |mesh, redis| {
        let ping = ["redis-cli", "-h", redis.address(), "PING"];
        mesh.until("redis answers", LONG, |_| run(&mut redis.client(&ping))).map(drop)
    },
    connect: |redis| redis.client(&["redis-cli", "-h", redis.address()]),
    write: |_| "INCR acknowledged".to_owned(),
    loading: Some(Loading {
        command: |redis| {
            // It ends at the first error. Its report is that of a run of so many requests: one run after the other.
            let run_on = "trap stop=1 TERM; until [ \"$stop\" ]; do setpriv --pdeathsig KILL redis-benchmark \"$@\" || exit; done";
            let benchmark = ["-h", redis.address(), "-c", "16", "-n", "50000", "-r", "10000", "-d", "64", "--csv"];
            redis.client(&[&["bash", "-c", run_on, "redis"], &benchmark[..], &["-t", "set,get,incr,hset"]].concat())
        },
        ending: Signal::SIGTERM,
        is_clean: |report| report.contains("\"SET\""),
    }),
};

/// `psql` arguments that give values alone, and end at the first error.
const VALUES: [&str; 6] = ["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1"];

/// Its clients' transactions are pgbench's own, which move money.
pub static POSTGRESQL: Recipe = Recipe {
    name: "postgresql",
    user: "postgres",
    command: &[
        "/usr/lib/postgresql/17/bin/postgres",
        "-D",
        "/var/lib/postgresql/17/main",
        "-c",
        "config_file=/etc/postgresql/17/main/postgresql.conf",
    ],
    memory: "384m",
    prepare: |mesh, postgresql| {
        let psql = |query| on_database(postgresql, PSQL, &[&VALUES[..], &["-c", query]].concat());
        mesh.until("PostgreSQL answers", LONG, |_| run(&mut psql("SELECT 1")))?;
        run(&mut on_database(postgresql, PGBENCH, &["-i", "-s", "2", "-q"]))?;
        run(&mut psql("CREATE TABLE acknowledged (n bigint PRIMARY KEY)")).map(drop)
    },
    connect: |postgresql| on_database(postgresql, PSQL, &VALUES),
    write: |n| format!("INSERT INTO acknowledged VALUES ({n}) RETURNING n;"),
    loading: Some(Loading {
        command: |postgresql| on_database(postgresql, PGBENCH, &["-n", "-c", "8", "-j", "2", "-T", "3600"]),
        // It is how pgbench wakes itself when the time is over.
        ending: Signal::SIGALRM,
        is_clean: |report| report.contains("number of failed transactions: 0 (0.000%)"),
    }),
};

/// One of PostgreSQL's own clients.
fn on_database(postgresql: &Application, program: &str, more: &[&str]) -> Command {
    let at = [program, "-h", postgresql.address(), "-U", "postgres", "-d", "postgres"];
    postgresql.client(&[&at, more].concat())
}

/// A page, over connections that end when their client wishes.
pub static NGINX: Recipe = Recipe {
    name: "nginx",
    user: "root",
    command: &["nginx"],
    memory: "128m",
    prepare: |mesh, nginx| {
        let ask = "exec 3<>\"/dev/tcp/$0/80\"; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
        mesh.until("nginx answers", LONG, |_| run(&mut nginx.client(&["bash", "-c", ask, nginx.address()]))).map(drop)
    },
    connect: |nginx| nginx.client(&["bash", "/srv/client.sh", nginx.address()]),
    write: |n| n.to_string(),
    loading: Some(Loading {
        command: |nginx| {
            let (url, count) = (format!("http://{}:80/", nginx.address()), CONNECTIONS.to_string());
            nginx.client(&["wrk", "-t", "2", "-c", &count, "-d", "1h", "--timeout", "60s", &url])
        },
        ending: Signal::SIGINT,
        // It names errors only if there are any.
        is_clean: |report| {
            report.contains(" requests in ") && !report.contains("Socket errors") && !report.contains("Non-2xx")
        },
    }),
};

/// It has a thread for each of its clients, and remembers in memory alone what they told it.
pub static PYTHON: Recipe = Recipe {
    name: "python",
    user: "nobody",
    command: &["python3", "/srv/service.py"],
    memory: "128m",
    prepare: |mesh, python| {
        let ask = "import http.client, sys; http.client.HTTPConnection(sys.argv[1], 8000).request('GET', '/')";
        mesh.until("the service answers", LONG, |_| run(&mut python.client(&["python3", "-c", ask, python.address()])))
            .map(drop)
    },
    connect: |python| python.client(&["python3", "/srv/client.py", python.address(), "writer"]),
    write: |n| n.to_string(),
    loading: None,
};
