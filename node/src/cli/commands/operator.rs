//! `godwit operator`: replaces an operator key, and gives and revokes mandates.
//!
//! Invariant: only these commands, as root on the site's own machine, change which operator key a site accepts. The API cannot.
//! Invariant: the old key is listed as replaced before the new one is installed, so a crash never leaves both in force.

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use data_encoding::BASE32_NOPAD;
use ed25519_dalek::SigningKey;
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{Appended, ContainerView, InvitationState, InvitationView, SiteView, StatusView};
use godwit_config::Config;
use godwit_config::storage::operator::{self, Credentials};
use godwit_config::storage::{json, key};
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::short;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::trust::{KeyReplacement, MAX_REPLACEMENTS, Revocation};
use godwit_protocol::version::awaits_upgrade;
use godwit_protocol::{OperatorId, Signable, Signature, Signed, SiteId, Verified};
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, sleep};

/// The longest wait for the site to restart and commit its declaration.
const DECLARATION_WAIT: Duration = Duration::from_secs(45);

/// The subcommands of `godwit operator`.
#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Create a new operator key at this site, and print the command by which each other site accepts it
    #[command(after_help = "\
Examples:
  godwit operator replace

Run it as root at one of your sites that you trust. It does not need the old key. Containers keep running.")]
    Replace {
        /// Do not ask on a terminal
        #[arg(long, short)]
        yes: bool,
    },
    /// Accept a new operator key or mandate at this site
    Accept(AcceptArgs),
    /// Print the command that gives a site a mandate of this site's operator key
    #[command(after_help = "Examples:\n  godwit operator mandate faro")]
    Mandate {
        /// Site name, id or unique id prefix
        site: String,
        /// The site obeys the operator, and cannot give commands to the other sites
        #[arg(long)]
        no_commands: bool,
    },
    /// Void a site's mandates of this site's operator key, for good
    #[command(after_help = "\
Examples:
  godwit operator revoke faro

The site stays a member, and keeps control of the containers that it runs or has deployed: `godwit member remove` ends
that. It needs a new key for another mandate.")]
    Revoke {
        /// Site name, id or unique id prefix
        site: String,
        /// Do not ask on a terminal
        #[arg(long, short)]
        yes: bool,
    },
}

/// Arguments of `godwit operator accept`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit operator accept 5f0c...e1 --replaces 9a41...07 --mandate MZXW...6Q
  godwit operator accept 5f0c...e1 --replaces 9a41...07

`godwit operator replace` and `mandate` print this command. The second form is for another operator's site, whose settings or
containers name the old key. Run it only if you know who sent it: it hands the old key's rights to the new one.")]
pub struct AcceptArgs {
    /// The operator's public key
    key: OperatorId,
    /// The keys whose place it takes
    #[arg(long, value_name = "KEY,...", value_delimiter = ',', required_unless_present = "mandate")]
    replaces: Vec<OperatorId>,
    /// The key's mandate for this site
    #[arg(long)]
    mandate: Option<String>,
}

/// This machine's running site, with its operator's files.
struct LocalSite {
    config: Config,
    api: ApiClient,
    status: StatusView,
    credentials: Credentials,
    sites: Vec<SiteView>,
}

/// Runs a subcommand of `godwit operator`.
pub async fn run(command: OperatorCommand, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let mut here = LocalSite::open(config).await?;
    match command {
        OperatorCommand::Replace { yes } => here.replace(yes, out).await,
        OperatorCommand::Accept(args) => here.accept(&args, out).await,
        OperatorCommand::Mandate { site, no_commands } => {
            let mandate = Mandate { site: here.site_named(&site)?, commands: !no_commands };
            if here
                .sites
                .iter()
                .any(|one| one.site == mandate.site && one.revoked_by.is_some() && one.revoked_by == here.operator())
            {
                return Err(refused(
                    format!("the mandates of {site} are revoked"),
                    "have it leave, and join with a new key",
                ));
            }
            let command = here.accept_command(Some(mandate))?;
            out.remark(&format!("run this as root at {site}:"));
            out.show(&json!({ "site": mandate.site, "command": command }), |_| format!("{command}\n"))
        }
        OperatorCommand::Revoke { site, yes } => here.revoke(&site, yes, out).await,
    }
}

