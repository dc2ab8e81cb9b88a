//! The ways in which programs and kernels reach a device: [`serve`] runs an NBD server, and [`attach`] makes a disk of
//! this host. [`backup`] serves a backup without a cluster.

pub mod attach;
pub mod backup;
mod client_process;
mod client_socket;
mod export;
pub mod exports;
mod freeze;
mod idle;
mod journal;
mod losses;
pub mod memory;
pub mod nbd_address;
pub mod nbd_security;
pub mod parking;
pub mod serve;
mod sockets;
mod threads;
mod token;
pub mod trial;
