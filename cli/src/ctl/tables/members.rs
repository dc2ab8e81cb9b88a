//! The members of the Raft group.

use torus_client::clock::span;
use torus_client::status::group::{Group, Member};

use crate::report::{Tone, cell, table};

/// The lines of `member status`.
pub(crate) fn describe(group: &Group) -> String {
    format!(
        "Cluster   {}, generation {}, feature level {}\n\
         Leader    {}, term {}\n\
         {}\
         Log       committed {}, applied {}\n\
         Sessions  {}\n\n{}",
        group.cluster,
        group.generation,
        group.feature_level,
        group.leader.as_deref().unwrap_or("none"),
        group.term,
        group.quorum(),
        group.committed,
        group.applied,
        group.sessions,
        list(group),
    )
}

pub(crate) fn list(group: &Group) -> String {
    let row = |member: &Member| {
        let no_snapshot = if member.applied.is_some() { "-" } else { "?" };
        vec![
            member.id.to_string(),
            member.address.clone(),
            member.role.to_string(),
            Tone::from(&member.state).paint(&member.state),
            cell(member.lag, "?"),
            cell(member.applied, "?"),
            cell(member.snapshot_age_ms.map(span), no_snapshot),
        ]
    };
    table(
        &[">ID", "ADDRESS", "ROLE", "STATE", ">LAG", "?>APPLIED", "?>SNAPSHOT"],
        group.members.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::group;

    use super::*;

    #[test]
    fn members_are_listed() {
        expect![[r#"
            ID  ADDRESS          ROLE     STATE  LAG  APPLIED  SNAPSHOT
             1  127.0.0.1:40001  leader   up       0      120     1m 5s
             2  127.0.0.1:40002  voter    up       1      120     1m 5s
             3  127.0.0.1:40003  learner  down     ?        ?         ?
        "#]]
        .assert_eq(&list(&group(&[true, true, false])));
    }
}