fn refused(reason: impl Into<String>, remedy: &str) -> CliError {
    CliError::Input { what: "nothing was changed".to_owned(), reason: reason.into(), remedy: remedy.to_owned() }
}

impl LocalSite {
    async fn open(file: Option<&Path>) -> Result<Self, CliError> {
        let config = Config::load(file, std::env::vars(), &[])?;
        let api = ApiClient::local(&config)?;
        let status: StatusView = api.get(&["v1", "status"], &[]).await?;
        if SiteId::from(key::read(&config.key)?.verifying_key()) != status.site {
            let reason = format!("{} is not the key of the running site", config.key.display());
            return Err(refused(reason, "name the site's configuration with `--config`"));
        }
        let credentials = Credentials::load(&config.key, &status.mesh, status.site).map_err(|error| {
            CliError::Part { what: "read the operator's files", source: error.into(), remedy: None }
        })?;
        Ok(Self { sites: api.get(&["v1", "sites"], &[]).await?, config, api, status, credentials })
    }

    async fn replace(&mut self, yes: bool, out: Out) -> Result<(), CliError> {
        godwit_api::gate::check(self.status.rules).map_err(ApiError::Refused)?;
        let path = operator::key_path(&self.config.key);
        let next = key::next_of(&path);
        // An interrupted run has left its new key, and may have listed the old one as replaced.
        let begun = next.exists().then(|| key::read(&next)).transpose()?;
        let listed = begun.as_ref().and_then(|key| self.credentials.former_keys(key.verifying_key().into()).last());
        let old = listed.or(self.operator());
        let old =
            old.ok_or_else(|| refused("this site has no operator", "run it at a site with the operator's mandate"))?;
        if !yes
            && input::confirm(&format!(
                "Replace the operator key {}? Each site must then accept the new one.",
                short(&old)
            ))? == Some(false)
        {
            return Err(CliError::Verdict("the operator key stays".to_owned()));
        }
        let key = begun.map_or_else(|| key::write_new(&next), Ok)?;
        let new = OperatorId::from(key.verifying_key());
        self.list_as_replaced(&[old], new)?;
        operator::install_next_key(&path)?;
        self.credentials.key = Some(key);
        out.remark(&format!("created the operator key {}: keep it secret and back it up", path.display()));

        if self.sites.iter().any(|site| site.local && !site.gives_commands) {
            out.remark("warning: the old key stays valid until a site with a mandate for commands accepts the new one");
        }
        let former: Vec<_> = self.credentials.former_keys(new).collect();
        let (mut text, mut commands) = (String::new(), Vec::new());
        for site in self
            .sites
            .iter()
            .filter(|site| !site.local && site.operator.or(site.revoked_by).is_some_and(|its| former.contains(&its)))
        {
            let command = self.accept_command(Some(Mandate { site: site.site, commands: site.gives_commands }))?;
            let revoked = if site.revoked_by.is_some() { ", whose mandate is revoked" } else { "" };
            text.push_str(&format!(
                "as root at {} ({}){revoked}, if it is yours:\n  {command}\n",
                site.name,
                short(&site.site)
            ));
            commands.push(json!({ "site": site.site, "name": site.name, "command": command }));
        }
        let others = self.accept_command(None)?;
        let answer = json!({ "operator": new, "replaces": old, "sites": commands, "other_operators": others });
        out.show(&answer, |_| format!("{text}at other operators' sites:\n  {others}\n"))?;
        self.take_effect(Some(new), out).await
    }

