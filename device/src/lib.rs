//! An open volume or snapshot as a front end needs it. It knows no protocol.
//!
//! Beyond what `torus_volume` does, a [`Device`] is shared by all connections of a process, keeps to the limits of its volume,
//! counts its requests, stores no zeros, is opened again after a failure, and can be handed to another host.

mod allowance;
mod device;
mod devices;
mod gate;
mod handover;
mod position;
mod reopening;
mod resume;
mod slots;
mod space;
mod zeroes;

pub use device::{Device, Run};
pub use devices::Devices;
pub use position::{Position, ResumeState};
pub use reopening::is_transient;

// Its name in earlier releases.
#[doc(hidden)]
pub use self::ResumeState as Tenure;
