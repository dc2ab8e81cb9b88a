//! What a daemon says about the files of its data directory.

use minicbor::{Decode, Encode};

/// The default is that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FileReport {
    /// The path of a file that nothing can give back, and without which the store has failed.
    #[n(0)]
    pub irreplaceable: Option<String>,
    /// A lost file that the daemon keeps trying to write again.
    #[n(1)]
    pub unwritten: Option<UnwrittenFile>,
    /// The type of the store's file system, if that needs new space to overwrite the data file.
    #[n(2)]
    pub copy_on_write: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnwrittenFile {
    #[n(0)]
    pub path: String,
    #[n(1)]
    pub error: String,
}
