//! Imports and exports: copies between a volume and an image or a stream.

pub mod export;
pub mod import;
pub(crate) mod output_error;
pub mod output_file;

use clap::ValueEnum;

/// The format of a file that is imported or exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    // These are no doc comments, which would make the help of every option longer.
    // The bytes of the volume.
    Raw,
    // A checksummed stream with the name and time of the snapshot.
    Stream,
}
