//! Members that share a machine or a zone, which fails whole. The loss of one must leave a majority.

use torus_metadata::GroupStatus;
use torus_simulation::Chance;

use crate::member::number;

/// The failure domains of the members.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// The domain of each member.
    domains: Vec<usize>,
    /// Whether the domains are zones. Otherwise they are machines.
    are_zones: bool,
    /// How many members should vote.
    pub(crate) voters: usize,
}

impl Layout {
    /// Each member on a machine of its own.
    pub(crate) fn apart(members: usize) -> Self {
        Self { domains: (0..members).collect(), are_zones: false, voters: members }
    }

    /// Three domains, with the first members in the same.
    pub(crate) fn draw(rng: &Chance) -> Self {
        let layouts: [(&[usize], usize); 4] = [
            (&[0, 0, 1, 2], 3),
            (&[0, 0, 0, 1, 2], 3),
            (&[0, 0, 1, 1, 2], 5),
            (&[0, 0, 0, 1, 1, 2], 5),
        ];
        let (domains, voters) = *rng.pick(&layouts);
        Self { domains: domains.to_vec(), are_zones: rng.percent(50), voters }
    }

    pub(crate) fn members(&self) -> usize {
        self.domains.len()
    }

    /// The zone and the machine of a member.
    pub(crate) fn place(&self, member: usize) -> (String, String) {
        let domain = format!("domain-{}", self.domains[member]);
        if self.are_zones { (domain, format!("machine-{member}")) } else { (String::new(), domain) }
    }

    /// The members that fail together with this one, itself included.
    pub(crate) fn together(&self, member: usize) -> Vec<usize> {
        (0..self.members()).filter(|&other| self.domains[other] == self.domains[member]).collect()
    }

    /// Checks that all members are there, and that a majority survives the loss of any domain.
    pub(crate) fn check(&self, status: &GroupStatus) -> Result<(), String> {
        let voters = status.members.iter().filter(|member| member.votes);
        let voters: Vec<usize> = voters.filter_map(|member| number(&member.address)).collect();
        if status.members.len() != self.members() || status.joint {
            return Err(format!(
                "{} members have joined, or the voters change",
                status.members.len()
            ));
        }
        for lost in (0..self.members()).map(|member| self.together(member)) {
            if 2 * voters.iter().filter(|voter| !lost.contains(voter)).count() <= voters.len() {
                return Err(format!(
                    "the loss of {lost:?} leaves no majority of the voters {voters:?}"
                ));
            }
        }
        if voters.len() == self.voters { Ok(()) } else { Err(format!("the voters are {voters:?}")) }
    }
}
