//! `godwit join`: applies to the inviting site, writes what it answers, and starts the site.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use ed25519_dalek::SigningKey;
use godwit_api::error::{Code, Kind};
use godwit_config::storage::{genesis, json, operator, recoveries};
use godwit_daemon::membership_wire::{ADMISSION_MAX, Admission, Application, Invitation, Token, Welcome, ask};
use godwit_net::invited::{CallError, call};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_os::deadline::scaled;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Signed, SiteId, ephemeral};
use libp2p::Multiaddr;
use tokio::time::{Instant, sleep};

use super::files::SiteFiles;
use super::unfinished::{self, UnfinishedJoin};
use super::{POLL, SiteArgs, check_not_held, departure, launch};
use crate::cli::proposals::pending_text;

/// How long an inviter that has answered once may be out of reach.
const AWAY_WAIT: Duration = Duration::from_secs(60);

/// How long to wait for a turn at the inviter, which answers two holders of an invitation at a time.
const TURN_WAIT: Duration = Duration::from_secs(120);

/// An admission that takes longer waits for people.
const PROMPT: Duration = Duration::from_secs(3);

/// Arguments of `godwit join`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit join godwit1Ac3...9Q
  godwit join --independent --name lagos godwit1Ac3...9Q
  ssh porto godwit invite | godwit join -

`godwit invite` at any site of the mesh prints the invitation. If the command is interrupted, run it again, or run `godwit up`.
Exit code 1 if a check of `godwit doctor` other than the clock's fails, although the site has then joined and runs.")]
pub struct JoinArgs {
    /// The invitation, or - for standard input
    pub token: String,
    /// Join with an operator key of this site's own: it then obeys no other operator, and approves changes by itself
    #[arg(long)]
    pub independent: bool,
    /// Never become a validator without an admin's promotion, as suits a machine that is often off
    #[arg(long)]
    pub no_vote: bool,
    /// member, or observer for an auditor [default: as invited]
    #[arg(long, value_parser = input::role)]
    pub role: Option<Role>,
    #[command(flatten)]
    pub site: SiteArgs,
}

/// `godwit join`.
pub async fn join(args: &JoinArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let token = if args.token == "-" { input::read_text("-")? } else { args.token.clone() };
    let signed = parse(&token)?;
    let mut files = SiteFiles::configure(&args.site, config, out)?;
    check_machine_is_free(&files, &signed.body)?;
    if args.no_vote {
        files.set(&[("vote", "false".to_owned())])?;
    }
    let wanted = UnfinishedJoin { token, name: args.site.name.clone(), role: args.role, independent: args.independent };
    let role = enter_by_any(&mut files, &wanted, &args.site, is_already_member, out).await?;
    launch(&files.file, &files.config, &args.site, role != Role::Observer, out).await
}

/// Finishes an interrupted `join` for `godwit up`, and starts the site.
pub(super) async fn finish(
    mut files: SiteFiles,
    mut begun: UnfinishedJoin,
    site: &SiteArgs,
    out: Out,
) -> Result<(), CliError> {
    out.remark("this machine has begun to join a mesh: finishing that `godwit join`");
    begun.name = site.name.clone().or(begun.name);
    let role = enter_by_any(&mut files, &begun, site, |_| true, out).await.map_err(|error| {
        let first = error.remedy().map(|remedy| format!("{remedy}. ")).unwrap_or_default();
        CliError::Input {
            what: "finish this machine's `godwit join`".to_owned(),
            reason: chain(&error),
            remedy: format!(
                "{first}`godwit join` also takes a new invitation. To found a new mesh instead, delete {}",
                unfinished::path(&files.config).display()
            ),
        }
    })?;
    launch(&files.file, &files.config, site, role != Role::Observer, out).await
}

fn parse(token: &str) -> Result<Signed<Invitation>, CliError> {
    let Token(signed) =
        token.parse().map_err(|bad| refused(&bad, "copy the whole line that `godwit invite` prints"))?;
    Ok(signed)
}

