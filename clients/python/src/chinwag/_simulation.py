"""The handles through which a test or a measurement controls its cluster, and the run of one seed."""

import asyncio
import contextlib
import functools
import inspect
import os
import random
import re
import time
import warnings
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest import SkipTest

from ._clients import Client
from ._cluster import Cluster, ClusterError, FaultCommands
from ._devices import LATENCY, Device, Devices, Latency
from ._simulator import Abort, SimulationError, Simulator
from ._unhandled import UnhandledErrors
from ._virtual_time import virtual_time

# The cluster of `chinwag dev`.
CLUSTER = "a b c latency=1ms"
TIME_LIMIT = 3600.0
# The nodes run for this many seconds before and after a jump, so that they repair and purge what is due.
_SKIP_MARGIN = 30
# After a jump, the nodes reconnect, and briefly reject some writes, as after any suspension.
_RESUME_SECONDS = 10
_SKIP_MAX = timedelta(days=3660)
# The random faults of a device. Most outages outlast a client's own retries.
_RESPONSE_LOSS = 0.1
_DISCONNECTS = 0.03
_OUTAGE_MAX = 30
_DELAY_MAX = 0.5
_WATCH_RESETS = 0.05
_EVENTS_SHOWN = 40

_BlockOn = Callable[[Coroutine[Any, Any, Any]], Any]


