//! Catches the panics of background work, and tells a panic hook which ones will be caught.

use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Poll;

thread_local! {
    static CURRENT: Cell<Option<OnPanic>> = const { Cell::new(None) };
}

/// What a panic of the running code means for the process. Its panic hook must act on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnPanic {
    /// The panic is [caught](catch_panic), and the process can go on.
    Unwind,
    /// The code changes state that others depend on, and may leave it half changed.
    Abort,
}

impl OnPanic {
    /// That of the innermost [`during`](Self::during) of this thread.
    pub fn current() -> Option<Self> {
        CURRENT.get()
    }

    pub fn during<T>(self, work: impl FnOnce() -> T) -> T {
        struct Restore(Option<OnPanic>);

        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }

        let _restore = Restore(CURRENT.replace(Some(self)));
        work()
    }
}

/// The message of a panic that was caught.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Panic(pub String);

/// Awaits `work`, or its panic. That does not cover the tasks that it spawns.
pub fn catch_panic<F: Future>(work: F) -> impl Future<Output = Result<F::Output, Panic>> {
    // Otherwise each layer around a large future would copy it, and together they would overflow the stack.
    let mut work = Box::pin(work);
    poll_fn(move |context| {
        let poll = || OnPanic::Unwind.during(|| work.as_mut().poll(context));
        match catch_unwind(AssertUnwindSafe(poll)) {
            Ok(poll) => poll.map(Ok),
            Err(payload) => {
                let formatted = payload.downcast_ref::<String>().map(String::as_str);
                let message = formatted.or_else(|| payload.downcast_ref().copied());
                Poll::Ready(Err(Panic(message.unwrap_or("no message").replace('\n', " "))))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_innermost_scope_decides_and_ends_with_a_panic() {
        let nested = async { [OnPanic::Abort.during(OnPanic::current), OnPanic::current()] };
        assert_eq!(catch_panic(nested).await, Ok([Some(OnPanic::Abort), Some(OnPanic::Unwind)]));
        let panicking = async { OnPanic::Abort.during(|| unreachable!("{}", 7)) };
        let caught: Result<(), _> = catch_panic(panicking).await;
        assert_eq!(caught, Err(Panic("internal error: entered unreachable code: 7".to_owned())));
        assert_eq!(OnPanic::current(), None);
    }
}
