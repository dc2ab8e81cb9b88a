//! The space that a volume takes, as of its last checkpoint.

use std::time::Duration;

use tokio::time::timeout;
use torus_client::clock::age;
use torus_client::cluster::Cluster;
use torus_client::records::volumes::{SpaceRecord, space};
use torus_client::size::Bytes;
use torus_client::volumes::snapshots::snapshot_space;
use torus_client::{Code, Failure};
use torus_metadata::{SnapshotId, Volume};
use torus_volume::{SnapshotUsage, VolumeUsage, volume_usage};

/// How long reading the checkpoint may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Of the volume, and of each of its snapshots.
pub(super) struct Space {
    volume: VolumeUsage,
    snapshots: SnapshotUsage,
}

impl Space {
    pub(super) async fn read(cluster: &Cluster, volume: &Volume) -> Result<Self, Failure> {
        let reading = async {
            let connection = cluster.connect_for_blocks().await?;
            let usage = volume_usage(&connection.services, volume).await?;
            Ok::<_, Failure>((usage, connection))
        };
        let (usage, connection) = timeout(TIMEOUT, reading).await.map_err(|_| {
            Failure::new(Code::Unavailable, "the disks that store its checkpoint do not answer")
        })??;
        Ok(Self { volume: usage, snapshots: snapshot_space(&connection.services, volume).await? })
    }

    /// Bytes that only this snapshot needs.
    pub(super) fn own(&self, id: SnapshotId) -> Option<u64> {
        self.snapshots.own.get(&id).copied()
    }

    /// The lines of `volume info`.
    pub(super) fn lines(&self, is_compressed: bool) -> Vec<(&'static str, String)> {
        let VolumeUsage { stored, garbage, in_parents, inodes, made_ms, open_log, .. } =
            self.volume;
        let mut lines = Vec::new();
        if in_parents > 0 {
            lines.push(("Shared", format!("{} with the parent", Bytes(in_parents))));
        }
        let (stored, garbage, inodes) = (Bytes(stored), Bytes(garbage), Bytes(inodes));
        let stored = format!("{stored} per copy, {garbage} of it unused; {inodes} of metadata");
        lines.push(("Stored", stored));
        if self.volume.cold > 0 {
            lines.push(("Cold", format!("{} of that", Bytes(self.volume.cold))));
        }
        if let Some(ratio) = self.volume.compression_ratio() {
            let saved = Bytes(self.volume.saved);
            lines.push(("Compression ratio", format!("{ratio:.2}, which saves {saved} per copy")));
        } else if is_compressed && self.volume.stored > 0 {
            lines.push(("Compression ratio", "1.00; nothing is stored compressed".to_owned()));
        }
        if self.snapshots.all > 0 {
            let all = Bytes(self.snapshots.all);
            lines.push(("Only for snapshots", format!("{all} per copy")));
        }
        if self.volume.held > 0 {
            let held = Bytes(self.volume.held);
            lines.push((
                "Held",
                format!("up to {held} per copy, for clones, snapshots and readers of its seconds"),
            ));
        }
        if let Some(ratio) = self.volume.write_amplification() {
            lines.push(("Write amplification", format!("{ratio:.2}")));
        }
        if made_ms > 0 {
            let log = match open_log {
                0 => String::new(),
                log => format!(", at most {} written since", Bytes(log)),
            };
            lines.push(("Last checkpoint", format!("{} ago{log}", age(made_ms))));
        }
        lines
    }

    pub(super) fn record(&self, volume: &Volume) -> SpaceRecord {
        space(volume, &self.volume, &self.snapshots)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::with_snapshots;

    use super::*;

    #[test]
    fn space_is_shown_as_text_and_json() {
        let disk = with_snapshots(1, "disk");
        let own = [(disk.snapshots[0].id, 5 << 20), (disk.snapshots[1].id, 0)];
        let space = Space {
            volume: VolumeUsage {
                cold: 0,
                history: 0,
                held: 0,
                mapped: 6 << 30,
                saved: 3 << 30,
                stored: 4 << 30,
                garbage: 1 << 30,
                in_parents: 0,
                inodes: 12 << 20,
                written: 1000,
                amplified: 1234,
                made_ms: 0,
                open_log: 0,
            },
            snapshots: SnapshotUsage { all: 7 << 20, own: own.into() },
        };
        let lines = space.lines(false).into_iter().map(|(name, value)| format!("{name}: {value}"));
        expect![[r#"
            Stored: 4.0 GiB per copy, 1.0 GiB of it unused; 12.0 MiB of metadata
            Compression ratio: 2.00, which saves 3.0 GiB per copy
            Only for snapshots: 7.0 MiB per copy
            Write amplification: 1.23"#]]
        .assert_eq(&lines.collect::<Vec<_>>().join("\n"));
        expect![[r#"{"amplified":1234,"cold":0,"compression_ratio":2.0,"garbage":1073741824,"history":0,"in_parents":0,"inodes":12582912,"made_ms":0,"mapped":6442450944,"only_for_snapshots":7340032,"open_log":0,"saved_by_compression":3221225472,"snapshots":[{"name":"mon","own":5242880},{"name":"tue","own":0}],"stored":4294967296,"write_amplification":1.234,"written":1000}"#]].assert_eq(&torus_client::records::to_json(space.record(&disk)).to_string());
    }
}