class Simulation:
    """The cluster of an `async def` test. See `simulated`."""

    seed: int
    nodes: Sequence[str]
    """The names of the nodes with which the cluster has started."""
    duration: float | None
    """The seconds that the experiment of `run_clients` lasts, or None without an experiment."""

    def __init__(self, cluster: Simulator | Cluster, devices: Devices, duration: float | None = None) -> None:
        self.duration = duration
        self.seed = devices.seed
        self.nodes = list(devices.node_urls)
        self._cluster = cluster
        self._devices = devices
        self._skipping = asyncio.Lock()
        self._randoms: dict[str, random.Random] = {}
        self._random_faults: asyncio.Task[None] | None = None

    def device(self, name: str, *nodes: str, balanced: bool = False, latency: Latency = LATENCY) -> Device:
        """Creates a device. See `Device` for the arguments. Any random faults apply to the device."""
        device = self._devices.add(name, nodes, balanced or bool(self._random_faults), latency)
        if self._random_faults:
            device.lose_responses(_RESPONSE_LOSS, outage_max=_OUTAGE_MAX)
            device.disconnect_randomly(_DISCONNECTS, outage_max=_OUTAGE_MAX)
            device.delay_messages(_DELAY_MAX)
            device.reset_watches(_WATCH_RESETS)
        return device

    def operation(self) -> contextlib.AbstractContextManager[None]:
        """Makes `run_clients` count all requests of a `with` block, and of the tasks that it starts, as one.

        The operation lasts as long as the block, and fails only if the block raises an error. Its latency
        counts among the writes if it has a write. The operation is stale if its last read of some key missed
        a write that had been acknowledged before the block began, or before the block's own preceding write
        ended. A nested block belongs to the outer one.

        Example:
            with sim.operation():
                result = client.consistency("one").get("key")
                if result.value is None:
                    result = client.consistency("quorum").get("key")
        """
        return self._devices.operation()

    def random(self, name: str = "") -> random.Random:
        """Returns the generator with this name, whose numbers depend only on the seed and the name."""
        if name not in self._randoms:
            self._randoms[name] = random.Random(f"{self.seed} {name}")
        return self._randoms[name]

    async def command(self, command: str) -> str:
        """Runs a command of the lab, such as `partition a | b c`, and returns its output.

        Commands run one after another, while requests continue. Raises `ClusterError` if the command is
        invalid or fails.
        """
        self._devices.log("cluster", command)
        if isinstance(self._cluster, Cluster):
            return await asyncio.to_thread(self._cluster.command, command)
        try:
            outputs = [await self._cluster.command(line) for line in command.splitlines()]
        except ClusterError as error:
            raise ClusterError(f"`{command}` failed: {error}") from None
        return "".join(outputs).rstrip()

    async def skip(
        self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0
    ) -> None:
        """Lets up to ten years pass, of which only the first and the last 30 seconds are simulated.

        Values expire and old deletes are purged. The gap begins once the running reads and writes have
        ended. A timer that is due within the gap fires at its end. Only one task may skip at a time.
        """
        duration = timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds)
        if not timedelta() <= duration <= _SKIP_MAX:
            raise ValueError(f"cannot skip {duration}; the time must be from zero to ten years")
        simulator = self._simulator("skips time")
        if self._skipping.locked():
            raise RuntimeError("another task is skipping time; a skip moves the clocks of all tasks")
        self._devices.log("cluster", f"skips {duration}")
        end = time.monotonic() + duration.total_seconds()
        async with self._skipping:
            if duration.total_seconds() > 2 * _SKIP_MARGIN:
                await asyncio.sleep(_SKIP_MARGIN)
                async with self._devices.drained():
                    simulator.jump(max(0, end - _SKIP_MARGIN - time.monotonic()))
                    await asyncio.sleep(_RESUME_SECONDS)
            await asyncio.sleep(end - time.monotonic())

    async def recover(self) -> None:
        """Ends the random faults, and waits until the replicas agree. Call this before the final assertions.

        All devices go online and receive their responses, cut links are restored, and killed nodes restart.
        """
        if self._random_faults:
            self._random_faults.cancel()
            self._random_faults = None
        for device in self._devices.by_name.values():
            device.lose_responses(0)
            device.disconnect_randomly(0)
            device.delay_messages(0)
            device.reset_watches(0)
            device.online()
        await self.command("heal")
        for node in re.findall(r"^node (\S+) +killed", await self.command("status"), re.MULTILINE):
            await self.command(f"restart {node}")
        await self.command("settle")

    def write_history(self, path: str | os.PathLike[str], model: str | None = None) -> None:
        """Writes the requests so far to a file for `chinwag experiment check`, with the devices' times.

        A file has the keys of one `model`: "siblings", "register" (also for last-writer-wins), "counter" or
        "set". Raises `ClusterError` if there are no such keys, or if the model is needed but missing.
        """
        if model not in (None, "siblings", "register", "counter", "set"):
            raise ValueError(f'unknown model {model!r}; pass "siblings", "register", "counter" or "set"')
        arguments = {"requests": self._devices.so_far(self._devices.requests), "model": model}
        contents, remark = self._simulator("writes a history").call(history=arguments)
        Path(path).write_text(contents, encoding="utf-8")
        if remark:
            warnings.warn(remark, stacklevel=2)

    def _simulator(self, reason: str) -> Simulator:
        if isinstance(self._cluster, Cluster):
            raise SkipTest(f"the test {reason}, which needs the simulator")
        return self._cluster

    async def _start_random_faults(self) -> None:
        self._random_faults = asyncio.create_task(self._inject_random_faults())

    async def _inject_random_faults(self) -> None:
        """Injects one fault of the nodes at a time."""
        choices = self.random("random faults")
        while True:
            node, *others = choices.sample(self.nodes, len(self.nodes))
            faults = [(f"kill {node}", f"restart {node}")]
            if others:
                faults += [
                    (f"partition {node} | {' '.join(others)}", "heal"),
                    (f"cut {node} {others[0]}", "heal"),
                ]
            for command in choices.choice(faults):
                await asyncio.sleep(choices.uniform(1, 15))
                # The test may have removed the node.
                with contextlib.suppress(ClusterError):
                    await self.command(command)


