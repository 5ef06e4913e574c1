//! Runs npm's `oidc-provider` with TLS, as `node/interface/dashboard/tests/provider.js` sets it up, or a script of `tests/providers`.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::artifacts::{self, run};
use crate::node::Node;

/// Writes an authority and a certificate for the address in `$1`.
const CERTIFICATES: &str = r#"
new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
$new -subj /CN=authority -keyout ca-key.pem -out ca.pem
$new -subj /CN=provider -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca-key.pem \
  -addext "subjectAltName=IP:$1" -addext basicConstraints=CA:FALSE"#;

const GRANTS: [&str; 4] =
    ["admin:groups=ops", "deployer:groups=developers", "deployer@acme:groups=acme", "viewer:client_id=ci"];

/// A provider with the users ana (admin), ben (deployer), cy (of the tenant acme) and eve (no role), and the program ci.
#[derive(Debug)]
pub struct Provider {
    process: Child,
    answers: BufReader<ChildStdout>,
    issuer: String,
    /// None for a provider without TLS.
    authority: Option<Vec<u8>>,
}

impl Provider {
    /// Starts it with a command that runs Node.js on the machine with the address `host`.
    ///
    /// # Errors
    /// When it does not start.
    pub fn start(mut node: Command, host: &str, directory: &Path, redirect_uri: &str) -> Result<Self> {
        run(Command::new("sh").args(["-euc", CERTIFICATES, "sh", host]).current_dir(directory))?;
        node.arg(artifacts::root().join("node/interface/dashboard/tests/provider.js"))
            .arg(host)
            .arg(directory)
            .arg(redirect_uri);
        node.env("NODE_EXTRA_CA_CERTS", directory.join("ca.pem"));
        let mut this = Self::spawn(&mut node)?;
        this.authority = Some(std::fs::read(directory.join("ca.pem"))?);
        Ok(this)
    }

    /// Starts a script that prints `= ISSUER`. Its users are the script's own.
    ///
    /// # Errors
    /// When it does not start.
    pub fn spawn(script: &mut Command) -> Result<Self> {
        let process = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = process.with_context(|| format!("start {script:?}"))?;
        let answers = BufReader::new(process.stdout.take().context("no output")?);
        let mut this = Self { process, answers, issuer: String::new(), authority: None };
        this.issuer = this.answer()?;
        Ok(this)
    }

    fn answer(&mut self) -> Result<String> {
        let mut lines = self.answers.by_ref().lines().map_while(Result::ok);
        lines
            .find_map(|line| line.strip_prefix("= ").map(str::to_owned))
            .context("the provider has ended; `npm ci` in node/interface/dashboard installs `oidc-provider`")
    }

    /// Runs one of the script's commands.
    ///
    /// # Errors
    /// When the provider has ended.
    pub fn ask(&mut self, command: &Value) -> Result<String> {
        writeln!(self.process.stdin.as_mut().context("no input")?, "{command}")?;
        self.answer()
    }

    /// Runs `godwit oidc set` at a site.
    ///
    /// # Errors
    /// When that fails.
    pub fn set_at(&self, node: &Node, options: &[&str]) -> Result<String> {
        let file = node.path("authority.pem");
        let mut set = vec!["oidc", "set", self.issuer.as_str(), "--client-id", "godwit"];
        if let Some(authority) = &self.authority {
            node.put(&file, authority)?;
            set.extend(["--ca-file", file.as_str()]);
        }
        node.say(&[set.as_slice(), GRANTS.map(|grant| ["--grant", grant]).as_flattened(), options].concat())
    }

    /// Runs a `godwit login`, and approves it as a user.
    ///
    /// # Errors
    /// With the command's words, when it fails.
    pub fn approve(&mut self, login: &mut Command, user: &str) -> Result<()> {
        let mut login = login.stdin(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let mut said = String::new();
        for line in BufReader::new(login.stderr.take().context("no output")?).lines() {
            let line = line?;
            if line.trim().starts_with(&self.issuer) {
                let page = self.ask(&json!(["approve", line.trim(), user]))?;
                ensure!(page.ends_with("Done"), "{page}");
            }
            said.push_str(&line);
        }
        ensure!(login.wait()?.success(), "{said}");
        Ok(())
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
