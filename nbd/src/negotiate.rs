//! Performs a [`Handshake`] over a stream. Does the I/O and queries the exports.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use torus_base::chain;
use tracing::{debug, warn};

use crate::handshake::{Agreement, Answer, Close, Found, Handshake, Question, Step};
use crate::{Export, ExportInfo, Exports, Memo, OpenError};

/// What follows a handshake.
pub(crate) enum Next {
    Serve(Negotiated),
    /// Continue with this handshake on the encrypted connection.
    StartTls(Handshake),
}

/// The result of a successful handshake.
pub(crate) struct Negotiated {
    pub(crate) name: String,
    pub(crate) export: Arc<dyn Export>,
    pub(crate) agreement: Agreement,
    /// Bytes that were received after the handshake.
    pub(crate) input: BytesMut,
}

/// The reason why the handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NegotiateError {
    #[error("{0}")]
    Closed(Close),
    #[error("the handshake took longer than {0:?}")]
    TimedOut(Duration),
    #[error("the server is shutting down")]
    ShuttingDown,
    #[error("the client disconnected")]
    Disconnected(#[source] io::Error),
}

/// Performs the handshake until an export is open or the client starts TLS. Sends `out` first. `time_limit`
/// applies to the client's part between
/// two questions, not to the time that the exports take.
pub(crate) async fn negotiate<S>(
    stream: &mut S,
    mut handshake: Handshake,
    mut out: BytesMut,
    exports: &dyn Exports,
    shutdown: &CancellationToken,
    time_limit: Duration,
) -> Result<Next, NegotiateError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let mut left = time_limit;
    let (mut export, mut memo) = (None, None);
    let mut step = Step::Receive;
    loop {
        let started = Instant::now();
        let exchange = exchange(stream, &mut handshake, &mut out, &step);
        let exchanged = tokio::select! {
            biased;
            done = timeout_at(started + left, exchange) => {
                done.unwrap_or(Err(NegotiateError::TimedOut(time_limit)))
            }
            () = shutdown.cancelled(), if export.is_none() => Err(NegotiateError::ShuttingDown),
        };
        if let Err(error) = exchanged {
            close(export).await;
            return Err(error);
        }
        left = left.saturating_sub(started.elapsed());
        step = match step {
            Step::Receive => handshake.step(&mut out),
            Step::Ask(question) => {
                let answer = answer_from(exports, question, &mut export, &mut memo).await;
                // Describing many exports takes longer than a handshake.
                left = time_limit;
                handshake.answer(answer, &mut out)
            }
            Step::Close(reason) => {
                close(export).await;
                return Err(NegotiateError::Closed(reason));
            }
            Step::StartTls => return Ok(Next::StartTls(handshake.secured())),
            Step::Agreed(agreement) => match export {
                Some((name, export)) => {
                    let input = handshake.into_input();
                    return Ok(Next::Serve(Negotiated { name, export, agreement, input }));
                }
                None => unreachable!("the handshake is complete but no export is open"),
            },
        };
    }
}

/// Sends the replies in `out`. Then receives more bytes if `step` requires it.
async fn exchange<S>(
    stream: &mut S,
    handshake: &mut Handshake,
    out: &mut BytesMut,
    step: &Step,
) -> Result<(), NegotiateError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if !out.is_empty() {
        stream.write_all_buf(out).await.map_err(NegotiateError::Disconnected)?;
        stream.flush().await.map_err(NegotiateError::Disconnected)?;
    }
    if *step == Step::Receive {
        let count =
            stream.read_buf(handshake.input()).await.map_err(NegotiateError::Disconnected)?;
        if count == 0 {
            return Err(NegotiateError::Disconnected(io::ErrorKind::UnexpectedEof.into()));
        }
    }
    Ok(())
}

/// An open export and its name.
type Opened = Option<(String, Arc<dyn Export>)>;

async fn close(opened: Opened) {
    if let Some((_, export)) = opened {
        export.close().await;
    }
}

async fn answer_from(
    exports: &dyn Exports,
    question: Question,
    opened: &mut Opened,
    memo: &mut Memo,
) -> Answer {
    match question {
        Question::List => Answer::Listed(exports.list().await.map_err(OpenError::from)),
        Question::Describe(name) => Answer::Described(describe(exports, &name, memo).await),
        Question::Open(name, contexts) => {
            Answer::Opened(match open(exports, &name, &contexts).await {
                Ok((name, export)) => {
                    let info = bounded(export.info());
                    *opened = Some((name.clone(), export));
                    Ok(Found { name, info })
                }
                Err(error) => Err(error),
            })
        }
    }
}

async fn describe(exports: &dyn Exports, name: &str, memo: &mut Memo) -> Result<Found, OpenError> {
    let found = async {
        let name = resolve(exports, name).await?;
        let info = bounded(exports.info_with(&name, memo).await?);
        Ok(Found { name, info })
    };
    found.await.inspect_err(|error| report(name, error))
}

async fn open(
    exports: &dyn Exports,
    name: &str,
    contexts: &[String],
) -> Result<(String, Arc<dyn Export>), OpenError> {
    let opened = async {
        let name = resolve(exports, name).await?;
        let export = exports.open(&name, contexts).await?;
        Ok((name, export))
    };
    opened.await.inspect_err(|error| report(name, error))
}

/// The empty name selects the only export, if there is exactly one.
async fn resolve(exports: &dyn Exports, name: &str) -> Result<String, OpenError> {
    if !name.is_empty() {
        return Ok(name.to_owned());
    }
    let mut names = exports.list().await?;
    match (names.pop(), names.is_empty()) {
        (Some(only), true) => Ok(only),
        _ => Err(OpenError::Unknown),
    }
}

/// Limits the maximum payload to what the server supports.
fn bounded(mut info: ExportInfo) -> ExportInfo {
    info.max_block = info.max_block.min(crate::export::MAX_PAYLOAD);
    info
}

fn report(name: &str, error: &OpenError) {
    match error {
        OpenError::Failed(_) => warn!(name, error = %chain(error), "refused a client"),
        _ => debug!(name, %error, "rejected a request for an export"),
    }
}