class BlockingSimulation(FaultCommands):
    """The cluster of a plain `def` test. It has the members of `Simulation`, and the methods of `Cluster`."""

    def __init__(self, simulation: Simulation, block_on: _BlockOn) -> None:
        self.seed = simulation.seed
        self.nodes = simulation.nodes
        self.duration = simulation.duration
        self.device = simulation.device
        self.operation = simulation.operation
        self.random = simulation.random
        self.write_history = simulation.write_history
        self._simulation = simulation
        self._block_on = block_on

    def client(self, *nodes: str, timeout: float = 5) -> Client:
        """Returns a client of the named nodes, or of all nodes, on a new device."""
        name = f"client-{len(self._simulation._devices.by_name) + 1}"
        return Client(self.device(name, *(nodes or self.nodes)).urls, timeout=timeout)

    def command(self, command: str) -> str:
        """See `Simulation.command`."""
        return str(self._block_on(self._simulation.command(command)))

    def skip(self, *, days: float = 0, hours: float = 0, minutes: float = 0, seconds: float = 0) -> None:
        """See `Simulation.skip`."""
        self._block_on(self._simulation.skip(days=days, hours=hours, minutes=minutes, seconds=seconds))

    def recover(self) -> None:
        """See `Simulation.recover`."""
        self._block_on(self._simulation.recover())


@dataclass(frozen=True)
class Settings:
    """See `simulated`."""

    seeds: Sequence[int]
    faults: bool = False
    cluster: str = CLUSTER
    time_limit: float = TIME_LIMIT
    check_replay: bool = True
    experiment: str | None = None
    """The experiment whose cluster replaces `cluster`."""
    overrides: Sequence[tuple[str, str]] = ()
    """The path and the TOML value of each setting that overrides the experiment's."""

    def opening(self, seed: int) -> dict[str, object]:
        """Returns the message that starts the simulator's cluster."""
        if self.experiment is None:
            return {"start": {"cluster": self.cluster, "seed": seed}}
        return {"start_experiment": {"experiment": self.experiment, "settings": self.overrides, "seed": seed}}


def to_seeds(seeds: int | Iterable[int]) -> list[int]:
    """Converts a count to the seeds from 1, and validates the seeds."""
    numbers = [int(seed) for seed in seeds] if isinstance(seeds, Iterable) else list(range(1, seeds + 1))
    if not numbers or min(numbers) < 0 or max(numbers) >= 2**64 or len(set(numbers)) < len(numbers):
        raise ValueError("`seeds` must be a positive count, or distinct numbers that are not negative")
    return numbers


@dataclass
class SeedRun:
    """One run of the user's function. An error of that function gets a note with the seed and the events."""

    function: Callable[[Any], Any]
    settings: Settings
    seed: int
    events: list[str] = field(default_factory=list)
    """The requests and faults."""
    seen: set[str] = field(default_factory=set)
    """The `SITUATIONS` that the application has met."""
    digest: str = ""
    """The hash of all messages to and from the simulator."""
    result: object = None
    samples: Any = None
    """The simulator's measurements."""

    def simulate(self, simulator: Simulator, is_measured: bool = False) -> None:
        __tracebackhide__ = True
        with self._explaining_errors(), simulator, contextlib.ExitStack() as cleanup:
            cluster = simulator.call(**self.settings.opening(self.seed))
            with virtual_time(simulator, self.seed, cluster["wall_ns"]) as loop:
                devices = Devices({node: f"http://{node}" for node in cluster["nodes"]}, self.seed)
                self.seen = devices.seen
                devices.link_delay = simulator.link_delay
                cleanup.callback(devices.close)
                try:
                    self._call(Simulation(simulator, devices, cluster["seconds"]), loop.block_on)
                finally:
                    # The remaining tasks are canceled later, in an order that does not repeat.
                    self.events, self.digest = devices.events.copy(), simulator.digest.hexdigest()
                if is_measured:
                    requests, operations = (
                        devices.so_far(devices.requests),
                        devices.so_far(devices.operations),
                    )
                    self.samples = simulator.call(measure={"requests": requests, "operations": operations})

    def run_live(self) -> None:
        """Runs the function on `chinwag dev`, in real time."""
        __tracebackhide__ = True
        if self.settings.cluster != CLUSTER:
            raise SkipTest("the test has its own `cluster`, which needs the simulator")
        with self._explaining_errors(), Cluster() as cluster:
            cluster._devices.seed, self.events = self.seed, cluster._devices.events
            simulation = Simulation(cluster, cluster._devices)

            async def run() -> None:
                # The loop keeps injecting faults while a blocking function runs.
                submit = functools.partial(asyncio.run_coroutine_threadsafe, loop=asyncio.get_running_loop())
                await asyncio.to_thread(self._call, simulation, lambda coroutine: submit(coroutine).result())

            with asyncio.Runner() as runner:
                errors = UnhandledErrors(runner.get_loop())
                runner.run(run())
            errors.raise_first()

    def _call(self, simulation: Simulation, block_on: _BlockOn) -> None:
        __tracebackhide__ = True
        if self.settings.faults:
            block_on(simulation._start_random_faults())
        if inspect.iscoroutinefunction(self.function):
            self.result = block_on(self.function(simulation))
            return
        self.result = self.function(BlockingSimulation(simulation, block_on))
        if inspect.iscoroutine(self.result):
            self.result.close()
            raise TypeError(
                "the function returns a coroutine; pass an `async def` or its `functools.partial`"
            )

    @contextlib.contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        __tracebackhide__ = True
        try:
            try:
                yield
            except Abort as abort:
                raise SimulationError(*abort.args).with_traceback(abort.__traceback__) from None
        except BaseException as error:
            shown = self.events[-_EVENTS_SHOWN:]
            heading = (
                f"Seed {self.seed}, with the last {len(shown)} of {len(self.events)} requests and faults:"
            )
            error.add_note(
                "\n".join(["", heading, *shown]) if shown else f"\nSeed {self.seed}, before any request."
            )
            raise


