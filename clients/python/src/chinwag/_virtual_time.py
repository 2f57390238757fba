"""Runs unchanged Python code on the clock of a `Simulator`, so that a seed determines the whole run.

Coroutines run on asyncio's own event loop. A blocking function runs in a thread that takes turns with the
loop. For these threads only, `virtual_time` replaces the monotonic clocks, the randomness and the clients'
pools. The wall clock is replaced for the whole process.
"""

import asyncio
import contextlib
import ctypes
import os
import random
import socket
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NoReturn, TypeVar
from unittest.mock import patch

from ._clocks import CLOCKS, install_clocks
from ._http import Request, Response
from ._pools import PoolRegistry, session_locks
from ._simulator import Abort, SimulationError, Simulator
from ._unhandled import UnhandledErrors, is_failed_assertion

T = TypeVar("T")
# An object, the name of one of its functions, and the function that replaces it.
_Replacement = tuple[object, str, Callable[..., object]]

# The application is interrupted after this many real seconds in which no simulated time has passed.
STUCK_SECONDS = 20.0
_WATCHDOG_CHECKS = 20
# The replacements are global, so a process runs one simulation at a time.
_running = threading.Lock()

# The application may create caches that keep a clock before its first simulation begins.
install_clocks()


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose time is that of a simulator."""

    def __init__(self, simulator: Simulator) -> None:
        super().__init__(simulator)
        self.simulator = simulator
        self.thread = threading.current_thread()
        self.active_thread = self.thread
        """The thread that has the turn."""
        # After months, a float no longer resolves nanoseconds, and the loop would never find a timer due.
        self._clock_resolution = 1e-6
        self._free_workers = weakref.WeakKeyDictionary[object, asyncio.Semaphore]()

    def time(self) -> float:
        return self.simulator.now_ns / 1e9

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        if executor is None:
            worker = _Worker(self, lambda: func(*args))
            self.call_soon(worker.take_turn)
            return worker.result
        if not isinstance(executor, ThreadPoolExecutor):
            raise Abort("other processes are not simulated; use a `ThreadPoolExecutor` in the test")

        async def run_in_turn() -> T:
            async with self._free_workers.setdefault(executor, asyncio.Semaphore(executor._max_workers)):
                return await self.run_in_executor(None, func, *args)

        return self.create_task(run_in_turn())

    def block_on(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine for blocking code."""
        if isinstance(self.active_thread, _Worker):
            return self.active_thread.block_on(coroutine)
        if self.is_running():
            coroutine.close()
            raise Abort(
                "a coroutine has called `time.sleep` or a blocking client, which would stop all other tasks; "
                "use `await asyncio.to_thread(FUNCTION)`, or `asyncio.sleep` and `AsyncClient`"
            )
        return self.run_until_complete(coroutine)


