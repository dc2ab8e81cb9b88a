//! A node's part in delegated appends. They run beside all other requests, as in a daemon.

use std::sync::Arc;

use futures::FutureExt;
use tokio::sync::oneshot;
use torus_distributor::{PeerError, Request, Response, carry_out};

use super::{Incarnation, Node, Requester, lock};

impl Node {
    pub(super) async fn take_on(
        self: Arc<Self>,
        incarnation: Arc<Incarnation>,
        request: Request,
        requester: Requester,
    ) {
        let peers = lock(&incarnation.background).as_ref().and_then(|it| it.peers.upgrade());
        let Some(peers) = peers else { return };
        let is_relay = matches!(request, Request::Relay(_));
        let (node, process) = (Arc::clone(&self), Arc::clone(&incarnation));
        let execute = move |request| {
            let executed = async move {
                let (reply, answer) = oneshot::channel();
                node.disk_time(0..4).await;
                if process.is_alive() {
                    node.execute(&process, request, Requester::Local(reply));
                }
                answer.await.unwrap_or(Err(PeerError::NoReply))
            };
            tokio::spawn(executed).map(|it| it.unwrap_or(Err(PeerError::NoReply))).boxed()
        };
        let answer = carry_out(&*peers, request, execute).await;
        if !incarnation.is_alive() {
            return;
        }
        self.context.trace.sometimes(match &answer {
            Ok(Response::Receipt(it)) if it.peers > 1 => "a block was relayed",
            Ok(_) if is_relay => "a relay ended at a peer",
            Ok(_) => "a peer gathered copies",
            Err(_) => "a delegated append was refused",
        });
        requester.answer(answer);
    }
}
