//! The records of a TLS connection after its handshake.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|script: &[u8]| {
    torus_dial::fuzz::records(script).expect("the script can be encrypted");
});
