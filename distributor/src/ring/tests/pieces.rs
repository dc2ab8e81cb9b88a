//! The places of pieces.

use torus_blockstore::ErasureCode;
use torus_metadata_core::{Candidates, Coding};

use super::*;

fn ring_of(zones: &str) -> Ring {
    ring(RingKind::Ketama, 3, &zones.split(' ').map(|zone| (100, zone)).collect::<Vec<_>>())
}

/// The number of the peer of each piece, or 0.
fn places(placer: &Placer, code: ErasureCode, index: u64) -> Vec<usize> {
    let places = placer.piece_places(&block(index), &Coding { code, class: None }).into_iter();
    places.map(|peer| peer.map_or(0, |peer| peer.0.as_u128().try_into().unwrap())).collect()
}

#[test]
fn golden_places() {
    let mut lines = String::new();
    for zones in ["a b c", "a a b b c c", "a b c d e f g", "x/a x/b x/c x/d y/e y/e z/f z/f"] {
        let placer = Placer::new(&ring_of(zones));
        lines += &format!("{zones}: {:?}\n", ErasureCode::ALL.map(|code| places(&placer, code, 1)));
    }
    expect![[r#"
        a b c: [[3, 1, 2], [3, 1, 2, 0], [3, 2, 1, 0, 0, 0]]
        a a b b c c: [[6, 3, 2], [3, 1, 6, 5], [6, 3, 1, 4, 5, 2]]
        a b c d e f g: [[6, 3, 5], [3, 1, 6, 5], [6, 7, 3, 4, 5, 2]]
        x/a x/b x/c x/d y/e y/e z/f z/f: [[6, 3, 8], [3, 5, 8, 2], [6, 7, 3, 4, 5, 8]]
    "#]]
    .assert_eq(&lines);
}

#[test]
fn a_new_host_gets_its_share_and_moves_at_most_about_twice_that() {
    let [before, after] =
        ["a b c d e f g", "a b c d e f g h"].map(|zones| Placer::new(&ring_of(zones)));
    let pairs = (0..4000).flat_map(|index| {
        places(&before, ErasureCode::ALL[2], index).into_iter().zip(places(
            &after,
            ErasureCode::ALL[2],
            index,
        ))
    });
    let moved: Vec<_> = pairs.filter(|(before, after)| before != after).collect();
    let new = moved.iter().filter(|(_, after)| *after == 8).count();
    assert!((2850..3150).contains(&new) && moved.len() < 2 * new, "{new} of {}", moved.len());
}

/// As in a rolling restart that adds the zones.
#[test]
fn pieces_have_places_while_the_disks_of_a_host_name_different_zones() {
    let ring = ring_of("r1/h1 r1/h1 r1/h2 r1/h2 r2/h3 h3");
    let code = ErasureCode::ALL[0];
    assert!(!places(&Placer::new(&ring), code, 1).contains(&0));
    assert!(!Candidates::new(&ring, &Coding { code, class: None }).survive_zone());
}

proptest! {
    #[test]
    fn pieces_are_kept_apart_and_an_absence_moves_no_others(
        members in prop::collection::vec((0..7_usize, prop::bool::weighted(0.15)), 1..13),
        zones in 1..5_usize,
        code in prop::sample::select(&ErasureCode::ALL[..]),
        index: u64,
    ) {
        let paths: Vec<_> = members.iter().map(|(host, _)| format!("z{}/h{host}", host % zones)).collect();
        let mut ring = ring_of(&paths.join(" "));
        let whole = Placer::new(&ring);
        ring.members.iter_mut().zip(&members).for_each(|(member, (_, is_away))| member.is_away = *is_away);
        let (before, mut after) = (places(&whole, code, index), places(&Placer::new(&ring), code, index));
        for (before, after) in before.iter().zip(&after).filter(|(before, _)| **before > 0) {
            prop_assert_eq!(before != after, members[before - 1].1);
        }
        after.retain(|peer| *peer > 0);
        let most = |domain: &dyn Fn(usize) -> usize| {
            let sharing = |one: &usize| after.iter().filter(|other| domain(**other - 1) == domain(one - 1)).count();
            after.iter().map(sharing).max().unwrap_or(1)
        };
        let candidates = Candidates::new(&ring, &Coding { code, class: None });
        prop_assert_eq!(most(&|peer| peer), 1);
        prop_assert_eq!(candidates.are_enough(), after.len() == code.width());
        prop_assert_eq!(candidates.load(), (after.len(), most(&|peer| members[peer].0)));
        prop_assert!(candidates.load().1 <= code.parity());
        prop_assert!(!candidates.survive_zone() || most(&|peer| members[peer].0 % zones) <= code.parity());
    }
}
