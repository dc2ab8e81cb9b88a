//! The gRPC service by which `torusctl` has a daemon do something for it. Only daemons have the keys of backup stores.
//! This crate does not read orders or their answers.

use minicbor::bytes::ByteVec;
use tokio::sync::{mpsc, oneshot};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use torus_dial::{Caller, Dial};

use crate::rpc::generated::orders_client::OrdersClient;
use crate::rpc::generated::orders_server::{Orders, OrdersServer};
use crate::rpc::link::Links;
use crate::rpc::{MESSAGE_MAX, call_failed, caller};
use crate::service::error::Error;

/// An order that a daemon has received. Nobody has checked the rights of its caller.
pub struct ReceivedOrder {
    /// `None` for a daemon.
    pub caller: Option<Caller>,
    pub body: Vec<u8>,
    pub answer: oneshot::Sender<Vec<u8>>,
}

/// Adds the service to those of a daemon.
pub fn receive_orders(routes: Routes) -> (Routes, mpsc::Receiver<ReceivedOrder>) {
    let (sender, receiver) = mpsc::channel(16);
    (routes.add_service(OrdersServer::new(Server(sender))), receiver)
}

/// Sends an order once, and waits for as long as the daemon lives.
pub async fn send_order(address: &str, body: Vec<u8>) -> Result<Vec<u8>, Error> {
    send_order_over(&Dial::default(), address, body).await
}

/// The same over connections that `dial` makes.
pub async fn send_order_over(dial: &Dial, address: &str, body: Vec<u8>) -> Result<Vec<u8>, Error> {
    send(&Links::to_any_cluster(dial), address, body).await
}

pub(crate) async fn send(links: &Links, address: &str, body: Vec<u8>) -> Result<Vec<u8>, Error> {
    let failed = |source| Error::Unavailable { tried: address.to_owned(), source };
    let link = links.to(address).ok_or_else(|| failed(None))?;
    let mut client = OrdersClient::new(link).max_decoding_message_size(MESSAGE_MAX);
    let answer = client.run(ByteVec::from(body)).await;
    Ok(answer.map_err(|status| failed(Some(call_failed(status))))?.into_inner().into())
}

struct Server(mpsc::Sender<ReceivedOrder>);

#[tonic::async_trait]
impl Orders for Server {
    async fn run(&self, request: Request<ByteVec>) -> Result<Response<ByteVec>, Status> {
        let stopped = || Status::unavailable("the daemon is shutting down");
        let caller = caller(&request);
        let (answer, answered) = oneshot::channel();
        let order = ReceivedOrder { caller, body: request.into_inner().into(), answer };
        self.0.send(order).await.map_err(|_| stopped())?;
        Ok(Response::new(answered.await.map_err(|_| stopped())?.into()))
    }
}
