//! Operations on volumes and snapshots. Front ends call [`operations`] for the changes that have guards or warnings;
//! [`creation`] and [`changes`] are the bare steps of those.

pub mod blank;
pub mod changes;
pub mod content;
pub mod creation;
pub mod deletion;
pub mod history;
pub mod layers;
pub mod lineage;
pub mod losses;
pub mod notes;
pub mod opening;
pub mod operations;
pub mod rules;
pub mod selection;
pub mod settings;
pub mod snapshots;
pub mod warning;
pub mod writers;