class _Worker(threading.Thread):
    """A thread that runs only while the event loop waits for it."""

    # `virtual_time` forbids the start of any other thread.
    start = threading.Thread.start

    def __init__(self, loop: VirtualLoop, function: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.result = loop.create_future()
        self._loop = loop
        self._function = function
        self._abort: Abort | None = None
        self._resumed = threading.Semaphore(0)
        self._suspended = threading.Semaphore(0)

    def take_turn(self, _finished_task: object = None) -> None:
        self._loop.active_thread = self
        try:
            if self.ident is None:
                self.start()
            else:
                self._resumed.release()
            # The watchdog can interrupt this thread only between two waits.
            while not self._suspended.acquire(timeout=0.1):
                pass
        finally:
            self._loop.active_thread = self._loop.thread
        if self._abort:
            raise self._abort

    def block_on(self, coroutine: Coroutine[Any, Any, T]) -> T:
        task: asyncio.Task[T] = self._loop.create_task(coroutine)
        task.add_done_callback(self.take_turn)
        self._suspended.release()
        self._resumed.acquire()
        return task.result()

    def run(self) -> None:
        # The caller may have canceled the result.
        with contextlib.suppress(asyncio.InvalidStateError):
            try:
                self.result.set_result(self._function())
            except Abort as abort:
                self._abort = abort
            except StopIteration:
                self.result.set_exception(RuntimeError("the function raised StopIteration"))
            except BaseException as error:
                if self.result.cancelled() and is_failed_assertion(error):
                    self._loop.call_exception_handler({"exception": error})
                self.result.set_exception(error)
        self._suspended.release()


class _AsyncPool:
    def __init__(self, loop: VirtualLoop) -> None:
        self.send = loop.simulator.send
        self.session_lock = session_locks(asyncio.Lock)


class _BlockingPool:
    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop
        self._session_lock = session_locks(threading.RLock)

    def send(self, request: Request) -> Response:
        return self._loop.block_on(self._loop.simulator.send(request))

    @contextlib.contextmanager
    def session_lock(self, session: object | None) -> Iterator[None]:
        lock = self._session_lock(session)
        # Waiting for the lock itself would keep the turn from the thread that holds the lock.
        while not lock.acquire(blocking=False):
            time.sleep(0.001)
        try:
            yield
        finally:
            lock.release()


@contextlib.contextmanager
def virtual_time(simulator: Simulator, seed: int, start_wall_ns: int) -> Iterator[VirtualLoop]:
    """Moves the calling thread into the simulation.

    At the end, cancels the remaining tasks, and raises any error that no code has handled.
    """
    __tracebackhide__ = True
    if not _running.acquire(blocking=False):
        raise SimulationError("another simulation is running; use several processes to run seeds in parallel")
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(_running.release)
        cleanup.enter_context(_wall_clock(simulator, start_wall_ns))
        loop = VirtualLoop(simulator)
        errors = UnhandledErrors(loop)
        cleanup.enter_context(_watchdog(loop))
        cleanup.callback(random.setstate, random.getstate())
        random.seed(seed)
        for owner, name, replacement in _replacements(loop, seed) + _anyio_replacements(loop):
            cleanup.enter_context(patch.object(owner, name, _within(loop, replacement, getattr(owner, name))))
        # Debug mode would reject the tasks that workers create.
        cleanup.enter_context(asyncio.Runner(debug=False, loop_factory=lambda: loop))
        yield loop
    errors.raise_first()


@contextlib.contextmanager
def _wall_clock(simulator: Simulator, start_ns: int) -> Iterator[None]:
    # pytest loads the plugin even if the package's extras are not installed.
    try:
        import time_machine
    except ModuleNotFoundError:
        raise SimulationError("the simulator needs time-machine; run `pip install time-machine`") from None

    def shift(elapsed_ns: int) -> None:
        # A float alone would not resolve the nanoseconds of a long time.
        clock.shift(elapsed_ns // 10**9)
        clock.shift(elapsed_ns % 10**9 / 1e9)

    with time_machine.travel(0, tick=False) as clock:
        shift(start_ns)
        simulator.on_advance = shift
        yield


def _anyio_replacements(loop: VirtualLoop) -> list[_Replacement]:
    """Moves the worker threads of anyio, on which FastAPI runs `def` routes, into the simulation."""
    try:
        from anyio import CancelScope, from_thread, to_thread
    except ModuleNotFoundError:
        return []

    async def in_thread(*call: Any, abandon_on_cancel: bool = False, limiter: Any = None) -> object:
        async with limiter or to_thread.current_default_thread_limiter():
            with CancelScope(shield=not abandon_on_cancel):
                result = await asyncio.to_thread(*call)
        return result

    async def in_loop(function: Callable[..., object], *args: object) -> object:
        return function(*args)

    return [
        (to_thread, "run_sync", in_thread),
        (from_thread, "run", lambda function, *args: loop.block_on(function(*args))),
        (from_thread, "run_sync", lambda *call: loop.block_on(in_loop(*call))),
    ]


def _replacements(loop: VirtualLoop, seed: int) -> list[_Replacement]:
    simulator = loop.simulator
    pools = {loop: _AsyncPool(loop), None: _BlockingPool(loop)}
    no_sockets = _forbid("real sockets are not simulated; replace the other service with a fake in memory")
    no_threads = _forbid(
        "the code has started a thread; run the function with `asyncio.to_thread` instead, "
        "and call a web application through `httpx.ASGITransport` instead of a `TestClient`"
    )
    no_loops = _forbid("the code has created an event loop; use `async def`, and await the coroutine")
    return [
        (CLOCKS["monotonic"], "target", loop.time),
        (CLOCKS["monotonic_ns"], "target", lambda: simulator.now_ns),
        (CLOCKS["perf_counter"], "target", loop.time),
        (CLOCKS["perf_counter_ns"], "target", lambda: simulator.now_ns),
        (CLOCKS["sleep"], "target", lambda seconds: loop.block_on(asyncio.sleep(seconds))),
        # `uuid.uuid4` uses this function.
        (os, "urandom", random.Random(f"{seed} urandom").randbytes),
        (PoolRegistry, "get", lambda _registry, running_loop=None: pools[running_loop]),
        (socket, "getaddrinfo", no_sockets),
        *[(socket.socket, method, no_sockets) for method in ("bind", "connect", "connect_ex", "sendto")],
        (threading.Thread, "start", no_threads),
        (asyncio, "new_event_loop", no_loops),
        (asyncio.events, "new_event_loop", no_loops),
    ]


def _within(loop: VirtualLoop, simulated: Callable[..., object], real: Callable[..., object]) -> object:
    """Returns a function that is `simulated` for the thread that has the turn, and `real` otherwise."""

    def dispatch(*args: object, **kwargs: object) -> object:
        # A module that is imported during a simulation may keep this function forever.
        is_simulated = threading.current_thread() is loop.active_thread and not loop.is_closed()
        return (simulated if is_simulated else real)(*args, **kwargs)

    return dispatch


def _forbid(reason: str) -> Callable[..., NoReturn]:
    def abort(*_args: object, **_kwargs: object) -> NoReturn:
        raise Abort(reason)

    return abort


@contextlib.contextmanager
def _watchdog(loop: VirtualLoop) -> Iterator[None]:
    """Interrupts an application that neither ends nor lets simulated time pass."""
    stopped = threading.Event()
    stuck_at: list[str] = []

    def watch() -> None:
        checks, last_ns = 0, 0
        while not stopped.wait(STUCK_SECONDS / _WATCHDOG_CHECKS):
            stack = traceback.extract_stack(sys._current_frames().get(loop.active_thread.ident or 0))
            is_debugged = any(
                frame.filename.endswith(("/bdb.py", "/pdb.py", "/pydevd.py")) for frame in stack
            )
            is_stuck = (
                loop.simulator.now_ns == last_ns and not loop.simulator.is_computing and not is_debugged
            )
            checks, last_ns = checks + 1 if is_stuck else 0, loop.simulator.now_ns
            if checks == _WATCHDOG_CHECKS:
                checks, stuck_at[:] = 0, stuck_at or stack.format()[-3:]
                for thread in {loop.thread, loop.active_thread}:
                    ctypes.pythonapi.PyThreadState_SetAsyncExc(
                        ctypes.c_ulong(thread.ident or 0), ctypes.py_object(Abort)
                    )

    threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    except Abort as abort:
        if stuck_at:
            abort.args = (
                f"no simulated time has passed for {STUCK_SECONDS:g} seconds; look for an endless loop "
                "without a sleep, or for a lock that another thread holds. The code was here:\n"
                + "".join(stuck_at),
            )
        raise
    finally:
        stopped.set()
