//! The kinds of failures, and what each means for HTTP and gRPC. `docs/reference/errors.md` is generated
//! from this file.

use serde::Serialize;
use strum::{Display, EnumString};

/// What kind of failure it is. Programs use the names, such as `not-found`, so these never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display, EnumString, Serialize)]
#[cfg_attr(test, derive(strum::EnumIter, strum::EnumMessage))]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Code {
    /// An argument, an option or a configuration file is invalid.
    Usage,
    /// The volumes of a client would exceed its quota.
    QuotaExceeded,
    /// The volume, snapshot, peer, backup, store, mirror or user does not exist.
    NotFound,
    /// The name or the file already exists.
    AlreadyExists,
    /// A name matches several objects where one is needed.
    Ambiguous,
    /// Another program is using the object.
    InUse,
    /// A snapshot is protected against deletion.
    Protected,
    /// Clones or snapshots still depend on the object.
    HasDependents,
    /// The command would lose data, or leave too few copies, hosts or voters.
    Unsafe,
    /// The object is not in a state that allows the command.
    WrongState,
    /// The credentials or the token are missing, expired or revoked, or do not allow the command.
    Forbidden,
    /// The key of an encrypted volume is wrong or cannot be read.
    BadKey,
    /// The daemon is not part of a cluster yet.
    NotInitialised,
    /// The command needs a newer version of Torus on some or all peers.
    UpgradeNeeded,
    /// The cluster or a disk has too little space.
    NoSpace,
    /// Stored data has no intact copy.
    Damaged,
    /// No daemon answers, the metadata has no majority, or a needed peer or backup store does not answer. A change may
    /// have taken effect.
    Unavailable,
    /// Another program has changed the same object at the same time. Repeating the command may succeed.
    Conflict,
    /// The command stopped waiting. The operation may still complete.
    TimedOut,
    /// A signal has interrupted the command.
    Interrupted,
    /// Any other failure, including a refusal by the program that has a volume open. A later version may report it with a more specific code.
    Failed,
}

impl Code {
    /// The status of an HTTP request that fails in this way.
    pub fn http(self) -> u16 {
        match self {
            Self::Usage | Self::Ambiguous => 400,
            Self::Forbidden | Self::BadKey | Self::QuotaExceeded => 403,
            Self::NotFound => 404,
            Self::AlreadyExists
            | Self::InUse
            | Self::Protected
            | Self::HasDependents
            | Self::Unsafe
            | Self::WrongState
            | Self::UpgradeNeeded
            | Self::Conflict => 409,
            // Mostly refusals by the writer of a volume, or by a backup store.
            Self::Failed => 422,
            Self::Damaged | Self::Interrupted => 500,
            Self::Unavailable | Self::NotInitialised => 503,
            Self::TimedOut => 504,
            Self::NoSpace => 507,
        }
    }

    /// The status of a gRPC call that fails in this way.
    ///
    /// After `Unavailable`, `Aborted` and `DeadlineExceeded`, Kubernetes assumes that the call may have had an effect,
    /// and cleans up after it (`isFinalError` in kubelet's `pkg/volume/csi/csi_client.go`, and `checkError` in the
    /// external provisioner). So a failure that can come after the first step of a call is one of those. `Forbidden` is
    /// the exception: a driver without rights could not clean up either.
    pub fn grpc(self) -> tonic::Code {
        use tonic::Code as Grpc;
        match self {
            Self::Usage | Self::Ambiguous => Grpc::InvalidArgument,
            Self::NotFound => Grpc::NotFound,
            Self::AlreadyExists => Grpc::AlreadyExists,
            Self::Forbidden | Self::BadKey => Grpc::PermissionDenied,
            Self::QuotaExceeded => Grpc::ResourceExhausted,
            Self::InUse
            | Self::Protected
            | Self::HasDependents
            | Self::Unsafe
            | Self::WrongState
            | Self::NotInitialised
            | Self::UpgradeNeeded => Grpc::FailedPrecondition,
            Self::Damaged => Grpc::DataLoss,
            Self::Conflict | Self::Interrupted => Grpc::Aborted,
            Self::TimedOut => Grpc::DeadlineExceeded,
            Self::Unavailable | Self::NoSpace | Self::Failed => Grpc::Unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use strum::{EnumMessage, IntoEnumIterator};

    use super::*;

    const INTRODUCTION: &str = r#"# Error codes

<!-- Generated from client/src/failure/code.rs. Update it with UPDATE_EXPECT=1 make check. -->

A command that fails prints one line to standard error. With `--json`, the line is an object:

```json
{"code":"already-exists","error":"volume \"db\" already exists; choose another name","exit_code":1,"hint":"choose another name"}
```

| field | meaning |
|---|---|
| `code` | The kind of failure, from the table below. Scripts should test this field. Later versions may add codes. |
| `error` | The complete message. Its wording may change. |
| `hint` | The part of the message that says what to do, if the message has a separate one. |
| `exit_code` | The exit code of the program: 2 if the arguments are invalid or break a rule of the cluster, such as a quota, and otherwise 1. |

The CSI driver reports the same failures with the gRPC status in the table, and the [API](../api.md) with the HTTP status. `torusctl health` has
[exit codes and problem codes](../troubleshooting.md) of its own.

| code | gRPC status | HTTP status | meaning |
|---|---|---|---|
"#;

    #[test]
    fn the_reference_lists_all_codes() {
        let row = |code: Code| {
            let meaning =
                code.get_documentation().unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
            format!("| `{code}` | {:?} | {} | {meaning} |\n", code.grpc(), code.http())
        };
        let page = INTRODUCTION.to_owned() + &Code::iter().map(row).collect::<String>();
        expect_file!["../../../docs/reference/errors.md"].assert_eq(&page);
    }
}
