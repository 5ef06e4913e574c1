//! The subcommands and arguments of `godwit member`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::cli::proposals::Delivery;

/// `godwit member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members and the number of approvals that a change needs
    #[command(after_help = "Examples:\n  godwit member list")]
    List,
    /// Propose to admit a site, or to change a member's name or addresses
    #[command(after_help = "\
Examples:
  godwit member admit lagos.json --send
  godwit member admit lagos.json --print > proposal.json

`godwit invite` adds a site without any file. Admit a future validator as a member first, and promote it once it has caught
up.")]
    Admit {
        /// A file with the line that `godwit init` printed, the line itself, or - for standard input
        #[arg(value_name = "MEMBER")]
        member: String,
        /// Proceed even if this site is not connected to a quorum of the resulting validators
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// List the proposals that wait for approvals
    #[command(after_help = "Examples:\n  godwit member pending\n  godwit member approve 9c1f")]
    Pending {
        /// List ended proposals too
        #[arg(long)]
        all: bool,
    },
    /// Reject a pending proposal as this site, or withdraw one that this site has made
    #[command(after_help = "Examples:\n  godwit member reject 9c1f")]
    Reject {
        /// Proposal id or unique id prefix
        id: String,
    },
    /// Propose to promote an observer to member, or a member to validator
    #[command(after_help = "Examples:\n  godwit member promote --auto\n  godwit member promote lagos")]
    Promote(PromoteArgs),
    /// Propose to demote a validator to member, or a member to observer
    #[command(after_help = "\
Examples:
  godwit member demote faro

An observer cannot open offers. A thief with a site's key can block its rotation by always keeping an offer open: demote
the site to observer, wait until its offers have ended, run `godwit member rotate`, and promote it again.")]
    Demote(ProposeArgs),
    /// Propose to remove a member from the mesh
    #[command(after_help = "\
Examples:
  godwit member remove faro
  godwit member remove 0f3c...9a

Drain the site first: it keeps the containers that it owns, and they cannot be migrated. If it will not return, remove it
a second time by its full id (`owner` in `godwit ps --json`) to retire those containers.")]
    Remove(ProposeArgs),
    /// Propose to readmit a member that was suspended for equivocation
    #[command(after_help = "\
Examples:
  godwit member readmit faro

Find the cause first: two machines with one key, or a data directory restored from a backup, would equivocate again.")]
    Readmit(ProposeArgs),
    /// Create a new key for this site and propose that it replace the old one
    #[command(after_help = "\
Examples:
  godwit member rotate --print > proposal.json
  godwit member rotate --finish

Run it on the site itself; it writes the new key beside the old one. When the change commits, the site restarts with the
new key. If the site was down at that moment, its peers reject the old key: run `--finish`, then start it.")]
    Rotate(RotateArgs),
    /// Approve a proposal as this site, by its id or from a file
    #[command(after_help = "\
Examples:
  godwit member approve 9c1f
  godwit member approve proposal.json > porto.json
  godwit member approve porto.json > porto-faro.json

`godwit member pending` lists the ids. A proposal from a file is printed with this site's approval added.")]
    Approve(ApprovalArgs),
    /// Submit a proposal that enough validators have approved
    #[command(after_help = "\
Examples:
  godwit member submit porto.json faro.json sines.json
  godwit member submit porto-faro-sines.json

Accepts several copies that were approved separately, or one copy that carries all approvals.")]
    Submit(ApprovalArgs),
}

/// `godwit member promote`.
#[derive(Args, Debug)]
pub struct PromoteArgs {
    /// Site name, id or unique id prefix
    #[arg(value_name = "SITE", required_unless_present = "auto")]
    pub site: Option<String>,
    /// Promote connected members, this operator's first, until the mesh has four validators
    #[arg(long, conflicts_with_all = ["site", "force", "print"])]
    pub auto: bool,
    /// With `--auto`, do not ask on a terminal before promoting another operator's site
    #[arg(long, short, conflicts_with = "site")]
    pub yes: bool,
    /// Proceed even if this site is not connected to a quorum of the resulting validators
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub delivery: Delivery,
}

/// `godwit member demote`, `remove`, `readmit`.
#[derive(Args, Debug)]
pub struct ProposeArgs {
    /// Site name, id or unique id prefix
    #[arg(value_name = "SITE")]
    pub site: String,
    #[command(flatten)]
    pub delivery: Delivery,
    /// Proceed even if this site is not connected to a quorum of the resulting validators
    #[arg(long)]
    pub force: bool,
}

/// `godwit member rotate`.
#[derive(Args, Debug)]
pub struct RotateArgs {
    /// The site's key file [default: the configured one]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// Proceed even if this site is not connected to a quorum of the validators
    #[arg(long)]
    pub force: bool,
    /// Replace the old key file with the new one, while the site is stopped
    #[arg(long, conflicts_with = "force")]
    pub finish: bool,
    #[command(flatten)]
    pub delivery: Delivery,
}

/// `godwit member approve`, `submit`.
#[derive(Args, Debug)]
pub struct ApprovalArgs {
    /// Copies of one proposal, or - for standard input; for `approve` also a pending proposal's id
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<String>,
    /// Proceed even if this site is not connected to a quorum of the resulting validators
    #[arg(long)]
    pub force: bool,
}