    async fn accept(&mut self, args: &AcceptArgs, out: Out) -> Result<(), CliError> {
        if !args.replaces.is_empty() {
            godwit_api::gate::check(self.status.rules).map_err(ApiError::Refused)?;
        }
        if args.replaces.contains(&args.key) || self.credentials.has_replaced(args.key) {
            return Err(refused(
                format!("the key {} is replaced itself", short(&args.key)),
                "accept the operator's newest key",
            ));
        }
        let mandate = args.mandate.as_deref().map(|text| self.read_mandate(args.key, text)).transpose()?;
        match (self.operator().filter(|own| *own != args.key), &mandate) {
            (Some(own), None) if args.replaces.contains(&own) => {
                let remedy = "`godwit operator mandate SITE` prints the whole command, at the site with the new key";
                return Err(refused("that is this site's own operator, so the site needs a new mandate", remedy));
            }
            (Some(own), Some(_)) if !args.replaces.contains(&own) => {
                let remedy = "if the new key takes that one's place, add it to `--replaces`";
                return Err(refused(format!("this site has another operator, {own}"), remedy));
            }
            _ => {}
        }
        self.list_as_replaced(&args.replaces, args.key)?;
        if let Some(mandate) = &mandate {
            let path = operator::mandate_path(&self.config.key);
            json::write(&path, mandate).map_err(CliError::file("write", &path))?;
        }
        self.take_effect(mandate.map(|mandate| mandate.author).or(self.operator()), out).await?;
        out.done(&format!("this site accepts the operator key {}", short(&args.key)))
    }

    async fn revoke(&self, name: &str, yes: bool, out: Out) -> Result<(), CliError> {
        let revocation = self.sign(Revocation { site: self.site_named(name)? })?;
        if revocation.body.site == self.status.site {
            return Err(refused(
                "this site has the operator key itself",
                "run `godwit operator replace` at another site",
            ));
        }
        if self
            .sites
            .iter()
            .any(|one| one.site == revocation.body.site && one.operator.is_some_and(|its| its != revocation.author))
        {
            return Err(refused(format!("{name} has another operator"), "`godwit sites` shows each site's"));
        }
        let containers: Vec<ContainerView> = self.api.get(&["v1", "containers"], &[]).await?;
        let homed: Vec<_> = containers
            .iter()
            .filter(|one| one.home == Some(revocation.body.site))
            .map(|one| one.name.as_str())
            .collect();
        if !homed.is_empty() {
            out.remark(&format!(
                "warning: as their home, {name} keeps control of {}; `godwit member remove` ends that",
                homed.join(", ")
            ));
        }
        if !yes && input::confirm(&format!("Revoke the mandate of {name} for good?"))? == Some(false) {
            return Err(CliError::Verdict("the mandate stays".to_owned()));
        }
        let appended: Appended = self.api.post(&["v1", "operator", "revocations"], &revocation).await?;
        out.show(&appended, |_| format!("{name} is no longer a site of the operator {}\n", short(&revocation.author)))
    }

    fn list_as_replaced(&mut self, old: &[OperatorId], new: OperatorId) -> Result<(), CliError> {
        let (replaced, path) = (&mut self.credentials.replaced, operator::replaced_path(&self.config.key));
        for old in old {
            let last = KeyReplacement::follow(replaced, *old);
            replaced.extend((last != new).then_some(KeyReplacement { old: last, new }));
        }
        if replaced.len() > MAX_REPLACEMENTS {
            let remedy = format!("delete the oldest entries of {}", path.display());
            return Err(refused(format!("a site remembers at most {MAX_REPLACEMENTS} replaced keys"), &remedy));
        }
        json::write(&path, replaced).map_err(CliError::file("write", &path))
    }

