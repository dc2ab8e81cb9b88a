//! Keeps sessions open, with one call for many of them. Each open volume has a session, and a
//! process may have hundreds.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Client;
use crate::model::{Refusal, Report, SessionId};
use crate::rpc::{Call, Reply};
use crate::service::error::Error;

/// How long a session waits for others, so that they share a call. From then on they are renewed
/// at the same time.
const DELAY: Duration = Duration::from_millis(50);

/// The sessions that wait for the next call.
#[derive(Default)]
pub(super) struct Renewals(Mutex<Vec<Waiting>>);

type Waiting = (SessionId, Option<Report>, oneshot::Sender<Result<(), Error>>);

impl Renewals {
    /// Keeps `session` open for another period.
    pub(super) async fn renew(
        &self,
        client: &Client,
        session: SessionId,
        report: Option<Report>,
    ) -> Result<(), Error> {
        let (sender, answer) = oneshot::channel();
        let is_first = {
            let mut waiting = self.0.lock();
            waiting.push((session, report, sender));
            waiting.len() == 1
        };
        if is_first {
            let client = client.clone();
            // A task, because the caller may give up before the others.
            tokio::spawn(async move { client.shared.renewals.call(&client).await });
        }
        answer.await.unwrap_or(Err(Error::Unavailable { tried: String::new(), source: None }))
    }

    async fn call(&self, client: &Client) {
        tokio::time::sleep(DELAY).await;
        let mut waiting = std::mem::take(&mut *self.0.lock());
        let sessions = waiting.iter().map(|(session, ..)| *session).collect();
        let reports = waiting.iter_mut().filter_map(|(_, report, _)| report.take()).collect();
        let reply = client.call(Call::KeepAlive(sessions, reports)).await;
        for (session, _, sender) in waiting {
            let result = match &reply {
                Ok(Reply::KeptAlive(ended)) if ended.contains(&session) => {
                    Err(Refusal::NoSuchSession.into())
                }
                Ok(Reply::KeptAlive(_)) => Ok(()),
                Ok(_) => Err(Error::Protocol { what: "the answer to a keep-alive" }),
                Err(error) => Err(error.clone()),
            };
            // The caller may have given up.
            let _ = sender.send(result);
        }
    }
}
