//! Why a command cannot write its file or its standard output.

use std::io;
use std::path::PathBuf;

/// Why nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum OutputError {
    #[error("standard output is a terminal; redirect it to a file or a pipe")]
    Terminal,
    #[error("{} exists; --force replaces it", .0.display())]
    Exists(PathBuf),
    #[error("{} is not a regular file; export to - and redirect standard output to it", .0.display())]
    NotRegular(PathBuf),
    #[error("{} is not a file name", .0.display())]
    NoFile(PathBuf),
    #[error("cannot write {}", .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot write to standard output")]
    Output(#[source] io::Error),
}
