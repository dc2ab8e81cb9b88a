//! What an operator can set for the whole cluster.

use minicbor::{Decode, Encode};

use super::{SlowPeers, VolumeSetting};

/// One change of the cluster's settings. `None` removes a setting.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClusterSetting {
    #[n(0)]
    Name(#[n(0)] Option<String>),
    #[n(1)]
    HealAfterMs(#[n(0)] Option<u64>),
    #[n(2)]
    RebuildRate(#[n(0)] Option<u64>),
    #[n(3)]
    MinRebuildRate(#[n(0)] Option<u64>),
    #[n(4)]
    Balance(#[n(0)] bool),
    #[n(5)]
    SlowPeers(#[n(0)] SlowPeers),
    /// `false` also ends the maintenance of each host.
    #[n(6)]
    Maintenance(#[n(0)] bool),
    /// For new volumes.
    #[n(7)]
    Default(#[n(0)] VolumeSetting),
    #[n(8)]
    VotersMax(#[n(0)] u32),
}
