//! Erasure codes that the peers cannot carry.

use torus_metadata::{Candidates, Coding};

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::metadata::{Metadata, handles};
use crate::status::overview::Store;
use crate::status::survival::Survival;

pub(super) fn of_codes(store: &Store) -> impl Iterator<Item = Problem> {
    let codings = store.metadata.codings().into_iter();
    codings.filter_map(|coding| of_places(&store.metadata, &coding)).chain(of_room(store))
}

fn of_places(metadata: &Metadata, coding: &Coding) -> Option<Problem> {
    let Metadata { ring, volumes, .. } = metadata;
    let users =
        names(volumes.iter().filter(|volume| volume.classes.coding().as_ref() == Some(coding)));
    let task = "or change the code with 'torusctl volume set VOLUME --cold-code CODE'";
    let message = match ring.check_code(coding) {
        Err(refusal) => format!(
            "{refusal}, so some pieces have no place, and no more data is coded ({users}): start \
             or add a disk, {task}"
        ),
        Ok(()) if Survival::of_coding(metadata, coding, &ring.present()).hosts == 0 => format!(
            "some hosts are one machine, which can have more pieces of the code {} than may be \
             lost ({users}): move their daemons, {task}",
            coding.code
        ),
        Ok(()) if !Candidates::new(ring, coding).survive_zone() => {
            return Some(ProblemCode::PiecesShareZone.problem(format!(
                "data with the code {} does not survive the loss of a zone ({users}): add disks \
                 in other zones, {task}",
                coding.code
            )));
        }
        Ok(()) => return None,
    };
    Some(ProblemCode::CodeTooWide.problem(message))
}

fn of_room(Store { metadata, peers, .. }: &Store) -> Option<Problem> {
    let full: Vec<_> = peers
        .peers
        .iter()
        .filter(|row| row.member && row.is_nearly_full())
        .map(|row| &row.daemon)
        .collect();
    let has_codes = peers.safety.redundancy.coded > 0 || !metadata.codings().is_empty();
    (has_codes && !full.is_empty()).then(|| {
        ProblemCode::CodingPaused.problem(format!(
            "blocks that need more room on disk {} are not coded, converted or turned back into \
             copies: add a disk, or delete data",
            handles(full)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, volume};
    use crate::status::problems::problems;

    /// The problems of a cluster whose volume has the code 2+1.
    fn found(peers: &str, change: impl FnOnce(&mut Store)) -> Vec<ProblemCode> {
        let (mut overview, mut volume) = (cluster(2, peers), volume(1, "db", None));
        volume.classes.cold_code = "2+1".parse().ok();
        let store = overview.store.as_mut().unwrap();
        store.metadata.volumes.push(volume);
        change(store);
        problems(&overview).iter().map(|problem| problem.code).collect()
    }

    #[test]
    fn what_hinders_a_code_is_reported() {
        assert_eq!(found("a* b* c*", |_| ()), []);
        assert!(found("x/a* x/b* y/c*", |_| ()).contains(&ProblemCode::PiecesShareZone));
        let fill = |store: &mut Store| store.peers.peers[0].used = Some(20 << 30);
        assert!(found("a* b* c*", fill).contains(&ProblemCode::CodingPaused));
        let widen =
            |store: &mut Store| store.metadata.defaults.classes.cold_code = "4+2".parse().ok();
        assert_eq!(found("a* b* c*", widen), [ProblemCode::DefaultsUnusable]);
    }
}
