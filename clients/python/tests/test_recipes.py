"""Runs the code of docs/how-to/recipes.md under random faults. For more seeds, pass `--chinwag-seeds 200`."""

import asyncio
import math
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from faults import after_recovery, on_each_device, retry

from chinwag import BatchError, Client, Unavailable, UnknownOutcome
from chinwag.testing import BlockingSimulation, Simulation, simulated

PAGE = Path(__file__).parents[3] / "docs/how-to/recipes.md"
BLOCKS = re.findall("```python\n(.*?)```", PAGE.read_text(), re.DOTALL)


def load(function: str) -> Any:
    """Runs the block that defines `function` by itself, and returns that function."""
    names: dict[str, Any] = {}
    exec(next(block for block in BLOCKS if f"def {function}(" in block), names)
    return names[function]


log_in, authenticate, log_out, allow, import_rows = map(
    load, ["log_in", "authenticate", "log_out", "allow", "import_rows"]
)


def test_each_recipe_has_at_most_15_lines() -> None:
    assert [len(block.splitlines()) <= 15 for block in BLOCKS] == [True] * 3


@simulated(faults=True)
async def test_session_slides_and_no_request_undoes_a_logout(sim: Simulation) -> None:
    await sim.command("bucket sessions kind=register")
    web = Client(sim.device("web").urls).bucket("sessions")
    ended, active, idle = [
        await asyncio.to_thread(retry, log_in, web, user) for user in ("ann", "bob", "eve")
    ]
    await sim.skip(minutes=15)
    logout_began_at = logout_ended_at = math.inf

    def browse(sessions: Client, name: str) -> None:
        nonlocal logout_began_at, logout_ended_at
        assert retry(authenticate, sessions, active) == b"bob"
        if name == "phone":
            time.sleep(sim.random().uniform(0, 20))
            logout_began_at = time.monotonic()
            retry(log_out, sessions, ended)
            logout_ended_at = time.monotonic()
        while (began_at := time.monotonic()) < logout_ended_at + 5:
            with suppress(Unavailable, UnknownOutcome):
                if authenticate(sessions, ended):
                    assert began_at <= logout_ended_at
                    sessions.put_if(ended, "ann", if_exists=True, keep_ttl=True)
                else:
                    assert time.monotonic() >= logout_began_at
            time.sleep(0.1)

    def users(sessions: Client) -> list[bytes | None]:
        return [retry(sessions.get, token).value for token in (ended, active, idle)]

    slide_began_at = time.monotonic()
    await on_each_device(sim, "sessions", browse)
    await sim.recover()
    assert not await asyncio.to_thread(retry, web.get, ended)
    await sim.skip(seconds=slide_began_at + 25 * 60 - time.monotonic())
    assert await asyncio.to_thread(users, web) == [None, b"bob", None]
    await sim.skip(minutes=30)
    assert await asyncio.to_thread(users, web) == [None, None, None]


@pytest.mark.parametrize("kind", ["register", "typed"])
@simulated(faults=True)
async def test_rate_limit_holds_and_every_window_closes(sim: Simulation, kind: str) -> None:
    await sim.command(f"bucket limits kind={kind}")
    users = [f"user{number}" for number in range(8)]
    admitted: list[tuple[float, float]] = []

    def send_requests(limits: Client, name: str) -> None:
        for number in range(24):
            began_at = time.monotonic()
            with suppress(Unavailable, UnknownOutcome):
                if allow(limits, "busy", limit=3):
                    admitted.append((began_at, time.monotonic()))
            # A user with one request has no later request that could repair a missing expiry.
            if number < len(users):
                with suppress(Unavailable, UnknownOutcome):
                    allow(limits, f"{name}/{users[number]}")

    def check(limits: Client) -> None:
        time.sleep(61)
        assert list(limits.keys()) == []
        assert [allow(limits, "busy", limit=3) for _ in range(5)] == [True] * 3 + [False] * 2

    await on_each_device(sim, "limits", send_requests)
    await after_recovery(sim, "limits", check)
    if kind == "register":
        # A period that is shorter than a window overlaps the first window alone, or any two windows.
        assert sum(ended_at < 59 for _, ended_at in admitted) <= 3
        for start, _ in admitted:
            assert sum(start <= began_at and ended_at < start + 59 for began_at, ended_at in admitted) <= 6


@simulated(faults=True)
def test_import_stores_each_row_once_even_if_it_is_restarted(sim: BlockingSimulation) -> None:
    rows = [(f"row/{number:03}".encode(), str(number).encode()) for number in range(150)]
    importer = sim.client()
    # The pauses spread the imports over several faults of the nodes.
    for start in range(0, len(rows), 30):
        import_rows(importer, rows[start : start + 30], "import-1")
        time.sleep(5)
    import_rows(sim.client(), rows[:45], "import-1")
    sim.recover()
    entries = sim.client().consistency("all").get_many(key for key, _ in rows)
    assert [(entry.key, *entry.values) for entry in entries] == rows
    with pytest.raises(BatchError, match="does not exist"):
        import_rows(importer.bucket("misspelled"), rows, "import-2")


@simulated(seeds=1, check_replay=False)
async def test_many_clients_of_one_session_share_a_proposer(sim: Simulation) -> None:
    await sim.command("bucket sessions kind=register")
    await sim.command("latency 20ms")
    clients = [Client(sim.device(f"web{number}").urls).bucket("sessions") for number in range(30)]
    token = await asyncio.to_thread(log_in, clients[0], "ann")

    def browse(sessions: Client) -> list[bytes | None]:
        return [authenticate(sessions, token) for _ in range(4)]

    users = await asyncio.gather(*(asyncio.to_thread(browse, client) for client in clients))
    assert users == [[b"ann"] * 4] * 30
