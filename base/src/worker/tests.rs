//! The runner on paused time.

use std::cell::{Cell, RefCell};

use tokio::time::Instant;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Waits ten seconds, and runs its closure.
struct Scripted<F>(&'static str, F);

impl<F: AsyncFnMut(&mut Run<'_>) -> Result<(), WorkerError>> Worker for Scripted<F> {
    fn name(&self) -> &'static str {
        self.0
    }

    async fn wait(&mut self) {
        sleep(10 * SECOND).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        self.1(run).await
    }
}

/// Runs `script` beside a worker called `it`.
async fn beside(
    work: impl AsyncFnMut(&mut Run<'_>) -> Result<(), WorkerError>,
    script: impl AsyncFnOnce(&Workers),
) {
    let workers = Workers::default();
    tokio::select! {
        biased;
        () = workers.drive(Scripted("it", work)) => {}
        () = script(&workers) => {}
    }
    assert_eq!(workers.statuses(), []);
}

fn status(workers: &Workers) -> WorkerStatus {
    workers.statuses().remove(0)
}

fn handle(workers: &Workers) -> WorkerHandle {
    workers.find("it").unwrap()
}

fn failed() -> Result<(), WorkerError> {
    Err(WorkerError::Failed("broken".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn failures_back_off_until_a_success() {
    let (began, times) = (Instant::now(), RefCell::new(Vec::new()));
    let work = async |_: &mut Run<'_>| {
        times.borrow_mut().push(began.elapsed().as_millis());
        if times.borrow().len() == 7 { Ok(()) } else { failed() }
    };
    beside(work, async |_| sleep(37 * SECOND).await).await;
    assert_eq!(times.take(), [10000, 10400, 11200, 12800, 16000, 21000, 26000, 36000, 36400]);
}

#[tokio::test(start_paused = true)]
async fn only_failures_that_last_are_a_problem_and_the_error_outlives_them() {
    let result = RefCell::new(Err(WorkerError::postponed("a peer is down")));
    let work = async |_: &mut Run<'_>| result.borrow().clone();
    beside(work, async |workers| {
        sleep(1001 * SECOND).await;
        let now = status(workers);
        assert_eq!((now.keeps_failing, now.failures, now.success_age_ms), (false, 0, None));
        assert_eq!(now.setback.as_deref(), Some("a peer is down"));
        *result.borrow_mut() = failed();
        sleep(300 * SECOND).await;
        assert!(!status(workers).keeps_failing);
        sleep(20 * SECOND).await;
        assert!(status(workers).keeps_failing);
        *result.borrow_mut() = Ok(());
        assert_eq!(handle(workers).run().await, Ok(()));
        let now = status(workers);
        assert_eq!((now.keeps_failing, now.setback, now.success_age_ms), (false, None, Some(0)));
        assert_eq!(now.last_error.as_deref(), Some("broken"));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_is_a_problem_at_once_and_stops_no_worker() {
    let workers = Workers::default();
    workers.inject_panic("bad".to_owned());
    let [bad, good] =
        ["bad", "good"].map(|name| workers.drive(Scripted(name, async |_: &mut Run<'_>| Ok(()))));
    let look = async {
        sleep(11 * SECOND).await;
        workers.statuses().into_iter().map(|it| (it.keeps_failing, it.runs)).collect::<Vec<_>>()
    };
    tokio::select! {
        biased;
        _ = async { tokio::join!(bad, good) } => unreachable!("they run for ever"),
        seen = look => assert_eq!(seen, [(true, 2), (false, 1)]),
    }
}

#[tokio::test(start_paused = true)]
async fn a_subject_that_fails_holds_up_no_other_and_is_forgotten_when_it_goes() {
    let (attempts, is_there) = (RefCell::new(String::new()), Cell::new(true));
    let work = async |run: &mut Run<'_>| {
        for name in ['a', 'b'].into_iter().filter(|name| *name == 'b' || is_there.get()) {
            let work = async {
                attempts.borrow_mut().push(name);
                assert!(name == 'b', "no {name}");
                Ok(())
            };
            run.attempt(format!("volume {name}"), Backoff::new(15 * SECOND, 99 * SECOND), work)
                .await;
        }
        Ok(())
    };
    beside(work, async |workers| {
        sleep(61 * SECOND).await;
        assert_eq!(attempts.take(), ["ab", "b", "ab", "b", "b", "ab"].concat());
        let error = handle(workers).run().await.unwrap_err();
        assert!(error.starts_with("volume a: Torus has a bug (no a)"), "{error}");
        assert_eq!(attempts.take(), "ab");
        is_there.set(false);
        assert_eq!(handle(workers).run().await, Ok(()));
        assert!(!status(workers).keeps_failing);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_gets_the_result_of_a_run_that_began_after_it() {
    let work = async |run: &mut Run<'_>| {
        sleep(4 * SECOND).await;
        if run.is_requested() { failed() } else { Ok(()) }
    };
    beside(work, async |workers| {
        sleep(11 * SECOND).await;
        let asked = Instant::now();
        let results = tokio::join!(handle(workers).run(), handle(workers).run());
        assert_eq!(results, (Err("broken".to_owned()), Err("broken".to_owned())));
        assert_eq!((asked.elapsed(), status(workers).runs), (7 * SECOND, 2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_stops_the_run_and_leaves_only_requested_ones() {
    let steps = Cell::new(0);
    let work = async |run: &mut Run<'_>| {
        for step in 0..5 {
            let work = async {
                sleep(2 * SECOND).await;
                steps.set(steps.get() + 1);
                Ok(())
            };
            run.attempt(step.to_string(), SECOND.into(), work).await;
        }
        Ok(())
    };
    beside(work, async |workers| {
        sleep(13 * SECOND).await;
        handle(workers).pause().await;
        assert_eq!((steps.get(), status(workers).success_age_ms), (2, None));
        sleep(100 * SECOND).await;
        assert_eq!(handle(workers).run().await, Ok(()));
        sleep(100 * SECOND).await;
        assert_eq!(steps.get(), 7);
        handle(workers).resume();
        sleep(11 * SECOND).await;
        assert_eq!(steps.get(), 12);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_ends_with_its_worker() {
    struct Endless;

    impl Worker for Endless {
        fn name(&self) -> &'static str {
            "it"
        }

        async fn wait(&mut self) {}

        async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
            std::future::pending().await
        }
    }

    let workers = Workers::default();
    let task = tokio::spawn(workers.drive(Endless));
    let stop = async {
        sleep(SECOND).await;
        task.abort();
    };
    let (result, ()) = tokio::join!(handle(&workers).run(), stop);
    assert_eq!(result, Err("the worker has stopped".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_failure_does_not_end_the_problem_of_a_panic() {
    let has_run = Cell::new(false);
    let work = async |_: &mut Run<'_>| {
        assert!(has_run.replace(true), "the first run");
        failed()
    };
    beside(work, async |workers| {
        sleep(11 * SECOND).await;
        let now = status(workers);
        assert_eq!((now.keeps_failing, now.setback.as_deref()), (true, Some("broken")));
    })
    .await;
}