    /// Has the site read its files again, and waits until the ledger shows their content.
    async fn take_effect(&self, operator: Option<OperatorId>, out: Out) -> Result<(), CliError> {
        // An open invitation would make its site obey the old key.
        let invitations: Vec<InvitationView> = self.api.get(&["v1", "invitations"], &[]).await?;
        for open in
            invitations.iter().filter(|one| one.state == InvitationState::Open && operator != self.status.operator)
        {
            self.api.act(Method::DELETE, &["v1", "invitations", &open.invitation.to_string()], &[]).await?;
            out.remark(&format!("revoked the open invitation {}", short(&open.invitation)));
        }
        // The restart may cut the answer off.
        if let Err(refusal @ ApiError::Refused(_)) =
            self.api.act(Method::POST, &["v1", "operator", "reload"], &[]).await
        {
            return Err(refusal.into());
        }
        let (bar, until) = (out.progress("wait for the ledger"), Instant::now() + scaled(DECLARATION_WAIT));
        while !self.is_in_effect(operator).await.unwrap_or(false) {
            if Instant::now() > until {
                return Err(CliError::Input {
                    what: "the change is saved".to_owned(),
                    reason: "the ledger does not show it yet, and the site keeps trying".to_owned(),
                    remedy: "do not repeat the command; see `godwit health`".to_owned(),
                });
            }
            sleep(Duration::from_millis(100)).await;
        }
        bar.finish_and_clear();
        Ok(())
    }

    async fn is_in_effect(&self, operator: Option<OperatorId>) -> Result<bool, ApiError> {
        let status: StatusView = self.api.get(&["v1", "status"], &[]).await?;
        let sites: Vec<SiteView> = self.api.get(&["v1", "sites"], &[]).await?;
        let replaced: Vec<_> = self.credentials.replaced.iter().map(|one| one.old).collect();
        let is_declared =
            |site: &SiteView| site.local && site.operator == operator && site.replaced_operators == replaced;
        let declares = !awaits_upgrade(status.rules) && status.role.is_some_and(|role| role != Role::Observer);
        Ok(status.operator == operator && (!declares || sites.iter().any(is_declared)))
    }

    /// The command by which another site accepts this site's operator key.
    fn accept_command(&self, mandate: Option<Mandate>) -> Result<String, CliError> {
        let key = OperatorId::from(self.key()?.verifying_key());
        let former: Vec<_> = self.credentials.former_keys(key).map(|old| old.to_string()).collect();
        let mut words = vec![format!("godwit operator accept {key}")];
        words.extend((!former.is_empty()).then(|| format!("--replaces {}", former.join(","))));
        if let Some(mandate) = mandate {
            words.push(format!("--mandate {}", BASE32_NOPAD.encode(&self.sign(mandate)?.signature.0)));
        }
        Ok(words.join(" "))
    }

    /// Completes a mandate of which the command line has only the signature.
    fn read_mandate(&self, author: OperatorId, text: &str) -> Result<Signed<Mandate>, CliError> {
        let bytes = BASE32_NOPAD.decode(text.as_bytes()).ok().and_then(|bytes| bytes.try_into().ok());
        let verified = [true, false].into_iter().find_map(|commands| {
            let body = Mandate { site: self.status.site, commands };
            Signed { author, body, signature: Signature(bytes?) }.verify(&self.status.mesh).ok()
        });
        let remedy =
            format!("copy the line of `godwit operator mandate {}`, at the site with the key", self.status.name);
        verified
            .map(Verified::into_signed)
            .ok_or_else(|| refused("the mandate is incomplete, or for another site", &remedy))
    }

    fn operator(&self) -> Option<OperatorId> {
        self.credentials.mandate.as_ref().map(|mandate| mandate.author)
    }

    fn key(&self) -> Result<&SigningKey, CliError> {
        let remedy = "run it at the site that has the key; if that is lost, `godwit operator replace` makes a new one";
        self.credentials.key.as_ref().ok_or_else(|| refused("this site does not have the operator key", remedy))
    }

    fn sign<T: Signable<Author = OperatorId>>(&self, body: T) -> Result<Signed<T>, CliError> {
        let signed = Signed::sign(&self.status.mesh, self.key()?, body);
        signed
            .map(Verified::into_signed)
            .map_err(|source| CliError::Encode { what: "the operator's statement", source })
    }

    fn site_named(&self, name: &str) -> Result<SiteId, ApiError> {
        let sites: Vec<_> =
            self.sites.iter().map(|site| Candidate { id: site.site, name: site.name.clone() }).collect();
        name.parse().or_else(|_| one("site", name, &sites)).map_err(ApiError::Refused)
    }
}
