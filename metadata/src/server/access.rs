//! Checks each call of the metadata service against the rights of its caller.
//!
//! Each daemon checks the users that call it. Other daemons, which pass calls on, may do everything.

mod hide;

use tonic::Status;
use torus_dial::{Access, Caller, Role, User};
use torus_metadata_core::access::{admit, check_user, describe, forbidden, may_execute};
use uuid::Uuid;

pub(crate) use self::hide::{hide_from_reply, hide_from_watch};
use crate::model::{Command, DryRun, Force, Privilege, Query, Report, Table};
use crate::replica::Replica;
use crate::rpc::Call;
use crate::state::State;

/// Fails if the caller may not do something.
pub(crate) fn check(
    replica: &Replica,
    caller: Option<&Caller>,
    needs: Privilege,
) -> Result<(), Status> {
    let Some((id, user)) = caller.and_then(|caller| caller.user.as_deref()) else { return Ok(()) };
    Ok(replica.check_user(*id, user, needs)?)
}

/// Fails if the caller may not make this call. Else adds to the call who makes it.
pub(crate) fn authorize(state: &State, caller: &Caller, call: &mut Call) -> Result<(), Status> {
    let holds = |needs| {
        caller.user.as_deref().map_or(Ok(()), |(id, user)| check_user(state, *id, user, needs))
    };
    holds(Privilege::Any)?;
    if let Some((_, user)) = caller.user.as_deref().filter(|user| !allows(state, user, call)) {
        return Err(forbidden(user).into());
    }
    if let (Call::KeepAlive(_, reports), Some(user)) = (&mut *call, limited(caller)) {
        reports.retain_mut(|report| {
            let Report::Volume(id, reading) = report else { return false };
            // Complaints raise alarms, and only a writer has any.
            reading.complaints.truncate(if user.may(id.get(), Access::Write) {
                state.peers().len()
            } else {
                0
            });
            user.may(id.get(), Access::Read)
        });
    }
    if let Call::Execute(_, command, audit, force) = call {
        *audit = admit(state, caller, command);
        let is_admin = holds(Privilege::Admin).is_ok();
        force.get_or_insert_with(|| Force::of_older_program(command, is_admin));
    }
    Ok(())
}

/// Like [`check`], and notes a refusal for the audit trail.
pub(crate) fn check_attempt(
    replica: &Replica,
    caller: Option<&Caller>,
    needs: Privilege,
) -> Result<(), Status> {
    let attempt = if needs == Privilege::Any {
        "use credentials that are not valid"
    } else {
        "administer a daemon"
    };
    check(replica, caller, needs)
        .inspect_err(|_| caller.iter().for_each(|it| replica.outbox.refuse(it, Some(attempt))))
}

/// What the audit trail says about a call that was refused.
pub(crate) fn attempt(state: &State, caller: &Caller, call: &Call) -> Option<String> {
    let Call::Execute(_, command, ..) = call else { return None };
    describe(state, caller, command)
}

/// Whether a user may make a call.
fn allows(state: &State, (id, user): &(Uuid, User), call: &Call) -> bool {
    match call {
        Call::Execute(_, command @ Command::RevokeLogin(_), ..) => {
            may_execute(state, *id, user, command)
        }
        Call::Execute(..) | Call::KeepAlive(..) if user.role == Role::Viewer => false,
        Call::Execute(.., Some(Force::LoseData)) | Call::DryRun(.., Some(Force::LoseData))
            if !Privilege::Admin.is_held_by(user) =>
        {
            false
        }
        Call::DryRun(_, change, force) => match (&**change, force) {
            (DryRun::Command(command), _) => {
                user.role != Role::Viewer && may_execute(state, *id, user, command)
            }
            (DryRun::Effect(_), Some(_)) => Privilege::Operator.is_held_by(user),
            (DryRun::Effect(effect), None) => {
                effect.only_stops() || Privilege::Viewer.is_held_by(user)
            }
        },
        Call::KeepAlive(..) | Call::Activity | Call::HealthReports => true,
        Call::Query(query, _) => match query {
            Query::Cluster
            | Query::Volumes
            | Query::LiveVolumes
            | Query::Family(_)
            | Query::Deleted(_)
            | Query::VolumesById(_)
            | Query::VolumesFrom(_)
            | Query::VolumeByName(_)
            | Query::VolumeById(_)
            | Query::Ring(_)
            | Query::Peers
            | Query::Group => true,
            Query::Record(Table::Secrets | Table::Requests, _)
            | Query::Records(Table::Secrets | Table::Requests, _)
            | Query::RecordsAbout(Table::Secrets | Table::Requests, _) => false,
            Query::Record(..)
            | Query::Records(..)
            | Query::RecordsAbout(..)
            | Query::Sessions
            | Query::Tokens
            | Query::Credentials
            | Query::Ledger
            | Query::IncidentsAfter(_)
            | Query::Audit
            | Query::AuditAfter(_) => Privilege::Viewer.is_held_by(user),
        },
        Call::Execute(_, command, ..) => may_execute(state, *id, user, command),
    }
}

fn limited(caller: &Caller) -> Option<&User> {
    let user = caller.user.as_deref().map(|(_, user)| user);
    user.filter(|user| !Privilege::VolumeOperator.is_held_by(user))
}

#[cfg(test)]
mod tests;
