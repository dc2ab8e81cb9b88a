//! The fixed newstyle handshake of one connection, from the greeting until an export is selected.
//!
//! Pure: it has no access to the clock, the socket and the exports. [`negotiate`](crate::negotiate)
//! does the I/O.
//!
//! Only `GO` and `EXPORT_NAME` open an export. Unknown options get an error reply, and
//! the handshake continues. A client can send any number of options, of [`MAX_BYTES`] in total. No
//! more than [`MAX_OPTION`] bytes of an option are buffered. These limits apply to input from strangers, so they are
//! checks that close the connection, not assertions. The fuzz target `nbd` tries them.

#[cfg(test)]
mod tests;

use bytes::{Buf, Bytes, BytesMut};

use crate::wire::Headers;
use crate::wire::option::{self, ContextRequest, InfoRequest, Malformed, Reply};
use crate::{ALLOCATION, ExportInfo, OpenError, TransmissionFlags};

/// The largest total size of all options, in bytes. `qemu-nbd --list` sends 200 bytes for each export.
pub(crate) const MAX_BYTES: u64 = 4 << 20;
/// The largest size of a single option, in bytes. It fits a name and some queries for metadata
/// contexts.
pub(crate) const MAX_OPTION: u32 = 16 * 1024;

/// The next action of the driver. Before it, the driver sends the replies in its buffer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Receive more bytes.
    Receive,
    /// Query the exports and pass the result to [`Handshake::answer`].
    Ask(Question),
    /// The handshake is complete. The rest of the input belongs to the transmission phase.
    Agreed(Agreement),
    /// Start TLS and continue with [`Handshake::secured`].
    StartTls,
    /// Close the connection.
    Close(Close),
}

/// A query to the exports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    List,
    Describe(String),
    /// With the metadata contexts that the client selected.
    Open(String, Vec<String>),
}

/// An export that exists. The client may have left out its name.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) name: String,
    pub(crate) info: ExportInfo,
}

/// The result of a [`Question`].
#[derive(Debug)]
pub(crate) enum Answer {
    Listed(Result<Vec<String>, OpenError>),
    Described(Result<Found, OpenError>),
    Opened(Result<Found, OpenError>),
}

/// The parameters for the transmission phase.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Agreement {
    pub(crate) info: ExportInfo,
    pub(crate) headers: Headers,
    /// The selected metadata contexts. Their IDs are their places, counted from 1.
    pub(crate) contexts: Vec<String>,
}

/// The reason why a connection ends during the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Close {
    #[error("the client aborted the handshake")]
    Aborted,
    #[error("the client sent unknown flags {0:#x}")]
    ClientFlags(u32),
    #[error("the client sent an option with a wrong magic number")]
    Magic,
    #[error("the client sent more than {MAX_BYTES} bytes of options")]
    TooMuch,
    #[error("the client sent EXPORT_NAME with an invalid name")]
    BadName,
    #[error("the client sent EXPORT_NAME for an export that cannot be opened")]
    NoExport,
    #[error("the client uses no TLS")]
    NoTls,
}

#[derive(Debug)]
enum Phase {
    ClientFlags,
    Header,
    Data { option: u32, length: u32 },
    Skip { left: u32 },
    Asking(PendingOption),
    Over,
}

/// The option that waits for a result from the exports.
#[derive(Debug)]
enum PendingOption {
    List,
    ExportName { name: String },
    Info { option: u32, request: InfoRequest },
    Contexts { option: u32, request: ContextRequest },
}

/// Whether a connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    Unsupported,
    /// The client must start it first (section "FORCEDTLS mode").
    Required,
    On,
}

/// The state of a handshake.
#[derive(Debug)]
pub(crate) struct Handshake {
    state: Phase,
    encryption: Encryption,
    input: BytesMut,
    bytes: u64,
    no_zeroes: bool,
    headers: Headers,
    /// The metadata contexts that the client selected, and the export for which it did.
    selected: (String, Vec<String>),
}

