//! Validates requests. Pure.
//!
//! A valid request lies within the export, is aligned and permitted, and has only flags that its
//! command supports.

use crate::export::MAX_PAYLOAD;
use crate::wire::Headers;
use crate::wire::request::{
    CMD_BLOCK_STATUS, CMD_CACHE, CMD_DISC, CMD_FLUSH, CMD_READ, CMD_TRIM, CMD_WRITE,
    CMD_WRITE_ZEROES, FLAG_DF, FLAG_FAST_ZERO, FLAG_FUA, FLAG_NO_HOLE, FLAG_PAYLOAD_LEN,
    FLAG_REQ_ONE, RequestHeader,
};
use crate::{Errno, ExportInfo};

/// The parameters of a connection that are needed to validate its requests.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionParams {
    pub(crate) size: u64,
    pub(crate) read_only: bool,
    pub(crate) min_block: u32,
    pub(crate) max_payload: u32,
    pub(crate) headers: Headers,
    /// The metadata contexts of `BLOCK_STATUS`. Their IDs are their places, counted from 1.
    pub(crate) contexts: Vec<String>,
}

impl ConnectionParams {
    pub(crate) fn new(info: &ExportInfo, headers: Headers, contexts: Vec<String>) -> Self {
        Self {
            size: info.size,
            read_only: info.read_only,
            min_block: info.min_block.max(1),
            max_payload: info.max_block.min(MAX_PAYLOAD),
            headers,
            contexts,
        }
    }

    /// Whether requests and replies have extended headers.
    pub(crate) fn is_extended(&self) -> bool {
        self.headers == Headers::Extended
    }
}

/// A valid command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// `whole`: reply in a single chunk, with holes as zeroes.
    Read {
        offset: u64,
        length: u32,
        whole: bool,
    },
    /// The payload follows the request.
    Write {
        offset: u64,
        length: u32,
        fua: bool,
    },
    Flush,
    Trim {
        offset: u64,
        length: u64,
        fua: bool,
    },
    Cache {
        offset: u64,
        length: u64,
    },
    /// `fast`: fail if this is not faster than a write.
    WriteZeroes {
        offset: u64,
        length: u64,
        fua: bool,
        no_hole: bool,
        fast: bool,
    },
    BlockStatus {
        offset: u64,
        length: u64,
        only_one: bool,
    },
    /// A request of length 0, which succeeds without any effect.
    Nothing,
    Disconnect,
}

impl Command {
    /// Whether it changes the content of the export.
    pub(crate) fn is_change(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Trim { .. } | Self::WriteZeroes { .. })
    }
}

/// Validates a request (sections "Request types", "Error values", "Size constraints").
pub(crate) fn check(header: &RequestHeader, params: &ConnectionParams) -> Result<Command, Errno> {
    let RequestHeader { flags, command, offset, length, .. } = *header;
    if command == CMD_DISC {
        return Ok(Command::Disconnect);
    }
    if flags & !allowed_flags(command, params).ok_or(Errno::Invalid)? != 0 {
        return Err(Errno::Invalid);
    }
    let writes = matches!(command, CMD_WRITE | CMD_TRIM | CMD_WRITE_ZEROES);
    if writes && params.read_only {
        return Err(Errno::NotPermitted);
    }
    if command == CMD_FLUSH {
        return if offset == 0 && length == 0 { Ok(Command::Flush) } else { Err(Errno::Invalid) };
    }
    let is_too_long = length > params.max_payload.into();
    if command == CMD_WRITE && is_too_long {
        return Err(Errno::Invalid);
    }
    let within = offset.checked_add(length).is_some_and(|end| end <= params.size);
    if !within {
        let grows = matches!(command, CMD_WRITE | CMD_WRITE_ZEROES);
        return Err(if grows { Errno::NoSpace } else { Errno::Invalid });
    }
    if command == CMD_READ && is_too_long {
        // Section "NBD_CMD_READ": with structured replies, a client may retry with a smaller
        // length.
        return Err(if params.headers.have_chunks() { Errno::Overflow } else { Errno::Invalid });
    }
    let block = u64::from(params.min_block);
    if offset % block != 0 || length % block != 0 {
        return Err(Errno::Invalid);
    }
    if command == CMD_BLOCK_STATUS && (length == 0 || params.contexts.is_empty()) {
        return Err(Errno::Invalid);
    }
    Ok(parse(header))
}

