"""Waits with a time limit, and work in the background."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

from errors import Violation

T = TypeVar("T")

# In seconds. It allows for a busy machine.
BOUND = 120


def wait_until(what: str, holds: Callable[[], object], interval: float = 0.1) -> None:
    deadline = time.monotonic() + BOUND
    while not holds():
        if time.monotonic() > deadline:
            raise Violation(f"timed out waiting until {what}")
        time.sleep(interval)


def in_background(work: Callable[[], T]) -> Future[T]:
    """Unlike that of an executor, its thread does not keep a failed test from ending."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - `result` raises it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future