impl Handshake {
    /// Starts a handshake and writes the greeting to `out`.
    pub(crate) fn new(encryption: Encryption, out: &mut BytesMut) -> Self {
        option::greeting(out);
        Self {
            state: Phase::ClientFlags,
            encryption,
            input: BytesMut::new(),
            bytes: 0,
            no_zeroes: false,
            headers: Headers::default(),
            selected: Default::default(),
        }
    }

    /// Continues after the start of TLS. What the client sent before it counts no longer, as anybody may have
    /// sent it.
    pub(crate) fn secured(self) -> Self {
        Self {
            state: Phase::Header,
            encryption: Encryption::On,
            input: BytesMut::new(),
            bytes: 0,
            no_zeroes: self.no_zeroes,
            headers: Headers::default(),
            selected: Default::default(),
        }
    }

    /// The buffer for received bytes.
    pub(crate) fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    /// Bytes that were received after the end of the handshake.
    pub(crate) fn into_input(self) -> BytesMut {
        self.input
    }

    /// Processes the received bytes.
    pub(crate) fn step(&mut self, out: &mut BytesMut) -> Step {
        loop {
            let progress = match self.state {
                Phase::ClientFlags => self.client_flags(),
                Phase::Header => self.header(out),
                Phase::Data { option, length } => self.data(option, length, out),
                Phase::Skip { left } => self.skip(left),
                Phase::Asking(_) | Phase::Over => Some(Step::Receive),
            };
            if let Some(step) = progress {
                if matches!(step, Step::Close(_) | Step::Agreed(_) | Step::StartTls) {
                    self.state = Phase::Over;
                }
                return step;
            }
        }
    }

    fn client_flags(&mut self) -> Option<Step> {
        let Ok(flags) = self.input.as_ref().try_get_u32() else { return Some(Step::Receive) };
        self.input.advance(option::CLIENT_FLAGS_LEN);
        if flags & !(option::CLIENT_FIXED_NEWSTYLE | option::CLIENT_NO_ZEROES) != 0 {
            return Some(Step::Close(Close::ClientFlags(flags)));
        }
        self.no_zeroes = flags & option::CLIENT_NO_ZEROES != 0;
        self.state = Phase::Header;
        None
    }

    fn header(&mut self, out: &mut BytesMut) -> Option<Step> {
        let Some(header) = self.input.first_chunk() else { return Some(Step::Receive) };
        let Some((option, length)) = option::decode_header(header) else {
            return Some(Step::Close(Close::Magic));
        };
        self.input.advance(option::OPTION_HEADER_LEN);
        self.bytes += option::OPTION_HEADER_LEN as u64 + u64::from(length);
        if self.bytes > MAX_BYTES {
            return Some(Step::Close(Close::TooMuch));
        }
        self.state = if length <= MAX_OPTION {
            Phase::Data { option, length }
        } else if option == option::OPT_EXPORT_NAME {
            return Some(Step::Close(Close::BadName));
        } else {
            option::reply(out, option, Reply::TooBig, b"the option is too long");
            Phase::Skip { left: length }
        };
        None
    }

    fn skip(&mut self, left: u32) -> Option<Step> {
        let skipped = left.min(u32::try_from(self.input.len()).unwrap_or(u32::MAX));
        self.input.advance(skipped as usize);
        let left = left - skipped;
        self.state = if left == 0 { Phase::Header } else { Phase::Skip { left } };
        (left > 0).then_some(Step::Receive)
    }

    fn data(&mut self, option: u32, length: u32, out: &mut BytesMut) -> Option<Step> {
        let length = length as usize;
        if self.input.len() < length {
            return Some(Step::Receive);
        }
        let data = self.input.split_to(length).freeze();
        self.state = Phase::Header;
        self.option(option, &data, out)
    }

