"""Compares the figures of `run_clients` with answers that the clients know themselves."""

import asyncio
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import nbclient
import nbformat
import pandas as pd
import pytest

from chinwag import AsyncClient, Client, Unavailable, UnknownOutcome
from chinwag.experiments import run_clients
from chinwag.testing import BlockingSimulation, ClusterError, Simulation


@pytest.mark.parametrize(
    ("kind", "faults"),
    [
        ("siblings", False),
        ("siblings", True),
        ("lww", False),
        ("register", True),
        ("counter", False),
        ("set", True),
    ],
)
def test_stale_count_of_mixed_levels_equals_the_count_of_the_clients(
    kind: str, faults: bool, tmp_path: Path
) -> None:
    async def clients(sim: Simulation) -> int:
        # The reader stays at its own node, because a request to another node takes as long as replication.
        devices = [sim.device("writer", latency=(0, 0.03)), sim.device("reader", "b", latency=(0, 0.03))]
        for device in devices:
            # With long outages, the two devices would rarely be active at the same time.
            device.lose_responses(0.3 if faults else 0)
            device.disconnect_randomly(0)
            # Long delays would give each write the time to reach all replicas.
            device.delay_messages(0)
        writer, reader = (AsyncClient(device.urls).consistency("one") for device in devices)
        acknowledged: set[int] = set()

        async def write() -> None:
            context = None
            for number in range(1, 31):
                while number not in acknowledged:
                    with suppress(Unavailable, UnknownOutcome):
                        if kind == "counter":
                            await writer.increment("key")
                        elif kind == "set":
                            await writer.add_members("key", str(number))
                        else:
                            key = None if kind == "lww" else str(number)
                            context = (
                                await writer.put("key", str(number), context, idempotency_key=key)
                            ).context
                        acknowledged.add(number)
                    if kind == "set":
                        break
                await asyncio.sleep(0.1)

        writing, stale = asyncio.create_task(write()), 0
        while not writing.done():
            expected = set(acknowledged)
            with suppress(Unavailable):
                entry = await reader.consistency(sim.random().choice([1, 1, 2])).get("key")
                newest = max(map(int, entry.values), default=0)
                stale += not expected <= {*map(int, entry.members), *range(newest + 1)}
        await writing
        sim.write_history(tmp_path / "history.jsonl")
        return stale

    cluster = f"a b c latency=60ms kind={'typed' if kind in ('counter', 'set') else kind}"
    result = run_clients(clients, seeds=3, faults=faults, cluster=cluster)
    assert list(result.runs["stale_count"]) == list(result.runs["result"])
    summary = result.summary.iloc[0]
    assert summary["stale_uncertain"] == 0 and (summary["stale_count"] > 0) == (kind != "register")
    assert summary["stale_low"] <= summary["stale_rate"] < summary["stale_high"]
    command = "chinwag experiment check history.jsonl --reads-out reads.csv"
    subprocess.run(command.split(), cwd=tmp_path)
    assert pd.read_csv(tmp_path / "reads.csv")["stale"].sum() == result.runs["result"].iloc[-1]


def test_latencies_and_failures_are_those_that_the_device_sees() -> None:
    async def clients(sim: Simulation) -> None:
        phone = sim.device("phone", "a", latency=0.010 * sim.seed)
        client = AsyncClient(phone.urls, timeout=0.5).consistency("one")
        for _ in range(400):
            await client.get("key")
        await client.page()
        with suppress(TimeoutError):
            await asyncio.wait_for(client.put("key", "canceled"), 0.002)
        phone.offline()
        with suppress(Unavailable):
            await client.put("key", "unsent")

    summary = run_clients(clients, seeds=3).summary.iloc[0]
    assert list(summary[["failed_count", "failed_uncertain", "failed_n"]]) == [3, 3, 1206]
    assert summary["write_p50_ms_is_lower_bound"] and not summary["read_p50_ms_is_lower_bound"]
    # The seeds' means are 20, 40 and 60 ms. Student's t for two degrees of freedom is 4.303.
    latencies = summary[["read_p50_ms", "read_p99_ms", "read_mean_ms", "read_mean_ms_high"]]
    assert list(latencies) == pytest.approx([40, 60, 40, 40 + 4.303 * 20 / 3**0.5], abs=0.01)
    # The offline device has made two attempts of one second each.
    assert summary["write_mean_ms"] == pytest.approx((2 + 2000) / 2, abs=10)


def test_skip_neither_fails_nor_lengthens_a_request() -> None:
    async def clients(sim: Simulation) -> None:
        client = AsyncClient(sim.device("phone", latency=0.7).urls)
        skipping = asyncio.create_task(sim.skip(days=7))
        while not skipping.done():
            await client.put("key", "value")

    summary = run_clients(clients, seeds=1, cluster="a kind=lww").summary.iloc[0]
    # The first put takes two round trips, because the bucket rejects its idempotency key.
    assert summary["write_mean_ms"] == pytest.approx(1400 + 1400 / summary["failed_writes_n"], abs=1)


