"""Finds the errors on an event loop that no code has handled. asyncio would log or discard them."""

import asyncio
import gc
from typing import Any, TypeGuard


def is_failed_assertion(error: BaseException | None) -> TypeGuard[BaseException]:
    """Also recognizes the errors of `pytest.fail` and `pytest.raises`, without importing pytest."""
    return isinstance(error, AssertionError) or hasattr(error, "pytrace")


class _Task(asyncio.Task[Any]):
    def cancel(self, msg: object = None) -> bool:
        # Canceling a task that has already failed would count as handling its error.
        return not self.done() and super().cancel(msg)


class UnhandledErrors:
    """Watches the tasks, futures and callbacks of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._reported: list[BaseException] = []
        self._assertions: list[tuple[BaseException, object]] = []
        """The failed assertions that have ended tasks, each with its traceback at that time."""
        loop.set_exception_handler(self._report)
        loop.set_task_factory(self._create_task)

    def raise_first(self) -> None:
        __tracebackhide__ = True
        # asyncio reports the error of a future only when that future is destroyed.
        for item in gc.get_objects():
            if (
                issubclass(type(item), asyncio.Future)
                and item._log_traceback
                and item.get_loop() is self._loop
            ):
                self._report(self._loop, {"exception": item.exception()})
        # `gather` discards all errors but the first. Raising an error again changes its traceback.
        discarded = [error for error, traceback in self._assertions if error.__traceback__ is traceback]
        for error in self._reported + discarded:
            error.add_note("No code has handled this error of a background task or callback.")
            raise error

    def _report(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        if (error := context.get("exception")) is None:
            loop.default_exception_handler(context)
        # A `gather` that was canceled ends with this error.
        elif not isinstance(error, asyncio.CancelledError):
            self._reported.append(error)

    def _create_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        task = _Task(coroutine, loop=loop, **options)
        task.add_done_callback(self._record_assertion)
        return task

    def _record_assertion(self, task: asyncio.Task[Any]) -> None:
        # `task.exception()` would count as handling the error.
        if is_failed_assertion(error := task._exception):
            self._assertions.append((error, error.__traceback__))