    /// Processes a complete option.
    fn option(&mut self, option: u32, data: &Bytes, out: &mut BytesMut) -> Option<Step> {
        match option {
            option::OPT_STARTTLS if data.is_empty() && self.encryption == Encryption::Required => {
                option::reply(out, option, Reply::Ack, b"");
                Some(Step::StartTls)
            }
            option::OPT_EXPORT_NAME if self.encryption == Encryption::Required => {
                Some(Step::Close(Close::NoTls))
            }
            _ if self.encryption == Encryption::Required && option != option::OPT_ABORT => {
                option::reply(out, option, Reply::TlsRequired, b"this server requires TLS");
                None
            }
            option::OPT_EXPORT_NAME => Some(match option::name(data) {
                Ok(name) => {
                    let question = Question::Open(name.clone(), self.contexts_of(&name));
                    self.await_answer(PendingOption::ExportName { name }, question)
                }
                Err(Malformed) => Step::Close(Close::BadName),
            }),
            option::OPT_ABORT => {
                option::reply(out, option, Reply::Ack, b"");
                Some(Step::Close(Close::Aborted))
            }
            option::OPT_LIST if data.is_empty() => {
                Some(self.await_answer(PendingOption::List, Question::List))
            }
            option::OPT_INFO | option::OPT_GO => self.info(option, data, out),
            option::OPT_STRUCTURED_REPLY if data.is_empty() => {
                let reply = match self.headers {
                    Headers::Extended => Reply::ExtendedHeadersRequired,
                    _ => Reply::Ack,
                };
                option::reply(out, option, reply, b"");
                self.headers = self.headers.max(Headers::Structured);
                None
            }
            option::OPT_EXTENDED_HEADERS if data.is_empty() => {
                self.headers = Headers::Extended;
                option::reply(out, option, Reply::Ack, b"");
                None
            }
            option::OPT_LIST_META_CONTEXT | option::OPT_SET_META_CONTEXT => {
                self.contexts(option, data, out)
            }
            option::OPT_STARTTLS if self.encryption == Encryption::On => {
                option::reply(out, option, Reply::Invalid, b"TLS was started already");
                None
            }
            // Section "NOTLS mode".
            option::OPT_STARTTLS if data.is_empty() => {
                option::reply(out, option, Reply::Policy, b"this server has no TLS");
                None
            }
            option::OPT_LIST
            | option::OPT_STRUCTURED_REPLY
            | option::OPT_EXTENDED_HEADERS
            | option::OPT_STARTTLS => {
                option::reply(out, option, Reply::Invalid, b"the option must not have data");
                None
            }
            _ => {
                option::reply(out, option, Reply::Unsupported, b"");
                None
            }
        }
    }

    fn info(&mut self, option: u32, data: &Bytes, out: &mut BytesMut) -> Option<Step> {
        let Ok(request) = InfoRequest::decode(data) else {
            option::reply(out, option, Reply::Invalid, b"malformed export request");
            return None;
        };
        let name = request.name.clone();
        let question = match option {
            option::OPT_GO => Question::Open(name.clone(), self.contexts_of(&name)),
            _ => Question::Describe(name),
        };
        Some(self.await_answer(PendingOption::Info { option, request }, question))
    }

    fn contexts(&mut self, option: u32, data: &Bytes, out: &mut BytesMut) -> Option<Step> {
        if option == option::OPT_SET_META_CONTEXT {
            // Section "Option types": a new selection replaces the last one even if it fails.
            self.selected = Default::default();
        }
        let error: &[u8] = match ContextRequest::decode(data) {
            Ok(request) if self.headers.have_chunks() => {
                let question = Question::Describe(request.name.clone());
                return Some(
                    self.await_answer(PendingOption::Contexts { option, request }, question),
                );
            }
            Ok(_) => b"structured replies must be negotiated first",
            Err(Malformed) => b"malformed metadata context request",
        };
        option::reply(out, option, Reply::Invalid, error);
        None
    }

    fn await_answer(&mut self, pending: PendingOption, question: Question) -> Step {
        self.state = Phase::Asking(pending);
        Step::Ask(question)
    }