def test_error_of_a_task_that_is_never_awaited_fails_the_run() -> None:
    async def clients(sim: Simulation) -> None:
        _second_skip = asyncio.create_task(sim.skip(days=1))
        await sim.skip(seconds=1)

    with pytest.raises(RuntimeError, match="another task is skipping"):
        run_clients(clients, cluster="a")


def test_read_that_cannot_be_judged_is_uncertain_and_one_seed_has_no_interval() -> None:
    def clients(sim: BlockingSimulation) -> None:
        client = Client(sim.device("phone").urls)
        client.put("key", "value", ttl=1)
        time.sleep(2)
        client.get("key")

    summary = run_clients(clients, seeds=1).summary.iloc[0]
    assert list(summary[["stale_count", "stale_uncertain", "stale_n"]]) == [0, 1, 1]
    assert summary[["stale_low", "stale_high"]].isna().all()


def test_notebook_plots_the_policies_and_agrees_with_the_counts_of_its_clients() -> None:
    notebook = nbformat.read(Path(__file__).parents[1] / "adaptive-r.ipynb", as_version=4)  # type: ignore[no-untyped-call]
    notebook.cells[-1].source += "\nassert rows.stale_rate['R = 1'] > rows.stale_rate['adaptive'] > 0"
    nbclient.execute(notebook)
    assert "image/png" in notebook.cells[-1].outputs[-1]["data"]


def test_operation_has_the_figures_that_the_application_sees() -> None:
    def fall_back(sim: BlockingSimulation) -> tuple[int, float]:
        writer, reader = (Client(sim.device(node, node, latency=0).urls) for node in "ab")
        stale, seconds = 0, 0.0
        for number in range(6):
            # The second write of a key is missed, because the reader finds the first one.
            key, value = f"key{number // 2}", str(number)
            writer.consistency("one").put(key, value)
            began = time.monotonic()
            with sim.operation():
                result = reader.consistency("one").get(key)
                if result.value is None:
                    with sim.operation():
                        result = reader.consistency("quorum").get(key)
            stale += result.value != value.encode()
            seconds += time.monotonic() - began
        return stale, seconds

    run = run_clients(fall_back, cluster="a b c kind=lww latency=30ms", seeds=1).runs.iloc[0]
    stale, seconds = run["result"]
    assert (run["stale_count"], run["stale_n"], run["failed_n"]) == (stale, 6, 12) and stale == 3
    assert run["read_mean_ms"] == pytest.approx(1000 * seconds / 6, abs=0.01)


def test_operation_fails_only_if_its_block_raises_and_must_see_its_own_write() -> None:
    async def clients(sim: Simulation) -> None:
        a, b, c = (AsyncClient(sim.device(node, node).urls).consistency("one") for node in "abc")
        await sim.command("kill c")
        with sim.operation():
            await asyncio.gather(c.get("key"), a.get("key"), return_exceptions=True)
        with suppress(Unavailable), sim.operation():
            await a.get("key")
            await c.get("key")
        with sim.operation():
            await a.put("key", "value")
            assert (await b.get("key")).value is None

    total = run_clients(clients, cluster="a b c latency=50ms", seeds=1).summary.iloc[0]
    assert list(total[["failed_count", "failed_n", "stale_count", "stale_n", "failed_writes_n"]]) == [
        1,
        3,
        1,
        2,
        1,
    ]


def test_experiment_supplies_the_cluster_the_links_and_the_faults() -> None:
    async def clients(sim: Simulation) -> list[int]:
        assert (sim.nodes, sim.duration) == (["node0", "node1", "node2"], 50)
        with pytest.raises(ClusterError, match="takes no commands"):
            await sim.command("heal")
        urls = sim.device("app", "node2", "node0", latency=0).urls

        async def read_at(second: int) -> int:
            await asyncio.sleep(second)
            began = time.monotonic()
            await AsyncClient(urls).consistency("quorum").get("key")
            return round(1000 * (time.monotonic() - began))

        return await asyncio.gather(*map(read_at, (5, 15, 35, 41)))

    steps = [
        {"at": "10s", "crash": "node2"},
        {"at": "20s", "restart": "node2"},
        {"at": "41s", "pause": {"node": "node2", "for": "500ms"}},
    ]
    settings = {"duration": "50s", "links.latency": "20ms", "step": steps}
    result = run_clients(clients, experiment="outage", settings=settings, seeds=1)
    # While its own node is down, the device also pays the link to the next one.
    assert result.runs["result"][0] == pytest.approx([40, 80, 40, 540], abs=2)
    assert list(result.phases["name"][1:4]) == ["node2 is down", "node2 restarts", "node2 is paused"]
    assert list(result.phases["stale_n"]) == [1, 1, 1, 1, 0]
    with pytest.raises(ClusterError, match="built-in experiments"):
        run_clients(clients, experiment="missing.toml")
