"""Tests of applications in virtual time: devices, buckets, long skips, errors, and the pytest plugin."""

import asyncio
import os
import re
import shlex
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from planted_bugs import failing_seeds, shared_list

from chinwag import AsyncClient, Client, Mismatch, Unavailable, UnknownOutcome
from chinwag.experiments import run_clients
from chinwag.testing import BlockingSimulation, ClusterError, Simulation, SimulationError, simulated

EXAMPLES = Path(__file__).parents[3] / "examples"


def run_pytest(directory: Path, *arguments: str) -> str:
    command = [sys.executable, "-m", "pytest", "--quiet", *arguments]
    # Other installed plugins take seconds to import.
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "-p chinwag"}
    return subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True).stdout


@simulated(seeds=1)
def test_all_kinds_of_bucket_work_before_and_after_a_year(sim: BlockingSimulation) -> None:
    kinds = ("siblings", "lww", "register", "typed")
    client = sim.client().consistency("all").session()
    for kind in kinds:
        sim.command(f"bucket {kind} kind={kind}")
        client.bucket(kind).put("kept", "old")
        client.bucket(kind).put("expiring", "old", ttl=300 * 86400)
    began = time.time()
    sim.skip(days=365)
    assert round(time.time() - began) == 365 * 86400
    sim.restart("b")
    for bucket in map(client.bucket, kinds):
        bucket.put("new", "new")
        assert [bucket.get(key).value for key in ("kept", "expiring", "new")] == [b"old", None, b"new"]
    assert client.bucket("typed").increment("counter", 2) == 2
    with pytest.raises(Mismatch):
        client.bucket("register").cas("kept", None, "other")


@simulated(seeds=1, check_replay=False)
def test_balanced_device_reaches_every_node(sim: BlockingSimulation) -> None:
    sim.partition("a", "b", "c")
    for node in sim.nodes:
        sim.client(node).consistency("one").put("node", node)
    for name, balanced, expected in [("fixed", False, {b"b"}), ("moving", True, {b"b", b"c"})]:
        client = Client(sim.device(name, "b", "c", balanced=balanced).urls).consistency("one")
        assert {client.get("node").value for _ in range(20)} == expected


@simulated(seeds=1, check_replay=False)
async def test_requests_continue_during_commands_and_meet_their_faults(sim: Simulation) -> None:
    client = AsyncClient(sim.device("phone", "a", latency=0).urls)
    watch = client.watch("key")
    await anext(watch)
    await sim.command("pause c 20s")
    settling = asyncio.create_task(sim.command("settle"))
    await client.put("key", bytes(1 << 20))
    assert not settling.done()
    assert (await anext(watch)).entries[0].value == bytes(1 << 20)
    await settling

    await sim.command("hold")
    put = asyncio.create_task(client.put("key", "held"))
    await asyncio.sleep(0.1)
    await sim.command("kill a")
    with pytest.raises(UnknownOutcome, match="killed"):
        await put
    with pytest.raises(ClusterError, match="`kill z` failed"):
        await sim.command("kill z")


def test_default_seeds_catch_a_merge_that_keeps_the_first_sibling() -> None:
    assert failing_seeds(shared_list, "first") >= 9
    assert failing_seeds(shared_list, "", seeds=2) == 0


def test_summary_counts_what_the_seeds_have_seen(tmp_path: Path) -> None:
    (tmp_path / "test_seen.py").write_text("""
import chinwag, chinwag.testing, pytest

@chinwag.testing.simulated(seeds=4, check_replay=False)
def test_seen(sim):
    client = chinwag.Client((phone := sim.device("phone")).urls)
    for _ in range(sim.seed):
        client.put("key", "value")
    phone.reset_watches(sim.seed == 1)
    client.poll(cursor=client.poll().cursor, wait=0)
    if sim.seed > 2:
        phone.lose_responses(1)
        with pytest.raises(chinwag.UnknownOutcome):
            client.put("key", "value")
""")
    output = run_pytest(tmp_path)
    assert re.search(r"seeds +siblings +unknown outcomes +resets +test\n +4 +3 +2 +1 ", output), output


@pytest.mark.parametrize("keeps_key", [False, True])
def test_default_faults_catch_a_retry_with_a_new_idempotency_key(keeps_key: bool) -> None:
    def write_drafts(sim: BlockingSimulation) -> None:
        client, context = sim.client(), None
        for draft in range(10):
            key = uuid.uuid4() if keeps_key else None
            while True:
                with suppress(Unavailable, UnknownOutcome):
                    context = client.put("note", str(draft), context, idempotency_key=key).context
                    break
        sim.recover()
        assert client.get("note").values == [b"9"]

    if keeps_key:
        run_clients(write_drafts, seeds=10, faults=True)
    else:
        with pytest.raises(AssertionError, match="raises UnknownOutcome"):
            run_clients(write_drafts, seeds=100, faults=True)


