//! `godwit recover`: continues the ledger at the surviving sites, when its quorum is lost for good.

use clap::Args;
use godwit_api::view::{AcceptRecovery, Recover, RecoveryView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::fields;
use godwit_protocol::Hash;
use reqwest::Method;

/// Arguments of `godwit recover`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit recover --lost porto --dry-run
  godwit recover --lost porto
  godwit recover --accept 0f3c...9a

Run it as root on a surviving site. The lost validators' keys are banned for good, so wait if they may return: each site runs its
own containers meanwhile. Containers keep running through a recovery. If it is interrupted, run the same command again.")]
pub struct RecoverArgs {
    /// The validators that are lost for good, by name, id or unique id prefix; none for a sole validator that has lost its ledger
    #[arg(long, value_name = "SITE,..", value_delimiter = ',')]
    lost: Vec<String>,
    /// Only say what would be kept, and what would be in doubt
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation on a terminal
    #[arg(long, short)]
    yes: bool,
    /// Take part in a recovery that another site leads, or follow it: the id of its plan or the hash of its block
    #[arg(long, value_name = "HASH", conflicts_with_all = ["lost", "dry_run", "cancel"])]
    accept: Option<Hash>,
    /// End this site's part in a recovery that has not been signed yet
    #[arg(long, conflicts_with_all = ["lost", "dry_run"])]
    cancel: bool,
}

/// `godwit recover`.
pub async fn recover(api: &ApiClient, args: RecoverArgs, out: Out) -> Result<(), CliError> {
    if let Some(hash) = args.accept {
        api.post_empty(&["v1", "recovery", "accept"], &AcceptRecovery::from_fields(hash)).await?;
        return out.done(&format!("this site accepts the recovery {hash}"));
    }
    if args.cancel {
        api.act(Method::DELETE, &["v1", "recovery"], &[]).await?;
        return out.done("this site takes no part in the recovery, and restarts; its containers keep running");
    }
    let run = async |dry_run| {
        let bar = out.progress("ask the surviving sites");
        let view =
            api.post::<_, RecoveryView>(&["v1", "recovery"], &Recover { lost: args.lost.clone(), dry_run }).await;
        bar.finish_and_clear();
        view
    };
    if !args.dry_run && !args.yes && out.is_terminal() {
        out.remark(text(&run(true).await?).trim_end());
        if input::confirm("Recover the ledger in this way?")? == Some(false) {
            return Err(CliError::Verdict("nothing was changed".to_owned()));
        }
    }
    out.show(&run(args.dry_run).await?, text)
}

fn text(view: &RecoveryView) -> String {
    let list = |names: &[String]| if names.is_empty() { "-".to_owned() } else { names.join(", ") };
    let mut text = fields(&[
        ("lost and banned", list(&view.lost)),
        ("validators", list(&view.validators)),
        ("taking part", list(&view.taking_part)),
        ("not answering", list(&view.silent)),
        ("containers kept", list(&view.kept)),
        ("at lost sites", list(&view.at_lost_sites)),
        ("in doubt", list(&view.in_doubt)),
    ]);
    let mut lines = vec![match view.block {
        Some(block) => format!("recovered: the ledger continues with block {}; its hash is {block}", view.height),
        None => format!("nothing was changed; the ledger would continue with block {}", view.height),
    }];
    let must_accept: Vec<String> =
        view.must_accept.iter().chain(view.silent.iter().filter(|_| !view.signed_by_operator)).cloned().collect();
    if !must_accept.is_empty() {
        lines.push(format!("run as root at {}: godwit recover --accept {}", list(&must_accept), view.plan));
    }
    if let Some(block) = view.block {
        lines.push(format!("auditors need: godwit audit --live --accept-recovery {block}"));
        lines.extend(
            (!view.signed_by_operator).then(|| format!("each vehicle needs: godwit-client accept-recovery {block}")),
        );
        lines.extend(
            (!view.at_lost_sites.is_empty())
                .then(|| "`godwit abandon` restarts or gives up a lost site's containers".to_owned()),
        );
        lines.extend(
            view.in_doubt.iter().map(|name| format!("{name} stays frozen until: godwit reclaim propose {name}")),
        );
    }
    text.push('\n');
    lines.into_iter().fold(text, |text, line| text + &line + "\n")
}
