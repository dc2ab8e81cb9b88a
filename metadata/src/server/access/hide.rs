//! What clients and viewers see of answers and watches. Clients see only their own volumes.

use torus_blockstore::VolumeId;
use torus_dial::{Access, Caller, Role, User};
use torus_metadata_core::access::controls;
use uuid::Uuid;

use super::limited;
use crate::model::{Answer, Applied, Event, Objection, Outcome, ProtectedKey, Refusal, Volume};
use crate::rpc::Reply;
use crate::service::WatchItem;

/// Removes what the caller may not see. A forbidden volume looks like one that does not exist.
pub(super) fn hide(caller: &Caller, answer: &mut Answer) {
    let Some(user) = limited(caller) else { return };
    match answer {
        Answer::Volumes { volumes, trash, .. } => {
            trash.retain_mut(|volume| show(user, volume) && sees_all(user));
            volumes.retain_mut(|volume| show(user, volume));
        }
        Answer::VolumePage { volumes, .. } => volumes.retain_mut(|volume| show(user, volume)),
        Answer::Volume { volume, .. } => {
            volume.take_if(|volume| !show(user, volume));
        }
        Answer::Sessions { sessions, .. } => sessions.retain(|_| sees_all(user)),
        Answer::Cluster { .. }
        | Answer::Ring { .. }
        | Answer::Peers { .. }
        | Answer::Group { .. }
        | Answer::Deleted { .. }
        // A client cannot ask for these.
        | Answer::Tokens { .. }
        | Answer::Credentials { .. }
        | Answer::Ledger { .. }
        | Answer::Incidents { .. }
        | Answer::Record { .. }
        | Answer::Records { .. }
        | Answer::Audit { .. } => {}
    }
}

/// The same for any reply.
pub(crate) fn hide_from_reply(caller: &Caller, reply: &mut Reply) {
    match (reply, limited(caller)) {
        (Reply::Answer(answer), _) => hide(caller, answer),
        (Reply::Activity(activity), Some(user)) => activity.volumes.retain(|id, _| sees(user, *id)),
        (Reply::Response(Ok(Applied { outcome: Outcome::Volume(volume), .. })), Some(user)) => {
            show(user, volume);
        }
        (Reply::HealthReports(symptoms), Some(user)) => {
            symptoms.complaints.retain(|it| sees(user, it.volume))
        }
        (Reply::Objections(Ok(objections)), Some(user)) => {
            objections.iter_mut().for_each(|objection| hide_from_objection(user, objection));
        }
        (Reply::Response(Err(Refusal::NotAdmitted(objection))), Some(user)) => {
            hide_from_objection(user, objection);
        }
        (Reply::Activity(_) | Reply::HealthReports(_), None)
        | (Reply::Response(_) | Reply::KeptAlive(_) | Reply::Objections(_) | Reply::Pending, _) => {
        }
    }
}

/// The objection stays, as the verdict must not depend on who asks.
fn hide_from_objection(user: &User, objection: &mut Objection) {
    if !objection.volumes.iter().all(|volume| sees(user, *volume)) {
        objection.volumes.retain(|volume| sees(user, *volume));
        objection.reason = "it would stop volumes that these credentials cannot see".to_owned();
        objection.advice = "ask an operator of the cluster".to_owned();
    }
}

/// The same for an item of a watch.
pub(crate) fn hide_from_watch(caller: &Caller, item: &mut WatchItem) {
    let Some(user) = limited(caller) else { return };
    match item {
        WatchItem::Listed(answer) => hide(caller, answer),
        WatchItem::Events { events, .. } => events.retain_mut(|event| match event {
            Event::VolumeChanged(volume) => show(user, volume),
            Event::VolumeDeleted(volume) => sees(user, *volume),
            Event::SessionOpened(_) | Event::SessionEnded(_) => sees_all(user),
            Event::Initialised(_)
            | Event::PeerChanged(_)
            | Event::PeerRemoved(_)
            | Event::RingChanged(_)
            | Event::GroupChanged(_)
            | Event::HealingChanged(_) => true,
        }),
        WatchItem::Progress(_) => {}
    }
}

/// Returns whether a user may see a volume. Removes its ticket, which gives the right to write it, and for a viewer its key.
fn show(user: &User, volume: &mut Volume) -> bool {
    if !controls(user, volume) {
        volume.tenancy.iter_mut().for_each(|tenancy| tenancy.ticket = Uuid::nil());
    }
    if sees_all(user) {
        volume.key.iter_mut().for_each(ProtectedKey::conceal);
    }
    sees(user, volume.id)
}

fn sees(user: &User, volume: VolumeId) -> bool {
    sees_all(user) || user.may(volume.get(), Access::Read)
}

fn sees_all(user: &User) -> bool {
    user.role == Role::Viewer
}