/// As [`enter`]. After an error that `goes_on` accepts, it tries the mesh's earlier invitations, since only the one that has
/// admitted a site gets it the answer.
async fn enter_by_any(
    files: &mut SiteFiles,
    wanted: &UnfinishedJoin,
    site: &SiteArgs,
    goes_on: fn(&CliError) -> bool,
    out: Out,
) -> Result<Role, CliError> {
    let error = match enter(files, wanted, site, out).await {
        Err(error) if goes_on(&error) => error,
        entered => return entered,
    };
    let mesh = parse(&wanted.token)?.body.mesh;
    let mut earlier = unfinished::read(&files.config)?;
    earlier.retain(|one| one.token != wanted.token && parse(&one.token).is_ok_and(|its| its.body.mesh == mesh));
    for one in earlier {
        out.remark("trying the invitation of an earlier `godwit join`");
        if let Ok(role) = enter(files, &one, site, out).await {
            return Ok(role);
        }
    }
    Err(error)
}

/// Has the site admitted, and writes its files. Returns its role.
async fn enter(files: &mut SiteFiles, wanted: &UnfinishedJoin, site: &SiteArgs, out: Out) -> Result<Role, CliError> {
    let signed = parse(&wanted.token)?;
    let (invitation, role) = (&signed.body, wanted.role.unwrap_or(signed.body.role));
    check_not_held(&files.config)?;
    let (key, member) = files.identity(&SiteArgs { name: wanted.name.clone(), ..site.clone() }, role, out)?;
    unfinished::record(&files.config, wanted)?;
    let id = member.site;
    let secret = SigningKey::from_bytes(&invitation.secret.0);
    let independent = wanted.independent || operator::key_path(&files.config.key).exists();
    let application = Application { invitation: SiteId::from(secret.verifying_key()), member, independent };
    let application = Signed::sign(&invitation.mesh, &key, application)
        .map_err(|source| CliError::Encode { what: "the application", source })?;
    let welcome = match apply(&signed, &secret, &application.into_signed(), out).await {
        // The inviter's remedy, `godwit up`, needs the genesis.
        Err(CliError::Api(ApiError::Refused(problem)))
            if problem.code == Some(Code::AlreadyMember) && !files.config.genesis.exists() =>
        {
            let remedy = format!(
                "repeat `godwit join` with the invitation that has admitted it. Without that one, run \
                 `godwit member remove {id}` at a site of the mesh, and then this command again"
            );
            return Err(ApiError::Refused(problem.remedy(remedy)).into());
        }
        answer => answer?,
    };
    if independent && role != Role::Observer {
        files.create_operator_key(out)?;
        out.remark("note: containers move between this site and other operators' only by an agreement: see `godwit hosting --help`");
    }
    install(files, invitation, &welcome, !independent && role != Role::Observer)?;
    if !independent && role != Role::Observer && welcome.mandate.is_none() {
        out.remark(
            "note: this site has no mandate, so it gets no container that stays at its operator's sites; `godwit operator mandate` \
             at the site with the operator key gives it one",
        );
    }
    departure::forget(&files.config);
    Ok(role)
}

fn is_already_member(error: &CliError) -> bool {
    matches!(error, CliError::Api(ApiError::Refused(problem)) if problem.code == Some(Code::AlreadyMember))
}

fn refused(reason: &dyn std::fmt::Display, remedy: &str) -> CliError {
    CliError::Input { what: "join the mesh".to_owned(), reason: reason.to_string(), remedy: remedy.to_owned() }
}

fn check_machine_is_free(files: &SiteFiles, invitation: &Invitation) -> Result<(), CliError> {
    let path = &files.config.genesis;
    let other = path.exists().then(|| genesis::load(path)).transpose()?;
    let Some(other) = other.filter(|other| other.mesh() != invitation.mesh) else { return Ok(()) };
    let key = operator::key_path(&files.config.key);
    let key =
        key.exists().then(|| format!(". Unless {} goes too, the site joins as with `--independent`", key.display()));
    Err(refused(
        &format!("this machine has a site of another mesh, {}", other.body.name),
        &format!(
            "run `godwit leave`, or if that mesh has no other site, stop this one (`systemctl disable --now godwit`). Then \
             run `godwit teardown`, move {} away, and join again{}",
            departure::files_of_mesh(files),
            key.unwrap_or_default()
        ),
    ))
}