@pytest.mark.parametrize(("retention", "expected"), [("24h", b"note"), ("8d", None)])
def test_skip_catches_an_outbox_that_outlasts_the_delete_retention(retention: str, expected: object) -> None:
    def send_late(sim: BlockingSimulation) -> None:
        phone, laptop = sim.device("phone"), sim.client()
        send_outbox = partial(Client(phone.urls).put, "key", "note", idempotency_key="1")
        phone.lose_responses(1)
        with pytest.raises(UnknownOutcome):
            send_outbox()
        laptop.delete("key", laptop.get("key").context)
        sim.skip(days=7)
        sim.recover()
        send_outbox()
        assert laptop.get("key").value == expected

    run_clients(send_late, seeds=1, cluster=f"a b c delete-retention={retention}")


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("{tag: None for tag, item in tags if item is None}", "{tag: item for tag, item in tags if item}"),
        ("entry.context", "None"),
    ],
    ids=["union", "dropped context"],
)
def test_default_faults_catch_a_broken_cart_whose_seed_replays(
    right: str, wrong: str, tmp_path: Path
) -> None:
    for name in ("shopping_cart.py", "test_shopping_cart.py"):
        (tmp_path / name).write_text((EXAMPLES / name).read_text().replace(right, wrong))
    output = run_pytest(tmp_path, "-k", "three_devices", "--chinwag-seeds=100")
    assert "1 failed" in output and "cluster  settle" in output and "does not repeat" not in output, output
    replayed = run_pytest(tmp_path, *shlex.split(re.findall("To replay this seed: pytest (.*)", output)[0]))
    assert re.findall("^E .*", replayed, re.MULTILINE) == re.findall("^E .*", output, re.MULTILINE)


def test_same_test_runs_live_and_a_test_that_does_not_repeat_gets_a_warning(tmp_path: Path) -> None:
    (tmp_path / "test_pid.py").write_text("""
import os, chinwag, chinwag.testing

@chinwag.testing.simulated(seeds=3)
async def test_pid(sim, tmp_path):
    await sim.command("kill a")
    await chinwag.AsyncClient(sim.device("phone").urls).put("key", str(os.getpid()))
    await sim.recover()
""")
    assert "1 passed in" in run_pytest(tmp_path, "--chinwag-live")
    output = run_pytest(tmp_path)
    assert re.search("does not repeat.*\n.*first run: .* put key", output) and "3 passed" in output, output
    assert re.search(r"3 +0 +0 +0 +test_pid.py::test_pid\n", output), output


def test_manual_shows_real_code_and_its_real_failure(tmp_path: Path) -> None:
    def blocks(page: str, language: str) -> list[str]:
        return re.findall(
            f"```{language}\n(.*?)```", (EXAMPLES.parent / "docs/how-to" / page).read_text(), re.DOTALL
        )

    for block in blocks("test-conflicts.md", "python"):
        assert block in (EXAMPLES / "test_shopping_cart.py").read_text()
    test, measurement, operations = blocks("simulate.md", "python")
    (tmp_path / "test_note.py").write_text(test)
    output = run_pytest(tmp_path)
    assert all(line in output for line in blocks("simulate.md", "text")[0].splitlines()), output
    exec(f"{measurement}\nassert list(result.summary.stale_count > 0) == [True, False]", {})
    exec(f"{operations}\nassert list(result.phases.stale_n > 0) == [True] * 3", {})


@simulated(seeds=1, check_replay=False)
def test_loop_of_the_manual_catches_up_in_one_page_beside_other_writes(sim: BlockingSimulation) -> None:
    manual: dict[str, Any] = {}
    exec(
        (EXAMPLES.parent / "docs/how-to/offline.md").read_text().split("```python")[1].split("```")[0], manual
    )
    client, copy = sim.client(), dict[bytes, object]()
    old = client.put("notes/ada/old", "value")
    cursor = manual["catch_up"](client, copy, None)
    client.put_many((f"notes/bob/{number}", "value") for number in range(1100))
    client.put("notes/ada/new", "value")
    client.delete("notes/ada/old", old.context)
    assert len(client.poll(prefix="notes/ada/", cursor=cursor, wait=0).entries) == 2
    manual["catch_up"](client, copy, cursor)
    assert list(copy) == [b"notes/ada/new"]


def retry_forever(action: Callable[[], object]) -> None:
    while True:
        with suppress(Exception):
            action()


async def connect(_: Simulation) -> None:
    await asyncio.open_connection("localhost", 1)


async def wait_forever(_: Simulation) -> None:
    await asyncio.Event().wait()


async def block_the_loop(sim: Simulation) -> None:
    Client(sim.device("phone").urls).get("key")


async def kill_the_simulator(sim: Any) -> None:
    sim._cluster.kill()
    await sim.command("heal")


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (connect, "real sockets"),
        (lambda _: retry_forever(lambda: socket.create_connection(("127.0.0.1", 1))), "real sockets"),
        (lambda _: Client().get("key"), "127.0.0.1:8001 is not simulated"),
        (lambda _: threading.Thread().start(), "started a thread"),
        (lambda _: retry_forever(lambda: time.sleep(1)), "not ended after 5 simulated seconds"),
        (wait_forever, "deadlock"),
        (block_the_loop, "asyncio.to_thread"),
        (kill_the_simulator, "exited with code -9"),
    ],
)
def test_code_that_cannot_be_simulated_gets_an_error(function: Callable[[Any], object], message: str) -> None:
    with pytest.raises(SimulationError, match=message):
        run_clients(function, time_limit=5)


def test_loop_without_a_sleep_is_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    async def in_a_thread(_: Simulation) -> None:
        await asyncio.to_thread(retry_forever, int)

    async def in_a_task(_: Simulation) -> None:
        while True:
            await asyncio.sleep(0)

    monkeypatch.setattr("chinwag._virtual_time.STUCK_SECONDS", 0.5)
    for function in (in_a_thread, in_a_task, lambda _: retry_forever(int)):
        with pytest.raises(SimulationError, match="no simulated time has passed"):
            run_clients(function)
