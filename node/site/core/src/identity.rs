//! Acts on what the network has learnt about who is where: two machines with one key, and the peers' addresses.

use std::net::IpAddr;
use std::time::Duration;

use godwit_api::view::Problem;
use godwit_config::storage::layout::ADDRESS_BOOK;
use godwit_config::storage::{json, machine};
use godwit_net::{AddressBook, TwinOutcome, TwinReport};
use tracing::warn;

use super::context::SiteContext;
use crate::keeper::Next;
use crate::problem::unsaved;

/// The interval at which a changed address book is written.
const SAVE: Duration = Duration::from_secs(5);

/// Whether the process must re-execute itself because another one has run with its key. A dismissed site then stays offline.
pub fn must_restart(context: &SiteContext) -> bool {
    match context.net.twin_outcome() {
        None => false,
        Some(TwinOutcome::Kept) => {
            warn!("a second machine with this site's key has left the mesh: restarting, to be heard again");
            true
        }
        Some(TwinOutcome::Dismissed) => {
            let Err(error) = machine::dismiss(&context.config.data_dir) else { return true };
            // The next process would join the mesh again, so this one stays, without a network.
            warn!(%error, "cannot record that another machine runs this site: trying again");
            let net = context.net.clone();
            tokio::spawn(async move { net.shutdown().await });
            false
        }
    }
}

/// The problems and the notes about members whose keys were heard from two machines.
pub fn twins(context: &SiteContext) -> (Vec<Problem>, Vec<Problem>) {
    let at = |address: Option<IpAddr>| address.map_or_else(|| "behind a relay".to_owned(), |ip| format!("at {ip}"));
    let describe = |report: &TwinReport| {
        let (name, kept, refused) = (context.name_of(&report.site), at(report.kept), at(report.refused));
        let verb = if report.has_ended { "ran" } else { "run" };
        Problem {
            problem: format!(
                "two machines {verb} with the key of {name}: the one {kept} was kept, and the one {refused} refused"
            ),
            remedy: Some(format!(
                "`godwit health` on the refused machine says how it joins as a site of its own. If it gives no such advice, \
                 stop godwit there, and restart godwit on {name}"
            )),
        }
    };
    let reports = context.net.twin_reports();
    let those = |has_ended: bool| -> Vec<Problem> {
        reports.iter().filter(|report| report.has_ended == has_ended).map(describe).collect()
    };
    (those(false), those(true))
}

/// Gives the network the address book of the previous process, and keeps that file up to date. Call it before members are admitted.
pub fn keep_address_book(context: &SiteContext) {
    let (net, path) = (context.net.clone(), context.config.data_dir.join(ADDRESS_BOOK));
    // Without the file, addresses are learnt again by gossip.
    let saved: AddressBook = json::read(&path).ok().flatten().unwrap_or_default();
    net.recall(&saved);
    let keeper =
        context.keepers.define("address-book", "save the peers' addresses").also_during_rebuild().delayed(SAVE);
    keeper.spawn((net, path, saved), |(net, path, saved)| {
        Box::pin(async move {
            let book = net.address_book().or_relays_of(saved, &net.reach());
            if book != *saved {
                tokio::task::block_in_place(|| json::write(path, &book)).map_err(unsaved)?;
                *saved = book;
            }
            Ok(Next::After(SAVE))
        })
    });
}