    /// Continues with the result of the last [`Step::Ask`].
    ///
    /// # Panics
    ///
    /// If the result does not match the question.
    pub(crate) fn answer(&mut self, answer: Answer, out: &mut BytesMut) -> Step {
        let Phase::Asking(pending) = std::mem::replace(&mut self.state, Phase::Header) else {
            unreachable!("no question was asked for {answer:?}")
        };
        let step = match (pending, answer) {
            (PendingOption::List, Answer::Listed(Ok(names))) => {
                names.iter().for_each(|name| option::server(out, option::OPT_LIST, name));
                option::reply(out, option::OPT_LIST, Reply::Ack, b"");
                None
            }
            (PendingOption::List, Answer::Listed(Err(error))) => {
                refuse(out, option::OPT_LIST, &error)
            }
            (PendingOption::ExportName { name }, Answer::Opened(Ok(Found { info, .. }))) => {
                let flags = TransmissionFlags::new(&info, self.headers.have_chunks());
                option::export_name(out, &info, flags, !self.no_zeroes);
                Some(self.agree(&name, info))
            }
            (PendingOption::ExportName { .. }, Answer::Opened(Err(_))) => {
                Some(Step::Close(Close::NoExport))
            }
            (
                PendingOption::Info { option, request },
                Answer::Opened(Ok(found)) | Answer::Described(Ok(found)),
            ) => {
                let flags = TransmissionFlags::new(&found.info, self.headers.have_chunks());
                option::infos(out, option, &request, &found.name, &found.info, flags);
                option::reply(out, option, Reply::Ack, b"");
                (option == option::OPT_GO).then(|| self.agree(&request.name, found.info))
            }
            (
                PendingOption::Info { option, .. } | PendingOption::Contexts { option, .. },
                Answer::Opened(Err(error)) | Answer::Described(Err(error)),
            ) => refuse(out, option, &error),
            (PendingOption::Contexts { option, request }, Answer::Described(Ok(found))) => {
                self.list_contexts(option, request, found.info.contexts, out);
                None
            }
            (pending, answer) => unreachable!("{answer:?} does not match {pending:?}"),
        };
        match step {
            Some(step) => {
                self.state = Phase::Over;
                step
            }
            None => self.step(out),
        }
    }

    /// Sends the contexts that match a query, and selects them for `SET_META_CONTEXT`. In a listing, a
    /// query that ends with a colon matches whatever begins with it.
    fn list_contexts(
        &mut self,
        option: u32,
        request: ContextRequest,
        contexts: Vec<String>,
        out: &mut BytesMut,
    ) {
        let listing = option == option::OPT_LIST_META_CONTEXT;
        let matches = |context: &String, query: &String| {
            query == context || (listing && query.ends_with(':') && context.starts_with(query))
        };
        let mut found = vec![ALLOCATION.to_owned()];
        found.extend(contexts);
        found.retain(|context| {
            (listing && request.queries.is_empty())
                || request.queries.iter().any(|query| matches(context, query))
        });
        for (id, context) in (1..).zip(&found) {
            option::meta_context(out, option, if listing { 0 } else { id }, context);
        }
        option::reply(out, option, Reply::Ack, b"");
        if !listing {
            self.selected = (request.name, found);
        }
    }

    /// The metadata contexts that are selected for an export.
    fn contexts_of(&self, name: &str) -> Vec<String> {
        if self.selected.0 == name { self.selected.1.clone() } else { Vec::new() }
    }

    fn agree(&self, name: &str, info: ExportInfo) -> Step {
        let contexts = self.contexts_of(name);
        Step::Agreed(Agreement { info, headers: self.headers, contexts })
    }
}

fn refuse(out: &mut BytesMut, option: u32, error: &OpenError) -> Option<Step> {
    let kind = match error {
        OpenError::Unknown => Reply::Unknown,
        // Section "Option reply types" has no type for this. After `NBD_REP_ERR_UNKNOWN`, scripts create the export
        // anew; after `NBD_REP_ERR_UNSUP`, clients try another option.
        OpenError::InUse { .. } | OpenError::Failed(_) => Reply::Policy,
        OpenError::ShuttingDown => Reply::Shutdown,
    };
    // The protocol limits the length of the message.
    let text = error.to_string();
    let fits = |end: &usize| text.is_char_boundary(*end);
    let end = (0..=text.len().min(option::MAX_STRING)).rev().find(fits).unwrap_or(0);
    option::reply(out, option, kind, &text.as_bytes()[..end]);
    None
}
