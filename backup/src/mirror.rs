//! Mirrors: what each of two clusters does next. Pure.
//!
//! The clusters share a store and nothing else. Each side copies its record to the store, and reads that of the other.
//! The primary takes snapshots and offers what has changed since the *common* point. The standby applies that, and so
//! has a new common point. The primary waits for this before it takes the next snapshots. So both always have a point in
//! common, and the store has only one set of changes.
//!
//! Each promotion begins a higher *term*: an odd one on the side that has added the mirror, an even one on the other. A
//! side that sees a higher term stops writing. A record of the other side may be outdated; that only causes a delay.

pub(crate) mod driver;
mod orders;
mod removal;
#[cfg(test)]
mod tests;

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;
use torus_metadata_core::Snapshot;
use uuid::Uuid;

use crate::ids::ObjectId;
use crate::{Description, Point};

/// One side of a mirror. The key is its name.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Mirror {
    /// Random, and the same on both sides.
    #[n(0)]
    id: u64,
    #[cbor(n(1), with = "torus_blockstore::uuid_bytes")]
    cluster: Uuid,
    /// 1 or 2.
    #[n(2)]
    side: u64,
    #[n(3)]
    pub store: String,
    #[n(4)]
    pub volumes: Vec<VolumeId>,
    /// The volumes as they were at the last offer, or at the start.
    #[n(5)]
    descriptions: Vec<Description>,
    /// The age that the copy should not exceed.
    #[n(6)]
    pub every_ms: u64,
    #[n(7)]
    term: u64,
    #[n(8)]
    pub role: Role,
    /// The newest point that both sides are known to have.
    #[n(9)]
    pub common: Option<Point>,
    #[n(10)]
    outgoing: Option<Outgoing>,
    /// The point that is being applied, and the volume and the segment at which that goes on.
    #[n(11)]
    incoming: Option<(Point, (usize, u64))>,
    /// Only in the store: the side was removed, and its record stays to shut out the other one.
    #[n(12)]
    #[cbor(default)]
    is_removed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Role {
    /// The only role in which the volumes can be opened.
    #[n(0)]
    Primary,
    /// It has ended with this point, and waits for the promotion of the other side.
    #[n(1)]
    Demoted(#[n(0)] Point),
    #[n(2)]
    Standby,
    /// The other side was promoted by force. This one has writes that the other lacks.
    #[n(3)]
    Superseded,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct Outgoing {
    #[n(0)]
    point: Point,
    /// Names its objects. It is a revision of the metadata.
    #[n(1)]
    number: u64,
    /// The changes of each volume, when all are in the store. Then it is an offer.
    #[n(2)]
    roots: Vec<ObjectId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Wait,
    /// Take snapshots, when it is time.
    Snapshot,
    /// Begin to send snapshots that exist.
    Begin(Point),
    Send(Outgoing),
    Apply(Outgoing),
    /// Only the record changes. Volumes follow its role.
    Become(Box<Mirror>),
}

impl Role {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Demoted(_) => "demoted",
            Self::Standby => "standby",
            Self::Superseded => "superseded",
        }
    }
}

impl Mirror {
    /// The key of its job.
    pub fn job_key(name: &str) -> String {
        format!("mirror/{name}")
    }

    /// How the names of its snapshots begin.
    pub fn prefix(name: &str) -> String {
        format!("{}{name}-", Snapshot::OF_MIRROR)
    }

    /// The points whose snapshots this side must keep, the newest first.
    fn points(&self) -> impl Iterator<Item = &Point> {
        let last = if let Role::Demoted(last) = &self.role { Some(last) } else { None };
        last.into_iter().chain(self.outgoing.as_ref().map(|it| &it.point)).chain(&self.common)
    }

    /// This side, when both have a point.
    fn at(&self, point: Option<&Point>) -> Self {
        Self { common: point.cloned(), outgoing: None, incoming: None, ..self.clone() }
    }

    fn following(&self, other: &Self, point: Option<&Point>) -> Self {
        Self { role: Role::Standby, term: other.term, ..self.at(point) }
    }

    fn next(&self, other: Option<&Self>) -> Step {
        let turn = |next| Step::Become(Box::new(next));
        match (&self.role, &self.outgoing, other) {
            (Role::Standby, _, Some(other))
                if other.term >= self.term && other.common == self.common =>
            {
                other
                    .outgoing
                    .clone()
                    .filter(|it| !it.roots.is_empty())
                    .map_or(Step::Wait, Step::Apply)
            }
            (Role::Standby | Role::Superseded, ..) => Step::Wait,
            (Role::Demoted(last), _, Some(other))
                if other.term > self.term && other.common.as_ref() == Some(last) =>
            {
                turn(self.following(other, Some(last)))
            }
            (_, _, Some(other)) if other.term > self.term => {
                turn(Self { role: Role::Superseded, ..self.clone() })
            }
            (_, Some(sent), Some(other))
                if other.role == Role::Standby && other.common.as_ref() == Some(&sent.point) =>
            {
                turn(self.at(Some(&sent.point)))
            }
            (_, Some(begun), _) if begun.roots.is_empty() => Step::Send(begun.clone()),
            (Role::Primary, None, _) => Step::Snapshot,
            (Role::Demoted(last), None, _) if self.common.as_ref() != Some(last) => {
                Step::Begin(last.clone())
            }
            _ => Step::Wait,
        }
    }

    /// This side as the primary, or why it cannot be.
    fn promoted(&self, other: Option<&Self>, force: bool) -> Result<Self, &'static str> {
        let other_role = other.filter(|it| it.term >= self.term).map(|it| &it.role);
        match (&self.role, &self.common, other_role) {
            (Role::Primary, ..) => return Err("this side is the primary already"),
            (Role::Superseded, ..) => {
                return Err("the other side has taken over; see 'torusctl status'");
            }
            (Role::Standby, None, _) => {
                return Err("the first copy is not complete yet; see 'torusctl mirror list'");
            }
            _ if force => {}
            (Role::Standby, Some(common), Some(Role::Demoted(last))) if common == last => {}
            (Role::Standby, _, Some(Role::Demoted(_))) => {
                return Err("the last changes have not arrived yet; try again");
            }
            (Role::Demoted(_), ..) => {
                return Err(
                    "the other side is due to be promoted; if it will not be, add --force, which \
                     gives up what may have been written there",
                );
            }
            _ => {
                return Err(
                    "the other side may still write; run 'torusctl mirror demote' there, or add \
                     --force if it is lost, which gives up its writes since the last copy",
                );
            }
        }
        let above = other.map_or(self.term, |it| it.term.max(self.term)).saturating_add(1);
        let term = above.saturating_add(u64::from(above % 2 != self.side % 2));
        Ok(Self { role: Role::Primary, term, incoming: None, ..self.clone() })
    }

    /// Whether the sides have lost their common point, because one has gone back in time.
    fn has_parted_from(&self, other: &Self) -> bool {
        let had_one = self.common.is_some() || other.common.is_some();
        had_one && self.shared_point(other).is_none() && !other.is_removed
    }

    /// The newest point that the other side has too.
    fn shared_point(&self, other: &Self) -> Option<&Point> {
        self.points().find(|point| other.points().any(|it| it == *point))
    }

    /// Whether the other side may still write, because it has not learnt that this one was promoted.
    fn must_shut_out(&self, other: &Self) -> bool {
        other.term < self.term && other.role == Role::Primary
    }

    /// A superseded side as the standby, at their shared point.
    fn rejoined(&self, other: &Self) -> Option<Self> {
        let point = self.shared_point(other)?;
        (other.term > self.term).then(|| self.following(other, Some(point)))
    }
}