def simulated(
    *,
    seeds: int | Iterable[int] = 10,
    faults: bool = False,
    cluster: str = CLUSTER,
    time_limit: float = TIME_LIMIT,
    check_replay: bool = True,
) -> Callable[[Callable[..., object]], Callable[..., None]]:
    """Makes pytest run a test once for each seed, against real nodes in virtual time.

    The test's parameter `sim` is a `Simulation`, or a `BlockingSimulation` if the test is a plain `def`.
    Other parameters are fixtures. A failure shows its seed, the preceding requests and faults, and the
    command that replays it. The test's remaining seeds are then skipped.

    Args:
        seeds: The number of seeds, which start at 1, or the seeds themselves.
        faults: Whether to inject random faults until `sim.recover` is called. Nodes crash and are cut off.
            Devices reach a random node with each request, lose a tenth of their responses, and are often
            offline for up to 30 seconds. Their messages take up to 500 ms longer, and some watches reset.
        cluster: The arguments of the lab's `cluster` command, such as "a b c d e n=3 kind=lww".
        time_limit: The simulated seconds after which the test fails. A skip counts as about a minute.
        check_replay: Whether to run the first seed and a failing seed again in a new process, and to warn
            of any difference.

    Raises:
        SimulationError: The test uses a real socket or its own thread, or does not end, or the simulator
            has stopped.

    Example:
        @simulated(seeds=100)
        async def test_value_survives_a_crash(sim):
            client = chinwag.AsyncClient(sim.device("phone").urls)
            await client.put("cart", "tea")
            await sim.command("kill a")
            assert (await client.get("cart")).value == b"tea"
    """
    import pytest

    settings = Settings(to_seeds(seeds), faults, cluster, time_limit, check_replay)

    def decorate(test: Callable[..., object]) -> Callable[..., None]:
        if "sim" not in inspect.signature(test).parameters:
            raise TypeError(f"the simulated test `{test.__name__}` needs a parameter `sim`")

        # The plugin's fixture `sim` is a function that runs one seed.
        @functools.wraps(test)
        def run(*args: object, sim: Callable[[object], None], **fixtures: object) -> None:
            __tracebackhide__ = True

            def call(simulation: object) -> Any:
                __tracebackhide__ = True
                return test(*args, sim=simulation, **fixtures)

            async def call_async(simulation: object) -> None:
                __tracebackhide__ = True
                await call(simulation)

            sim(call_async if inspect.iscoroutinefunction(test) else call)

        marked: Callable[..., None] = pytest.mark.chinwag_simulated(settings)(run)
        return marked

    return decorate
