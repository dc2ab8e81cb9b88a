//! What the simulations of volumes and of the metadata group have in common.

mod chance;

pub use chance::Chance;
