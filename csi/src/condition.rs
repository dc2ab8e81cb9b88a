//! The state of a volume as its condition.

use torus_client::metadata::Metadata;
use torus_client::status::causes;
use torus_client::status::volumes::VolumeHealth;
use torus_metadata::{Volume, VolumeState};

use crate::wire;

pub(crate) fn condition(
    volume: &Volume,
    verdict: &VolumeHealth,
    metadata: &Metadata,
) -> wire::Condition {
    let is_abnormal = verdict.state() > VolumeState::Unknown;
    let mut message = causes::line(volume, verdict, metadata.level);
    message.extend(is_abnormal.then_some("; see 'torusctl status'"));
    wire::Condition { is_abnormal, message }
}
