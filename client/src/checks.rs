//! Checks arguments before anything is sent, by the rules of the metadata state machine: each command is
//! executed on an empty state machine of this process.

use torus_blockstore::BlockSpec;
use torus_metadata::{
    Command, GlobalMetadata, Outcome, ReasonKind, Refusal, Ring, RingKind, RingVersion, State, Task,
};
use uuid::Uuid;

use crate::Failure;
use crate::name::shown;
use crate::size::{Bytes, Rounding};

/// Checks the settings of a cluster.
pub fn cluster(block_size: Bytes, replication: u32) -> Result<u32, Failure> {
    // A larger number is too large as well.
    let bytes = u32::try_from(block_size.0).unwrap_or(u32::MAX);
    initialised(bytes, replication).map_err(|refusal| {
        let Bytes(block_size) = block_size;
        Failure::usage(format!("block size {block_size}, {replication} copies: {refusal}"))
    })?;
    Ok(bytes)
}

pub fn replication(replication: u32) -> Result<(), Failure> {
    let refuse = |refusal| Failure::usage(format!("{replication} copies: {refusal}"));
    initialised(512 << 10, replication).map(drop).map_err(refuse)
}

pub fn voters(number: u32) -> Result<(), Failure> {
    let checked = State::default().apply(Command::SetVotersMax(number)).0;
    checked.map(drop).map_err(|refusal| Failure::usage(refusal.to_string()))
}

/// Checks the name and the size of a volume; returns the size in bytes, rounded up to 4 KiB.
pub fn volume(name: &str, size: Bytes) -> Result<u64, Failure> {
    rounded_volume(name, size, Rounding::default())
}

/// The same with a choice of the unit.
pub fn rounded_volume(name: &str, size: Bytes, rounding: Rounding) -> Result<u64, Failure> {
    let bytes = size.0.checked_next_multiple_of(rounding.unit().into()).unwrap_or(u64::MAX);
    let create =
        Command::CreateVolume { name: name.to_owned(), size: bytes, spec: None, key: None };
    let created = initialised(512 << 10, 1).and_then(|mut state| state.apply(create).0);
    let Err(refusal) = created else { return Ok(bytes) };
    let Refusal::Invalid(reason) = refusal else { return Err(refusal.into()) };
    Err(match reason.kind() {
        ReasonKind::SizeLimit => Failure::failed(format!("{size} is too large: {}", reason.why)),
        ReasonKind::ZeroSize => Failure::usage(format!("{size}: {reason}")),
        _ => Failure::usage(format!("volume {}: {reason}", shown(name))),
    })
}

pub fn volume_size(size: Bytes) -> Result<u64, Failure> {
    rounded_size(size, Rounding::default())
}

pub fn rounded_size(size: Bytes, rounding: Rounding) -> Result<u64, Failure> {
    rounded_volume("any", size, rounding)
}

pub fn volume_name(name: &str) -> Result<(), Failure> {
    volume(name, Bytes(1)).map(drop)
}

pub fn snapshot_name(name: &str) -> Result<(), Failure> {
    let refuse = |refusal| Failure::usage(format!("snapshot {}: {refusal}", shown(name)));
    ask_for_snapshot(name).map_err(refuse)
}

fn ask_for_snapshot(name: &str) -> Result<(), Refusal> {
    let mut state = initialised(512 << 10, 1)?;
    let create = Command::CreateVolume { name: "disk".to_owned(), size: 1, spec: None, key: None };
    let Outcome::Volume(volume) = state.apply(create).0?.outcome else { return Ok(()) };
    let open = Command::OpenSession { owner: "torusctl".to_owned(), ttl_ms: 1000, origin: None };
    let Outcome::Session(session) = state.apply(open).0?.outcome else { return Ok(()) };
    let volume = volume.id;
    state.apply(Command::LockVolume { volume, session, writer: None, former: None }).0?;
    let task = Task::Snapshot { name: name.to_owned(), created_ms: 0 };
    state.apply(Command::AskWriters { volumes: vec![volume], task }).0.map(drop)
}

fn initialised(block_size: u32, replication: u32) -> Result<State, Refusal> {
    let (cluster, block_spec) = (Uuid::nil(), BlockSpec::default());
    let global = GlobalMetadata { cluster, block_size, block_spec };
    let (version, kind) = (RingVersion(1), RingKind::Ketama);
    let ring = Ring { version, kind, replication, members: Vec::new(), split: None };
    let mut state = State::default();
    state.apply(Command::Init { global, ring }).0?;
    Ok(state)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(name: &str, size: &str, expected: Expect) {
        let found = match volume(name, size.parse().unwrap()) {
            Ok(bytes) => bytes.to_string(),
            Err(Failure::Usage(error)) => format!("usage: {error}"),
            Err(Failure::Failed(error)) => format!("failed: {error}"),
        };
        expected.assert_eq(&found);
    }

    #[test]
    fn sizes_are_rounded_up() {
        check("disk", "10GiB", expect!["10737418240"]);
        check("disk", "1B", expect!["4096"]);
        let exact = |bytes| rounded_size(Bytes(bytes), Rounding::EXACT).unwrap();
        assert_eq!([1, 4608, 4609].map(exact), [512, 4608, 5120]);
    }

    #[test]
    fn bad_names_and_sizes_are_refused() {
        check(
            "a/b",
            "1GiB",
            expect![[
                r#"usage: volume "a/b": the volume name is not valid: it may only contain A-Z, a-z, 0-9, '.', '_' and '-'"#
            ]],
        );
        check(
            "",
            "1GiB",
            expect![[
                r#"usage: volume "" (empty): the volume name is not valid: it must have 1 to 255 characters"#
            ]],
        );
        check(
            &"x".repeat(300),
            "1GiB",
            expect![[
                r#"usage: volume "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"… (300 characters): the volume name is not valid: it must have 1 to 255 characters"#
            ]],
        );
        check("disk", "0B", expect!["usage: 0 B: the size is not valid: it must be more than 0"]);
        check("disk", "1EiB", expect!["failed: 1.0 EiB is too large: the maximum is 256 TiB"]);
        check(
            "disk",
            "18446744073709551615B",
            expect!["failed: 16.0 EiB is too large: the maximum is 256 TiB"],
        );
    }

    #[test]
    fn bad_settings_are_refused() {
        let refusal = |size: &str, copies| cluster(size.parse().unwrap(), copies).unwrap_err();
        expect!["block size 512000, 2 copies: the block size is not valid: it must be a power of two from 64 KiB to 32 MiB"].assert_eq(&refusal("500KiB", 2).line());
        expect!["block size 8589934592, 2 copies: the block size is not valid: it must be a power of two from 64 KiB to 32 MiB"].assert_eq(&refusal("8GiB", 2).line());
        expect!["block size 524288, 0 copies: the number of copies is not valid: it must be from 1 to 16"].assert_eq(&refusal("512KiB", 0).line());
    }
}