/// Converts a validated request that is neither a flush nor a disconnect.
fn parse(header: &RequestHeader) -> Command {
    let RequestHeader { flags, command, offset, length, .. } = *header;
    let fua = flags & FLAG_FUA != 0;
    // The length of a payload has been checked.
    let payload = u32::try_from(length).unwrap_or(u32::MAX);
    match command {
        _ if length == 0 => Command::Nothing,
        CMD_READ => Command::Read { offset, length: payload, whole: flags & FLAG_DF != 0 },
        CMD_WRITE => Command::Write { offset, length: payload, fua },
        CMD_TRIM => Command::Trim { offset, length, fua },
        CMD_CACHE => Command::Cache { offset, length },
        CMD_WRITE_ZEROES => Command::WriteZeroes {
            offset,
            length,
            fua,
            no_hole: flags & FLAG_NO_HOLE != 0,
            fast: flags & FLAG_FAST_ZERO != 0,
        },
        CMD_BLOCK_STATUS => {
            Command::BlockStatus { offset, length, only_one: flags & FLAG_REQ_ONE != 0 }
        }
        _ => unreachable!("command {command} has valid flags but is not supported"),
    }
}

/// The flags that a command supports. `None` if the command is unknown. Every command may have FUA
/// (section "Command flags").
fn allowed_flags(command: u16, params: &ConnectionParams) -> Option<u16> {
    Some(match command {
        CMD_READ if params.headers.have_chunks() => FLAG_FUA | FLAG_DF,
        CMD_WRITE if params.is_extended() => FLAG_FUA | FLAG_PAYLOAD_LEN,
        CMD_READ | CMD_WRITE | CMD_FLUSH | CMD_TRIM | CMD_CACHE => FLAG_FUA,
        CMD_WRITE_ZEROES => FLAG_FUA | FLAG_NO_HOLE | FLAG_FAST_ZERO,
        CMD_BLOCK_STATUS => FLAG_FUA | FLAG_REQ_ONE,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ALLOCATION;
    use expect_test::{Expect, expect};
    use proptest::prelude::*;

    const SIZE: u64 = 1 << 20;

    fn params() -> ConnectionParams {
        let info = ExportInfo { min_block: 512, ..ExportInfo::new(SIZE) };
        ConnectionParams::new(&info, Headers::Structured, vec![ALLOCATION.to_owned()])
    }

    #[track_caller]
    fn check_one(
        params: &ConnectionParams,
        (command, flags, offset, length): (u16, u16, u64, u64),
        e: Expect,
    ) {
        let header = RequestHeader { flags, command, cookie: 0, offset, length };
        e.assert_eq(&match check(&header, params) {
            Ok(command) => format!("{command:?}"),
            Err(errno) => format!("{errno}"),
        });
    }

    #[test]
    fn requests_past_the_end_fail() {
        let params = params();
        check_one(&params, (CMD_READ, 0, SIZE - 512, 1024), expect!["invalid request"]);
        check_one(&params, (CMD_WRITE, 0, SIZE - 512, 1024), expect!["no space left"]);
        check_one(&params, (CMD_WRITE_ZEROES, 0, SIZE, 512), expect!["no space left"]);
        check_one(&params, (CMD_TRIM, 0, u64::MAX - 511, 1024), expect!["invalid request"]);
        check_one(&params, (CMD_BLOCK_STATUS, 0, 0, u64::MAX), expect!["invalid request"]);
        check_one(
            &params,
            (CMD_READ, FLAG_DF, SIZE - 512, 512),
            expect!["Read { offset: 1048064, length: 512, whole: true }"],
        );
    }

    #[test]
    fn payloads_are_limited() {
        let big = ConnectionParams { size: 1 << 40, ..params() };
        check_one(
            &big,
            (CMD_WRITE, 0, 0, u64::from(MAX_PAYLOAD) + 512),
            expect!["invalid request"],
        );
        check_one(
            &big,
            (CMD_READ, 0, 0, u64::from(MAX_PAYLOAD) + 512),
            expect!["request too large"],
        );
        let simple = ConnectionParams { headers: Headers::Simple, ..big.clone() };
        check_one(
            &simple,
            (CMD_READ, 0, 0, u64::from(MAX_PAYLOAD) + 512),
            expect!["invalid request"],
        );
        check_one(
            &big,
            (CMD_TRIM, 0, 0, u64::from(u32::MAX) - 511),
            expect!["Trim { offset: 0, length: 4294966784, fua: false }"],
        );
    }

    #[test]
    fn unaligned_requests_fail() {
        check_one(&params(), (CMD_READ, 0, 1, 512), expect!["invalid request"]);
        check_one(&params(), (CMD_WRITE, 0, 512, 511), expect!["invalid request"]);
    }

    #[test]
    fn a_read_only_export_rejects_writes() {
        let params = ConnectionParams { read_only: true, ..params() };
        for command in [CMD_WRITE, CMD_TRIM, CMD_WRITE_ZEROES] {
            check_one(&params, (command, 0, 0, 512), expect!["operation not permitted"]);
        }
        check_one(&params, (CMD_FLUSH, 0, 0, 0), expect!["Flush"]);
    }

    #[test]
    fn unsupported_flags_are_rejected() {
        check_one(&params(), (CMD_READ, FLAG_NO_HOLE, 0, 512), expect!["invalid request"]);
        check_one(&params(), (CMD_WRITE, 1 << 15, 0, 512), expect!["invalid request"]);
        check_one(&params(), (CMD_CACHE, FLAG_DF, 0, 512), expect!["invalid request"]);
        check_one(&params(), (CMD_FLUSH, FLAG_FUA, 0, 0), expect!["Flush"]);
        let simple = ConnectionParams { headers: Headers::Simple, ..params() };
        check_one(&simple, (CMD_READ, FLAG_DF, 0, 512), expect!["invalid request"]);
        check_one(
            &params(),
            (CMD_WRITE_ZEROES, FLAG_FUA | FLAG_NO_HOLE | FLAG_FAST_ZERO, 512, 512),
            expect![
                "WriteZeroes { offset: 512, length: 512, fua: true, no_hole: true, fast: true }"
            ],
        );
    }

    #[test]
    fn only_writes_may_have_a_payload() {
        let params = ConnectionParams { headers: Headers::Extended, size: 1 << 40, ..params() };
        check_one(
            &params,
            (CMD_WRITE, FLAG_PAYLOAD_LEN, 0, 512),
            expect!["Write { offset: 0, length: 512, fua: false }"],
        );
        check_one(&params, (CMD_TRIM, FLAG_PAYLOAD_LEN, 0, 512), expect!["invalid request"]);
        check_one(
            &params,
            (CMD_TRIM, 0, 0, 1 << 39),
            expect!["Trim { offset: 0, length: 549755813888, fua: false }"],
        );
    }

    #[test]
    fn special_cases() {
        check_one(&params(), (99, 0, 0, 0), expect!["invalid request"]);
        check_one(&params(), (CMD_FLUSH, 0, 512, 512), expect!["invalid request"]);
        check_one(&params(), (CMD_READ, 0, 512, 0), expect!["Nothing"]);
        check_one(&params(), (CMD_WRITE, 0, SIZE, 0), expect!["Nothing"]);
        check_one(&params(), (CMD_BLOCK_STATUS, 0, 0, 0), expect!["invalid request"]);
        check_one(&params(), (CMD_DISC, 7, 7, 7), expect!["Disconnect"]);
        let unselected = ConnectionParams { contexts: Vec::new(), ..params() };
        check_one(&unselected, (CMD_BLOCK_STATUS, 0, 0, 512), expect!["invalid request"]);
    }

    proptest! {
        #[test]
        fn valid_requests_lie_within_the_export(flags: u16, command in 0u16..9, offset: u64, length: u64) {
            let header = RequestHeader { flags, command, cookie: 0, offset, length };
            let (offset, length) = match check(&header, &params()) {
                Ok(Command::Read { offset, length, .. } | Command::Write { offset, length, .. }) =>
                    (offset, length.into()),
                Ok(Command::Trim { offset, length, .. } | Command::WriteZeroes { offset, length, .. }) =>
                    (offset, length),
                _ => return Ok(()),
            };
            prop_assert!(length > 0 && offset.checked_add(length).is_some_and(|end| end <= SIZE));
        }
    }
}
