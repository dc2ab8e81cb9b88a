//! `torusctl member`: the Raft group alone. `torusctl peer` takes care of it as well.

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::leave;
use torus_client::records::peers::PeerResult;
use torus_client::status::group::Group;
use torus_client::status::overview::Overview;
use torus_client::status::problems::problems;
use torus_metadata::{Command, Queries};

use super::peer::results::add_again;
use crate::ctl::arguments::MemberCommand;
use crate::ctl::tables;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &MemberCommand) -> Result<Report, Failure> {
    match command {
        MemberCommand::List => {
            let group = Group::read(cluster).await?;
            Ok(Report::new(tables::members::list(&group), group))
        }
        MemberCommand::Status => {
            let overview = Overview::read(cluster).await?;
            let problems = problems(&overview);
            let text = tables::members::describe(&overview.group) + &tables::problems(&problems);
            Ok(Report::new(
                text,
                PeerResult::Members { group: &overview.group, problems: &problems },
            ))
        }
        MemberCommand::Voters { number, dry_run } => {
            dry_run.run(cluster, async |cluster| set_voters(cluster, *number).await).await
        }
        MemberCommand::Remove { member, dry_run } => {
            dry_run.run(cluster, async |cluster| remove(cluster, member).await).await
        }
        MemberCommand::TransferLeader { member } => {
            let metadata = Metadata::read(cluster).await?;
            let to = member.as_ref().map(|member| metadata.member(member)).transpose()?;
            let leader = cluster.administer(cluster.admin.transfer_leader(to)).await?.node;
            let text = format!("Member {leader} is the leader now.\n");
            Ok(Report::new(text, PeerResult::Leader { leader: leader.0 }))
        }
    }
}

async fn set_voters(cluster: &Cluster, number: u32) -> Result<Report, Failure> {
    let former = cluster.query(Queries::group).await?.voters_max;
    cluster.execute(Command::SetVotersMax(number)).await?;
    let text = format!("Up to {number} members may vote. The votes change within seconds.\n");
    let report = Report::new(text, PeerResult::Voters { voters_max: number });
    Ok(report.with_undo(format!("member voters {former}")))
}

async fn remove(cluster: &Cluster, member: &PeerName) -> Result<Report, Failure> {
    let named = Metadata::read(cluster).await?.find_to_change(std::slice::from_ref(member))?;
    let members = named.iter().map(Daemon::member).collect::<Result<Vec<_>, _>>()?;
    leave::remove_members(cluster, &members).await?;
    let ids: Vec<_> = members.iter().map(|member| member.0).collect();
    let line = |id| format!("Member {id} left the Raft group. Its blocks are still there.\n");
    let text: String = ids.iter().map(line).collect();
    let report =
        Report::new(text, PeerResult::MembersRemoved { id: ids.first().copied(), ids: &ids });
    Ok(report.with_undo(add_again(&named)))
}
