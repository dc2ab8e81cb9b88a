//! `torusctl ring plan` and `balance`: where blocks would be after a change.

use torus_client::metadata::Daemon;
use torus_client::peers::placement::Plan;
use torus_client::peers::shares::Estimate;
use torus_client::peers::space::usable_in;
use torus_client::records::peers::PeerResult;
use torus_client::size::Bytes;
use torus_metadata::Peer;

use crate::report::{Report, cell, table};

/// How the shares of the peers change, and how much moves.
pub(super) fn report(plan: &Plan) -> Report {
    let Plan { metadata, after, estimate, is_applied, warning } = plan;
    let Estimate { shares, used, moved } = estimate;
    let has_classes = metadata.pools().len() > 1;
    let percent = |share: u64| format!("{}.{} %", share / 10, share % 10);
    let rows = shares.iter().map(|(id, [now, then])| {
        let peer = metadata.peers.iter().find(|peer| peer.id == *id);
        let name = peer.map_or_else(|| id.to_string(), |peer| Daemon::from(peer).to_string());
        let class = has_classes.then(|| cell(peer.and_then(Peer::class), "-"));
        [name, percent(*now), percent(*then)].into_iter().chain(class).collect()
    });
    let mut heading = vec!["PEER", ">SHARE NOW", ">SHARE THEN"];
    heading.extend(has_classes.then_some("CLASS"));
    let mut text = table(&heading, rows) + "\n";
    for pool in metadata.pools() {
        let Some(class) = &pool.class else { continue };
        let [now, then] =
            [&metadata.ring, after].map(|ring| Bytes(usable_in(metadata, ring, &pool)));
        text += &format!("The class {class} has room for {now}, and would have room for {then}.\n");
    }
    let [now, then] = [&metadata.ring, after].map(|it| 100.0 * metadata.balancer().evenness(it));
    text += &format!(
        "The first disk is full at {now:.0} % of the usable space before the change, \
         and at {then:.0} % after it.\n"
    );
    let end = if *is_applied { "will be copied" } else { "would be copied. Nothing was changed" };
    text += &format!("About {} of {} {end}.\n", Bytes(*moved), Bytes(*used));
    Report::new(text, PeerResult::Planned { peers: plan.shares(), bytes_to_copy: *moved })
        .with_warnings_in_text(warning.clone())
}
