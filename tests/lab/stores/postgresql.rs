//! PostgreSQL under pgbench, with SeaweedFS as the S3 server on the network between the sites.

use std::process::{Child, Stdio};

use anyhow::{Context, Result, ensure};
use godwit_tests::application::Application;
use godwit_tests::application::known::POSTGRESQL;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Lab, Mesh};
use serde_json::json;
use tempfile::TempDir;

use super::{PASSWORD, add_store, await_backup, backups, godwit, inside, refused, use_hosts_restic};

const REPOSITORY: &str = "s3:http://10.99.0.254:8333/backups";
const CREDENTIALS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "lab-access"), ("AWS_SECRET_ACCESS_KEY", "lab-secret")];

/// pgbench adds each amount to an account, a teller, a branch and the history in one transaction.
const BALANCED: &str = "SELECT count(*) > 0 AND sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts)
    AND sum(delta) = (SELECT sum(tbalance) FROM pgbench_tellers)
    AND sum(delta) = (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";

struct S3Server {
    child: Child,
    directory: TempDir,
}

impl S3Server {
    fn start(lab: &Lab) -> Result<Self> {
        let (program, directory) = (artifacts::target()?.join("seaweedfs/bin/weed"), tempfile::tempdir()?);
        ensure!(program.exists(), "{} is missing; `tests/run.sh --full lab` installs it", program.display());
        let keys = json!({ "accessKey": CREDENTIALS[0].1, "secretKey": CREDENTIALS[1].1 });
        let user = json!({ "name": "lab", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"] });
        std::fs::write(directory.path().join("s3.json"), json!({ "identities": [user] }).to_string())?;
        let mut command = lab.backbone("env");
        command.args(["-i", "-C"]).arg(directory.path()).args(["setpriv", "--pdeathsig", "KILL"]).arg(program);
        command.args([
            "server",
            "-dir=.",
            "-ip=10.99.0.254",
            "-master.telemetry=false",
            "-volume.max=32",
            "-s3",
            "-s3.config=s3.json",
        ]);
        let log = std::fs::File::create(lab.logs().join("seaweedfs.log"))?;
        let server = Self { child: command.stdout(Stdio::null()).stderr(log).spawn()?, directory };
        until("the S3 server answers", LONG, || {
            run(lab.backbone("curl").args(["-s", "--noproxy", "*", &REPOSITORY[3..]]))
        })?;
        Ok(server)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_database_is_backed_up_to_s3_across_a_move_and_restored_after_the_loss_of_its_site() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--cpus", "2"], &[(); 3].map(|()| Settings::default()))?;
    let (first, lost, last, name) = (mesh.node(1), mesh.node(2), mesh.node(3), POSTGRESQL.name);
    let lab = first.site().lab();
    let server = S3Server::start(lab)?;
    use_hosts_restic(first)?;
    let variables = CREDENTIALS.map(|(name, value)| format!("{name}={value}"));
    let add = |credentials: String| {
        last.site().put(credentials.as_bytes(), "/root/s3.env")?;
        add_store(last, &format!("vault {REPOSITORY} --credentials-file /root/s3.env"))
    };
    refused(add(variables.join("\n") + "-mistyped"), "refuses access")?;
    add(variables.join("\n"))?;

    let options =
        ["-v", "pgdata:/var/lib/postgresql", "--cpu-reservation", "0.1", "--backup-every", "45s", "--backup-keep", "3"];
    let database = Application::deploy_with(&mesh, first, last, &POSTGRESQL, &options)?;
    let (load, writer) = (database.load()?.context("no pgbench")?, database.write()?);
    await_backup(&mesh, last, name)?;
    mesh.moves(name, "s1", "s2")?;
    let acknowledged = writer.acknowledged();
    await_backup(&mesh, last, name)?;
    load.finish().and_then(|_| writer.finish())?;
    let listed = backups(last, name)?;
    ensure!(["s1", "s2"].iter().all(|site| listed.iter().any(|one| one["site_name"] == *site)), "{listed:?}");

    lost.power_off()?;
    let restore = || godwit(last, &format!("backup restore {name}"));
    mesh.until("the restore names the way", LONG, |_| refused(restore(), "godwit abandon s2"))?;
    mesh.until("the lost site can be given up", LONG, |_| first.say(&["abandon", "s2"]))?;
    mesh.until("its container has left the ledger", LONG, |_| last.container(name).err().context("it is there"))?;
    let notes = restore().map_err(|why| mesh.explained(why))?["notes"].to_string();
    ensure!(notes.contains("`pgdata` at s2 is given up"), "{notes}");
    ensure!(godwit(last, &format!("update {name} --backup-every off"))?["changes"] == json!(["backup"]));
    let tool = |line: &str| inside(last, name, &format!("/usr/lib/postgresql/17/bin/{line} -h 127.0.0.1 -U postgres"));
    ensure!(mesh.until("PostgreSQL has recovered", LONG, |_| tool(&format!("psql -Atc '{BALANCED}'")))? == "t");
    let rows = tool(&format!("psql -Atc 'SELECT count(*) = max(n) AND max(n) >= {acknowledged} FROM acknowledged'"))?;
    ensure!(rows == "t" && acknowledged > 0, "of {acknowledged} acknowledged rows some are missing");
    tool("pg_amcheck --install-missing --heapallindexed --parent-check -d postgres")?;

    // The lost site may have left a lock.
    let restic = |arguments: &[&str]| {
        let mut command = lab.backbone("env");
        command.arg("-i").args(&variables).arg(format!("RESTIC_PASSWORD={PASSWORD}"));
        run(command.args(["/usr/bin/restic", "--no-cache", "--no-lock", "-r", REPOSITORY]).args(arguments))
    };
    restic(&["check", "--read-data"])?;
    let files = server.directory.path().join("restored");
    restic(&["restore", "latest", "--verify", "--target", &files.to_string_lossy()])?;
    ensure!(std::fs::read_to_string(files.join("volumes/pgdata/17/main/PG_VERSION"))?.trim() == "17");
    Ok(())
}
