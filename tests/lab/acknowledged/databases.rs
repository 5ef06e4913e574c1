//! The databases whose clients note each acknowledged write, and how each lists and checks what it has.

use anyhow::{Result, ensure};
use godwit_tests::Node;
use godwit_tests::application::known::{POSTGRESQL, PYTHON, REDIS};
use godwit_tests::application::{Application, Recipe, cases};
use godwit_tests::artifacts::run;
use godwit_tests::wait::LONG;

pub struct Database {
    pub recipe: &'static Recipe,
    /// Of `godwit deploy`. Without a volume the data is in the writable layer.
    pub options: &'static [&'static str],
    /// The question that has its client answer with all numbers.
    pub list: &'static str,
    /// Its own check, given its site.
    pub check: fn(&Application, &Node) -> Result<()>,
}

pub static POSTGRES: Database = Database {
    recipe: &POSTGRESQL,
    options: &["--volume", "data:/var/lib/postgresql"],
    list: "SELECT string_agg(n::text, ' ') FROM acknowledged;",
    check: |postgres, _| {
        let amcheck = ["/usr/lib/postgresql/17/bin/pg_amcheck", "-h", postgres.address(), "-U", "postgres"];
        run(postgres.client(&amcheck).args(["--install-missing", "--heapallindexed", "postgres"]))?;
        let sums = ["abalance) FROM pgbench_accounts", "delta) FROM pgbench_history"];
        let [accounts, history] = sums.map(|sum| format!("coalesce((SELECT sum({sum}), 0)"));
        says(postgres, &format!("SELECT {accounts} = {history};"), "t")
    },
};

pub static MARIADB: Database = Database {
    recipe: &cases::MARIADB,
    options: &["--volume", "data:/var/lib/mysql"],
    list: "SET group_concat_max_len = 16000000; SELECT GROUP_CONCAT(n SEPARATOR ' ') FROM shop.written;",
    check: |mariadb, _| says(mariadb, "CHECK TABLE shop.written EXTENDED;", "shop.written\tcheck\tstatus\tOK"),
};

pub static SQLITE: Database = Database {
    recipe: &Recipe {
        command: &["python3", "/srv/ledger.py"],
        prepare: |mesh, sqlite| mesh.until("SQLite answers", LONG, |_| says(sqlite, "check", "ok")),
        connect: |sqlite| sqlite.client(&["python3", "/srv/ledger.py", sqlite.address()]),
        ..PYTHON
    },
    options: &[],
    list: "list",
    check: |sqlite, _| says(sqlite, "check", "ok"),
};

pub static SYNCING_REDIS: Database = Database {
    recipe: &Recipe {
        command: &[
            "redis-server",
            "--protected-mode",
            "no",
            "--dir",
            "/var/lib/redis",
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
        ],
        write: |n| format!(r#"EVAL "redis.call('SADD', 'written', ARGV[1]) return ARGV[1]" 0 {n}"#),
        ..REDIS
    },
    options: &["--volume", "data:/var/lib/redis"],
    list: r#"EVAL "return table.concat(redis.call('SMEMBERS', 'written'), ' ')" 0"#,
    check: |_, site| {
        let manifest = "/var/lib/redis/appendonlydir/appendonly.aof.manifest";
        site.show(&["exec", "redis", "--", "redis-check-aof", manifest]).map(drop)
    },
};

fn says(database: &Application, question: &str, expected: &str) -> Result<()> {
    let answer = database.connect()?.ask(question)?;
    ensure!(answer == expected, "`{question}` gave {answer}");
    Ok(())
}
