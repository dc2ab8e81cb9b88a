//! The clock, the random numbers and the threads of the agent. A simulation replaces them, and the stores, for its thread.

use std::cell::RefCell;
use std::rc::Rc;

use tokio::task::{JoinError, spawn_blocking};
use uuid::Uuid;

use crate::store::backend::Backend;

/// What lies outside of a simulated cluster.
pub trait World {
    /// Milliseconds since 1970.
    fn now_ms(&self) -> u64;

    fn random(&self) -> u128;

    /// The store or the image at an address. An image is the object with the empty name.
    fn connect(&self, url: &str) -> Box<dyn Backend>;
}

thread_local! {
    static SIMULATED: RefCell<Option<Rc<dyn World>>> = const { RefCell::new(None) };
}

/// Makes the agents of this thread use a simulated world, or the real one again.
pub fn simulate(world: Option<Rc<dyn World>>) {
    SIMULATED.set(world);
}

pub(crate) fn simulated() -> Option<Rc<dyn World>> {
    SIMULATED.with_borrow(Clone::clone)
}

pub(crate) fn now_ms() -> u64 {
    simulated().map_or_else(torus_metadata_core::now_ms, |world| world.now_ms())
}

pub(crate) fn random_uuid() -> Uuid {
    simulated().map_or_else(Uuid::new_v4, |world| Uuid::from_u128(world.random()))
}

/// Runs a long computation on another thread.
pub(crate) async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if simulated().is_some() { Ok(work()) } else { spawn_blocking(work).await }
}
