//! Why a census has no result.

use torus_blockstore::PoolError;
use torus_volume::LoadError;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Metadata(#[from] torus_metadata_core::Error),
    #[error(transparent)]
    Pool(#[from] PoolError),
    #[error("cannot read a block table, although the peers have its blocks")]
    Table(#[source] LoadError),
    #[error("cannot find out which ranges are lost")]
    Ranges(#[source] torus_volume::Error),
    #[error("a peer has stopped answering")]
    Silence,
}
