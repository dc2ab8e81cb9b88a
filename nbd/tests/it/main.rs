//! Tests of the server over real sockets.
#![expect(
    clippy::panic,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests and their helper functions panic on failures"
)]

mod clients;
mod limits;
mod parking;
mod repeats;
mod serving;
