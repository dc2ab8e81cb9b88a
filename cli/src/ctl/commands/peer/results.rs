//! The results of operations on peers, as text and as JSON.

use torus_client::metadata::{Daemon, names};
use torus_client::peers::add::Added;
use torus_client::peers::leave::{Drained, Removed};
use torus_client::peers::rings::{summary, too_small};
use torus_client::peers::stop::StopCheck;
use torus_client::records;
use torus_client::records::peers::PeerResult;
use torus_client::text::count;
use torus_metadata::Peer;

use crate::report::Report;

pub(super) fn added(result: Added, warnings: Vec<String>) -> Report {
    let Added { peers: added, silent, ring, shortage } = &result;
    let mut text = match &added[..] {
        [] => "Nothing to add: these disks store blocks already.\n".to_owned(),
        added => format!("Added {}: {}\n", count(added.len(), "disk"), names(added)),
    };
    if !silent.is_empty() {
        text.push_str(&format!("Not added, as they do not answer: {}\n", names(silent)));
    }
    text.push_str(&format!("{}\n", summary(ring)));
    let uuids = |peers: &[Peer]| peers.iter().map(|peer| peer.id.0).collect::<Vec<_>>();
    let (added, left_out) = (uuids(added), uuids(silent));
    let ring = records::ring(ring);
    Report::new(text, PeerResult::Added { added, left_out, ring })
        .with_warnings_in_text(shortage.iter().cloned().chain(warnings))
}

pub(super) fn drained(Drained { peers, ring }: Drained, wait: bool) -> Report {
    let uuids = uuids(&peers);
    let undo = add_again(&peers);
    let peers = names(peers);
    let json = PeerResult::Drained { drained: uuids, is_empty: wait, ring: records::ring(&ring) };
    if !wait {
        let text = format!(
            "The blocks of disk {peers} are moving. Keep it running until 'torusctl peer list' shows \
             that it is empty.\n"
        );
        return Report::new(text, json).with_undo(undo);
    }
    let text = format!("Drained disk {peers}: no blocks are left there.\n{}\n", summary(&ring));
    let report = Report::new(text, json).with_undo(undo);
    report.with_next_step("'torusctl peer remove' to remove it for good")
}

/// The command that takes peers back while their daemons run, also after a removal.
pub(in crate::ctl::commands) fn add_again(peers: &[Daemon]) -> String {
    let names = peers.iter().map(|peer| peer.address.clone().unwrap_or_else(|| peer.handle()));
    format!("peer add {}", names.collect::<Vec<_>>().join(" "))
}

pub(super) fn removed(result: Removed) -> Report {
    let Removed { peers, still_listed: listed, is_running, ring, other_address, shortage } = result;
    let json = PeerResult::Removed {
        removed: uuids(&peers),
        still_listed: uuids(&listed),
        ring: records::ring(&ring),
    };
    let undo = add_again(&peers);
    let mut text = format!("Removed disk {}.\n{}\n", names(peers), summary(&ring));
    let is_needed = !listed.is_empty();
    if is_needed {
        text.push_str(&format!(
            "Disk {} stays in 'torusctl peer list' until all volumes that were open have been \
             written or closed; repeat the command then.\n",
            names(listed)
        ));
    }
    text.extend(too_small(&ring).map(|task| format!("To do: {task}\n")));
    if is_running {
        text.push_str(match is_needed {
            true => {
                "To do: keep its daemon running until then, as it may have the last writes to \
                 those volumes\n"
            }
            false => {
                "To do: stop its daemon, and keep its data directory until 'torusctl status' says \
                 that the cluster is healthy\n"
            }
        });
    }
    text.extend(
        other_address
            .map(|address| format!("To do: use another daemon, as in torusctl -C {address}\n")),
    );
    Report::new(text, json).with_warnings_in_text(shortage).with_undo(undo)
}

pub(super) fn verdict(StopCheck { peers, reasons }: StopCheck) -> Report {
    let peers = names(peers);
    let text = match &reasons[..] {
        [] => format!("Disk {peers} can be stopped: all volumes stay available.\n"),
        reasons => format!("Do not stop disk {peers} now:\n- {}\n", reasons.join("\n- ")),
    };
    let json = PeerResult::Verdict { ok_to_stop: reasons.is_empty(), reasons: &reasons };
    Report { exit_code: (!reasons.is_empty()).into(), ..Report::new(text, json) }
}

fn uuids(daemons: &[Daemon]) -> Vec<uuid::Uuid> {
    daemons.iter().filter_map(|daemon| daemon.uuid).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::{metadata, peer, ring};

    use super::*;

    #[test]
    fn a_removed_peer_is_kept_while_it_may_have_data() {
        let advice = |still_listed| {
            let (peers, ring) = (metadata(&[1, 2]).daemons().split_off(2), ring(&[1, 2]));
            let result = Removed {
                peers,
                still_listed,
                is_running: true,
                ring,
                other_address: None,
                shortage: None,
            };
            removed(result).text.lines().find(|line| line.starts_with("To do")).unwrap().to_owned()
        };
        expect!["To do: stop its daemon, and keep its data directory until 'torusctl status' says that the cluster is healthy"].assert_eq(&advice(Vec::new()));
        expect!["To do: keep its daemon running until then, as it may have the last writes to those volumes"].assert_eq(&advice(metadata(&[1, 2]).daemons().split_off(2)));
    }

    #[test]
    fn the_report_names_the_added_peers() {
        let peers = [1, 2, 3].map(peer);
        let report = |peers: &[Peer], silent: &[Peer]| {
            added(
                Added {
                    peers: peers.to_vec(),
                    silent: silent.to_vec(),
                    ring: ring(&[1, 2]),
                    shortage: None,
                },
                Vec::new(),
            )
        };
        expect![[r#"
            Added 2 disks: 1 (127.0.0.1:40001), 2 (127.0.0.1:40002)
            Not added, as they do not answer: 3 (127.0.0.1:40003)
            Blocks are stored on 2 disks, 2 copies of each.
        "#]]
        .assert_eq(&report(&peers[..2], &peers[2..]).text);
        expect![[r#"
            Nothing to add: these disks store blocks already.
            Blocks are stored on 2 disks, 2 copies of each.
        "#]]
        .assert_eq(&report(&[], &[]).text);
    }
}
