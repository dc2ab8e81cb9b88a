//! What clients see of answers and watches: only their own volumes.

use torus_dial::{Access, Caller, User};
use uuid::Uuid;

use super::{controls, limited};
use crate::model::{Answer, Applied, Event, Outcome, Volume};
use crate::rpc::Reply;
use crate::service::WatchItem;

/// Removes what the caller may not see. A forbidden volume looks like one that does not exist.
pub(super) fn hide(caller: &Caller, answer: &mut Answer) {
    let Some(user) = limited(caller) else { return };
    match answer {
        Answer::Volumes { volumes, trash, .. } => {
            trash.clear();
            volumes.retain_mut(|volume| show(user, volume));
        }
        Answer::VolumePage { volumes, .. } => volumes.retain_mut(|volume| show(user, volume)),
        Answer::Volume { volume, .. } => {
            volume.take_if(|volume| !show(user, volume));
        }
        Answer::Sessions { sessions, .. } => sessions.clear(),
        Answer::Cluster { .. }
        | Answer::Ring { .. }
        | Answer::Peers { .. }
        | Answer::Group { .. }
        // Such a user cannot ask for these.
        | Answer::Tokens { .. }
        | Answer::Credentials { .. }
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
        (Reply::Activity(activity), Some(user)) => {
            activity.volumes.retain(|id, _| user.may(id.get(), Access::Read))
        }
        (Reply::Response(Ok(Applied { outcome: Outcome::Volume(volume), .. })), Some(user)) => {
            show(user, volume);
        }
        (Reply::Symptoms(symptoms), Some(user)) => {
            symptoms.complaints.retain(|it| user.may(it.volume.get(), Access::Read))
        }
        (Reply::Activity(_) | Reply::Symptoms(_), None)
        | (Reply::Response(_) | Reply::KeptAlive(_), _) => {}
    }
}

/// The same for an item of a watch.
pub(crate) fn hide_from_watch(caller: &Caller, item: &mut WatchItem) {
    let Some(user) = limited(caller) else { return };
    match item {
        WatchItem::Listed(answer) => hide(caller, answer),
        WatchItem::Events { events, .. } => events.retain_mut(|event| match event {
            Event::VolumeChanged(volume) => show(user, volume),
            Event::VolumeDeleted(volume) => user.may(volume.get(), Access::Read),
            Event::SessionOpened(_) | Event::SessionEnded(_) => false,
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

/// Returns whether a client may see a volume. Removes its ticket, which gives the right to write it.
fn show(user: &User, volume: &mut Volume) -> bool {
    if !controls(user, volume) {
        volume.tenancy.iter_mut().for_each(|tenancy| tenancy.ticket = Uuid::nil());
    }
    user.may(volume.id.get(), Access::Read)
}
