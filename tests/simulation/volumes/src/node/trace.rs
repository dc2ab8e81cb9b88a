//! What a node adds to the trace of a run about its requests.

use torus_distributor::{Refusal, Request};

use super::Node;

impl Node {
    /// Prints requests other than appends and reads.
    pub(super) fn print_request(&self, request: &Request) {
        let node = self.index;
        match request {
            Request::Delete { epoch, blocks } => {
                let blocks: Vec<_> = blocks.iter().map(ToString::to_string).collect();
                println!("node {node}: epoch {epoch} deletes {}", blocks.join(", "));
            }
            Request::Seal { block, epoch, seal } => {
                println!("node {node}: epoch {epoch} seals {block} at {}", seal.length);
            }
            Request::Put { block, epoch, data } => {
                println!("node {node}: epoch {epoch} puts {} bytes as {block}", data.len());
            }
            Request::Fence { epoch, .. } => println!("node {node}: epoch {epoch} fences"),
            Request::PutPiece { name, .. } => println!("node {node}: put of {name}"),
            Request::Release { names, .. } => {
                names.iter().for_each(|name| println!("node {node}: release of {name}"))
            }
            Request::Fetch { block } => println!("node {node}: fetch of {block}"),
            _ => {}
        }
    }

    pub(super) fn count_refusal(&self, refusal: &Refusal) {
        let counter = match refusal {
            Refusal::Fenced { .. } => "a stale writer was refused",
            Refusal::Full => "a store was full",
            Refusal::Corrupt => "a peer found its copy corrupt",
            Refusal::Disk => "a disk refused",
            Refusal::InPieces => "a peer had only a piece",
            Refusal::Unsettled => "an unsettled copy was refused",
            Refusal::OtherRing { .. } => "a peer followed another ring",
            _ => return,
        };
        self.context.trace.sometimes(counter);
    }
}
