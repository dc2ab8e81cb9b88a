//! The second operator, who finds the cluster as the careless one has left it, and does only what `status` says. It has no
//! spare hardware. In the end all volumes must work, and have all the data that is still on some disk.

use torus_client::status::problems::{Problem, ProblemCode, Severity};
use torus_metadata::{Command, VolumeSetting};

use super::gate::Verdict;
use super::{Operator, Order};
use crate::features::{Checked, line, persist, require};

/// Advice that takes more steps goes in a circle.
const STEPS_MAX: usize = 40;

impl Operator<'_> {
    pub(super) async fn follow_advice(&self) -> Checked {
        let mut steps = Vec::new();
        self.court.settle().await;
        persist("following the advice", async || {
            let problems = self.gate.problems().await?;
            for Problem { message, .. } in &problems {
                if steps.len() < STEPS_MAX && self.act_on(message).await? {
                    self.court.settle().await;
                    steps.push(message.clone());
                    return Err(format!("the steps were {steps:#?}"));
                }
            }
            require(steps.len() < STEPS_MAX, format!("the steps were {steps:#?}"))?;
            let left = problems.iter().find(|problem| !may_remain(problem));
            left.map_or(Ok(()), |problem| Err(format!("nothing mends {}", problem.message)))?;
            self.check_data().await
        })
        .await?;
        let failure = self.court.find_failures().await?.into_values().flatten().next();
        failure.map_or(Ok(()), |failure| Err(format!("in the end, {failure}")))
    }

    /// Takes the first step in a message that changes something. Returns whether there was one.
    async fn act_on(&self, message: &str) -> Checked<bool> {
        let (up, mut down) = (self.court.up(), self.nodes());
        down.retain(|node| !up.contains(node));
        if message.contains("start") && !down.is_empty() {
            self.court.start(&down);
            return Ok(true);
        }
        if message.contains("open them again") {
            return self.court.find_failures().await.map(|_| true);
        }
        if message.contains("still works") && self.readmit(message).await? {
            return Ok(true);
        }
        for command in message.split('\'').filter_map(|part| part.strip_prefix("torusctl ")) {
            if self.type_in(command).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Brings back a disk that was given up, if the message names it.
    async fn readmit(&self, message: &str) -> Checked<bool> {
        let named = self.exiled.borrow().iter().position(|peer| message.contains(&peer.address));
        let Some(peer) = named.map(|at| self.exiled.borrow_mut().remove(at)) else {
            return Ok(false);
        };
        let nodes = self.named(&[&peer.address]);
        self.court.cluster.execute(Command::RegisterPeer(peer)).await.map_err(line)?;
        self.court.start(&nodes);
        self.court.settle().await;
        self.give_all(nodes.into_iter().map(Order::Add).collect()).await?;
        self.court.sometimes("a disk was readmitted");
        Ok(true)
    }

    /// Commands that name no volume, and those that only look, change nothing.
    async fn type_in(&self, command: &str) -> Checked<bool> {
        let orders = match Vec::from_iter(command.split(' '))[..] {
            ["peer", "add", ref names @ ..] => {
                self.named(names).into_iter().map(Order::Add).collect()
            }
            // While the disk of a peer in the ring exists, the advice to start it comes first.
            ["peer", "remove", ref names @ .., "--force"] => {
                let before = self.nodes();
                for node in self.named(names) {
                    self.give_up(node, false).await?;
                }
                return Ok(self.nodes() != before);
            }
            ["cluster", "set", "copies", copies] => {
                Vec::from_iter(copies.parse().ok().map(Order::Copies))
            }
            ["volume", "set", name, "--copies", copies] => {
                let volume = self.court.site.volume(name).await?.id;
                let copies = copies.parse().map_err(line)?;
                vec![Order::Set(volume, VolumeSetting::Copies(Some(copies)))]
            }
            ["volume", "set", name, "--class", "CLASS"] if name != "VOLUME" => {
                let volume = self.court.site.volume(name).await?.id;
                vec![Order::Set(volume, VolumeSetting::Class(None))]
            }
            _ => Vec::new(),
        };
        self.give_all(orders).await
    }

    /// Returns whether any of them was admitted.
    async fn give_all(&self, orders: Vec<Order>) -> Checked<bool> {
        let mut has_changed = false;
        for order in &orders {
            has_changed |= matches!(self.give(order).await?, Verdict::Admitted(_));
        }
        Ok(has_changed)
    }

    fn named(&self, names: &[&str]) -> Vec<usize> {
        let is_named = |node: &usize| {
            let peer = self.peer(*node);
            names
                .iter()
                .any(|name| *name == peer.address || *name == format!("{}:all", peer.host()))
        };
        self.nodes().into_iter().filter(is_named).collect()
    }

    async fn check_data(&self) -> Checked {
        for subject in self.court.subjects() {
            let (volume, verdict) = self.court.claim(&subject).await?;
            let is_whole = volume.loss().is_none_or(|loss| loss.parts.is_empty());
            let findings = &volume.findings;
            require(is_whole, format!("{} is {verdict:?} with {findings:?}", subject.name))?;
        }
        Ok(())
    }
}

/// Some problems need new hardware. Last writes that a volume has opened without stay lost.
fn may_remain(problem: &Problem) -> bool {
    problem.severity == Severity::Notice
        || problem.code == ProblemCode::DataDamaged
        || (problem.severity != Severity::Critical && problem.message.contains("add a"))
}
