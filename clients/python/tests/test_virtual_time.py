"""Tests that Python code behaves in virtual time as it does live, and that no error goes unnoticed."""

import asyncio
import pickle
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime
from time import monotonic
from typing import Annotated

import anyio.from_thread
import cachetools
import fastapi
import httpx
import pytest

from chinwag import Client
from chinwag.experiments import run_clients
from chinwag.testing import Simulation, simulated


async def fail(error: type[Exception] = AssertionError, delay: float = 0.2) -> None:
    try:
        await asyncio.sleep(delay)
    finally:
        raise error("planted")


async def handle_first_error(second: type[Exception]) -> None:
    with suppress(OSError):
        await asyncio.gather(fail(OSError, delay=0.1), fail(second))


def fail_later() -> None:
    time.sleep(0.2)
    pytest.fail("planted")


UNHANDLED: dict[str, Callable[[asyncio.AbstractEventLoop], object]] = {
    "task": lambda loop: loop.create_task(fail(ValueError)),
    "gather": lambda _: asyncio.gather(fail(ValueError)),
    "gather that returns errors": lambda _: asyncio.gather(fail(), return_exceptions=True),
    "second error of a gather": lambda loop: loop.create_task(handle_first_error(AssertionError)),
    "shield": lambda _: asyncio.shield(fail(ValueError)),
    "callback": lambda loop: loop.call_soon(int, "planted"),
    "executor": lambda loop: loop.run_in_executor(None, int, "planted"),
    "canceled after its end": lambda loop: loop.call_later(0.5, loop.create_task(fail(ValueError)).cancel),
    "abandoned thread": lambda loop: loop.call_later(0.1, loop.run_in_executor(None, fail_later).cancel),
    "final cancellation": lambda loop: loop.create_task(fail(ValueError, delay=100)),
}


@pytest.mark.parametrize("place", UNHANDLED)
def test_unhandled_error_fails_the_run(place: str) -> None:
    async def application(_: Simulation) -> object:
        still_referenced = UNHANDLED[place](asyncio.get_running_loop())
        await asyncio.sleep(1)
        return [still_referenced]

    with pytest.raises((AssertionError, ValueError, pytest.fail.Exception), match="planted"):
        run_clients(application, seeds=1)


@simulated(seeds=1, check_replay=False)
async def test_handled_errors_and_cancellations_pass(sim: Simulation) -> None:
    with pytest.raises(AssertionError):
        await asyncio.gather(fail())
    await handle_first_error(OSError)
    asyncio.gather(asyncio.sleep(100))
    await asyncio.sleep(0.5)


@simulated(seeds=1, check_replay=False)
async def test_clocks_and_caches_follow_virtual_time(sim: Simulation) -> None:
    cache = pickle.loads(pickle.dumps(cachetools.TTLCache(1, ttl=60)))
    cache["key"] = "value"
    wall, began = datetime.now(), monotonic()
    await asyncio.sleep(2)
    assert "key" in cache
    await sim.skip(hours=1)
    assert "key" not in cache
    assert round(datetime.now().timestamp() - wall.timestamp()) == round(monotonic() - began) == 3602


def test_clocks_that_were_imported_before_chinwag_follow_virtual_time() -> None:
    program = """
from time import sleep
import cachetools
from chinwag.experiments import run_clients

def application(sim):
    cache = cachetools.TTLCache(1, ttl=1)
    sleep(2)
    assert round(cache.timer()) == 2

run_clients(application, seeds=1)
"""
    subprocess.run([sys.executable, "-c", program], check=True)


@simulated(seeds=1, check_replay=False)
async def test_blocking_routes_and_dependencies_of_fastapi_work(sim: Simulation) -> None:
    app, urls = fastapi.FastAPI(), sim.device("server").urls

    def connect() -> Iterator[Client]:
        with Client(urls) as client:
            yield client

    @app.put("/{key}")
    def save(
        key: str, request: fastapi.Request, client: Annotated[Client, fastapi.Depends(connect)]
    ) -> object:
        client.put(key, anyio.from_thread.run(request.body))
        return client.get(key).value

    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as browser:
        responses = await asyncio.gather(*(browser.put(f"/{key}", content=key) for key in "xyz"))
    assert [response.json() for response in responses] == list("xyz")


@simulated(seeds=1, check_replay=False)
async def test_executor_runs_no_more_functions_at_once_than_it_has_workers(sim: Simulation) -> None:
    events = []

    def work(number: int) -> None:
        events.append(number)
        time.sleep(0.1)
        events.append(number)

    with ThreadPoolExecutor(1) as executor:
        await asyncio.gather(*(asyncio.get_running_loop().run_in_executor(executor, work, n) for n in (1, 2)))
    assert events == [1, 1, 2, 2]
