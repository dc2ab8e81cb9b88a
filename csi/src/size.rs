//! The size that a volume gets for the range of a request.

use tonic::Status;
use torus_blockstore::Size;

use crate::FileSystem;
use crate::wire::SizeRange;

/// Of a volume, in bytes.
pub const SIZE_MAX: u64 = 256 << 40;
const DEFAULT: u64 = 1 << 30;
const UNIT: u64 = 4096;

/// The sizes that a request accepts, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// 0 if the request does not say.
    pub least: u64,
    most: u64,
}

impl Sizes {
    pub fn of(range: Option<SizeRange>) -> Result<Self, Status> {
        let SizeRange { least, most } = range.unwrap_or_default();
        match (u64::try_from(least), u64::try_from(most)) {
            (Ok(least), Ok(0)) => Ok(Self { least, most: u64::MAX }),
            (Ok(least), Ok(most)) if least <= most => Ok(Self { least, most }),
            _ => Err(Status::invalid_argument(format!(
                "the size range from {least} to {most} bytes is invalid"
            ))),
        }
    }

    /// Leaves out the sizes that are too small for a file system.
    pub(crate) fn fitting(self, kind: FileSystem) -> Self {
        // mkfs.xfs(8) refuses less. A smaller ext4 has no journal, or little besides.
        let least = match kind {
            FileSystem::Xfs => 300 << 20,
            FileSystem::Ext4 => 8 << 20,
        };
        if self.least == 0 && self.most >= least {
            self
        } else {
            Self { least: self.least.max(least), ..self }
        }
    }

    pub fn contains(self, size: u64) -> bool {
        (self.least..=self.most).contains(&size)
    }

    /// The smallest size that also holds `content`: the size of a snapshot, or of the volume so far.
    pub fn choose(self, content: Option<u64>) -> Result<u64, Status> {
        let size = match (self.least, content) {
            (0, None) => DEFAULT.min(self.most / UNIT * UNIT).max(UNIT),
            (least, content) => least.next_multiple_of(UNIT).max(content.unwrap_or(0)),
        };
        let most = self.most.min(SIZE_MAX);
        if size > most {
            return Err(Status::out_of_range(format!(
                "the volume needs {}, but the limit is {}",
                Size(size),
                Size(most)
            )));
        }
        Ok(size)
    }
}

/// A size in a message.
pub fn signed(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn choose(least: i64, most: i64, content: Option<u64>) -> Result<u64, Code> {
        Sizes::of(Some(SizeRange { least, most }))
            .and_then(|it| it.choose(content))
            .map_err(|it| it.code())
    }

    #[test]
    fn a_volume_gets_whole_pages_within_the_range() {
        assert_eq!(
            [choose(0, 0, None), choose(1, 0, None), choose(0, 9000, None)],
            [Ok(1 << 30), Ok(4096), Ok(8192)]
        );
        assert_eq!([choose(0, 0, Some(8192)), choose(1, 0, Some(8192))], [Ok(8192); 2]);
        for (least, most, content) in
            [(1, 4095, None), (0, 1, None), (0, 4096, Some(8192)), (i64::MAX, 0, None)]
        {
            assert_eq!(choose(least, most, content), Err(Code::OutOfRange));
        }
        assert_eq!([choose(-1, 0, None), choose(2, 1, None)], [Err(Code::InvalidArgument); 2]);
    }
}