/// Repeats the application until the site is admitted or refused.
async fn apply(
    invitation: &Signed<Invitation>,
    secret: &SigningKey,
    application: &Signed<Application>,
    out: Out,
) -> Result<Welcome, CliError> {
    let Invitation { mesh, addresses, expires, .. } = &invitation.body;
    let dialled: Vec<Multiaddr> = addresses.iter().filter_map(|address| address.as_str().parse().ok()).collect();
    let (bar, begun) = (out.progress("ask the inviting site"), Instant::now());
    let (mut answered, mut shown) = (None, String::new());
    let mut tell = |text: String| {
        if begun.elapsed() > scaled(PROMPT) && std::mem::replace(&mut shown, text.clone()) != text {
            out.remark(text.trim_end());
        }
    };
    loop {
        let called = call(secret, mesh, invitation.author, &dialled).await;
        // An inviter closes the stream both when it is busy and when it does not know the invitation.
        let may_be_busy = matches!(called, Ok(_) | Err(CallError::Unknown(_)));
        let answer = match called {
            Ok(mut call) => ask(&mut call.stream, ADMISSION_MAX, application).await.map_err(|error| chain(&error)),
            Err(error) => Err(chain(&error)),
        };
        match answer {
            Ok(Admission::Admitted(welcome)) => {
                bar.finish_and_clear();
                return Ok(*welcome);
            }
            Ok(Admission::Refused(problem)) if problem.kind == Kind::Unavailable => {
                answered = Some(Instant::now());
                tell(format!("waiting: {}", problem.error));
            }
            Ok(Admission::Refused(problem)) => return Err(ApiError::Refused(problem).into()),
            Ok(Admission::Pending(proposal)) => {
                answered = Some(Instant::now());
                tell(pending_text(&proposal));
            }
            Err(_) if answered.is_some_and(|at| at.elapsed() < scaled(AWAY_WAIT)) => {}
            Err(_) if answered.is_none() && *expires < now() => {
                return Err(refused(&"the invitation has expired", "get a new one with `godwit invite`"));
            }
            Err(_) if may_be_busy && answered.unwrap_or(begun).elapsed() < scaled(TURN_WAIT) => {
                tell(
                    "waiting: the inviting site is busy with other machines, or does not know this invitation"
                        .to_owned(),
                );
            }
            Err(cause) => {
                let tried = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                return Err(refused(
                    &cause,
                    &format!("check that the inviting site runs, and that this machine reaches {tried}"),
                ));
            }
        }
        // The random part keeps machines that have booted together from asking in step.
        let pause = if begun.elapsed() > PROMPT { POLL * 5 } else { POLL };
        sleep(pause.mul_f64(0.5 + rand::random::<f64>())).await;
    }
}

/// Writes the mandate, the peers, the label of an ephemeral site, and the genesis.
fn install(files: &mut SiteFiles, invitation: &Invitation, welcome: &Welcome, obeys: bool) -> Result<(), CliError> {
    let founding = genesis::from_text(&welcome.genesis).ok().filter(|founding| founding.mesh() == invitation.mesh);
    let founding = founding.ok_or_else(|| {
        refused(&"the inviting site has sent another mesh's genesis", "get an invitation from another site")
    })?;
    let operator = invitation.operator.filter(|_| obeys);
    if let Some(mandate) = welcome.mandate.as_ref().filter(|mandate| Some(mandate.author) == operator) {
        let path = operator::mandate_path(&files.config.key);
        json::write(&path, mandate).map_err(CliError::file("write", &path))?;
    }
    let key = &files.config.key;
    recoveries::add(key, welcome.recoveries.iter().copied())
        .map_err(CliError::file("write", &recoveries::path(key)))?;
    let list = |mut items: Vec<String>| {
        items.sort();
        items.dedup();
        toml::Value::from(items).to_string()
    };
    let peers = files.config.net.peers.iter().map(ToString::to_string).chain(welcome.peers.iter().cloned()).collect();
    let operators = files.config.operators.iter().copied().chain(operator).map(|key| key.to_string()).collect();
    files.set(&[("peers", list(peers)), ("operators", list(operators))])?;
    if welcome.ephemeral {
        let labels = files.config.labels.iter().map(ToString::to_string).chain([ephemeral::LABEL.to_owned()]).collect();
        files.set(&[("labels", list(labels))])?;
    }
    if !files.config.genesis.exists() {
        genesis::create(&files.config.genesis, &founding)?;
    }
    Ok(())
}
