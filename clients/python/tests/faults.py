"""Helpers for the tests that run blocking code on several devices, under random faults."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import ParamSpec, TypeVar

from chinwag import Client, Unavailable, UnknownOutcome
from chinwag.testing import Simulation

P = ParamSpec("P")
T = TypeVar("T")
DEVICES = ("phone", "laptop", "tablet")


def retry(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    while True:
        with suppress(Unavailable, UnknownOutcome):
            return function(*args, **kwargs)
        time.sleep(1)


async def on_each_device(sim: Simulation, bucket: str, function: Callable[[Client, str], T]) -> list[T]:
    """Calls `function` concurrently with the client and the name of each device."""
    clients = {name: Client(sim.device(name).urls).bucket(bucket) for name in DEVICES}
    return await asyncio.gather(
        *(asyncio.to_thread(function, client, name) for name, client in clients.items())
    )


async def after_recovery(sim: Simulation, bucket: str, function: Callable[[Client], T]) -> T:
    await sim.recover()
    return await asyncio.to_thread(function, Client(sim.device("checker").urls).bucket(bucket))
