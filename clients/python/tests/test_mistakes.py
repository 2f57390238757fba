"""Tests that a natural mistake is an error, or does what the user meant."""

import asyncio
import pickle
from collections.abc import Callable
from typing import Any
from unittest.mock import create_autospec

import anyio
import pytest

from chinwag import AsyncClient, BatchError, Client, ops
from chinwag.testing import BlockingSimulation, simulated

# No request can reach this URL, so a mistake that the client overlooks raises `Unavailable`.
UNREACHABLE = "http://127.0.0.1:1"


@simulated(seeds=1, check_replay=False)
def test_results_do_what_the_user_meant(sim: BlockingSimulation) -> None:
    sim.command("bucket typed kind=typed")
    client: Any = sim.client().bucket("typed")
    client.put_many({"ab": "", "cd": "value"})
    client.add_members("set", "alice")
    client.set_fields("hash", {"tea": "1"})
    assert [bool(client.get(key)) for key in ("missing", "ab", "set", "hash")] == [False, True, True, True]
    assert client.get("cd").value == b"value"

    members, fields = client.get("set").members, client.get("hash").fields
    assert "alice" in members and "bob" not in members
    assert "tea" in fields and fields["tea"] == fields.get("tea") == b"1" and fields.get("milk") is None
    assert "set" in client.keys() and "missing" not in client.keys()
    assert pickle.loads(pickle.dumps(client.get_many(["set", "hash"]))) == client.get_many(["set", "hash"])

    first = client.poll("missing")
    assert first and not client.poll("missing", cursor=first.cursor, wait=0)


@simulated(seeds=1, check_replay=False)
def test_results_without_a_meaningful_truth_value_raise(sim: BlockingSimulation) -> None:
    sim.command("bucket typed kind=typed")
    client: Any = sim.client().bucket("typed")
    for result in [
        client.delete("missing"),
        client.apply("missing", ops.expire(1)),
        client.page("missing"),
        client.keys("missing"),
        AsyncClient(UNREACHABLE).keys("missing"),
        ops.contains("member"),
    ]:
        with pytest.raises(TypeError, match="no truth value"):
            bool(result)
    with pytest.raises(TypeError, match="compare its `value`"):
        _ = client.get("flag") != "off"


@simulated(seeds=1, check_replay=False)
def test_batch_error_keeps_its_results_between_processes(sim: BlockingSimulation) -> None:
    with pytest.raises(BatchError) as failed:
        sim.client().put_many({"key": "value", "": "value"})
    copy = pickle.loads(pickle.dumps(failed.value))
    assert copy.results[0] == failed.value.results[0] and list(copy.errors) == [1]


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda client: client.get_many("key"), "needs a list of keys"),
        (lambda client: client.put_many(("k1", "v1")), r"must be \(key, value\)"),
        (lambda client: client.put_many([{"key": "k", "value": "v"}]), r"must be \(key, value\)"),
        (lambda client: client.put_many([("k", "v", None, 60)]), r"must be \(key, value\)"),
        (lambda client: client.put_many([("k", "v", 60)]), "context must be"),
        (lambda client: client.put("k", "v", 60), "context must be"),
        (lambda client: client.cas("k", "old", "new"), "version must be"),
        (lambda client: client.put_if("k", "v"), "needs a condition"),
        (lambda client: client.delete_if("k"), "needs a condition"),
        (lambda client: client.put_if("k", "v", if_value=None), "`if_value` must be bytes or str"),
        (lambda client: client.put_if("k", "v", if_exists=None), "must be True or False"),
        (lambda client: client.put_if("k", "v", if_exists=True, if_value="v"), "at most one condition"),
        (lambda client: client.put_if("k", "v", if_exists=True, ttl=1, keep_ttl=True), "not both"),
        (lambda client: client.apply("k"), "each operation as an argument"),
        (lambda client: client.apply("k", [ops.get()]), "each operation as an argument"),
        (lambda client: client.apply("k", ops.get), "each operation as an argument"),
        (lambda client: client.add_members("k", ["a", "b"]), "member must be bytes or str"),
    ],
)
def test_mistaken_argument_is_rejected_before_sending(mistake: Callable[[Any], Any], message: str) -> None:
    with pytest.raises(TypeError, match=message):
        mistake(Client(UNREACHABLE))
    with pytest.raises(TypeError, match=message):
        asyncio.run(mistake(AsyncClient(UNREACHABLE)))


def test_condition_without_await_raises() -> None:
    client = AsyncClient(UNREACHABLE)
    with pytest.warns(RuntimeWarning, match="'AsyncClient.contains' was never awaited"):
        operation = client.contains("admins", "eve")
        with pytest.raises(TypeError, match="`await`"):
            bool(operation)
        del operation


def test_libraries_accept_an_operation_as_a_coroutine() -> None:
    async def use_libraries() -> None:
        mock = create_autospec(AsyncClient, instance=True)
        await mock.get("key")
        mock.get.assert_awaited_once()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(AsyncClient(UNREACHABLE).get, "key")

    with pytest.raises(ExceptionGroup) as failed:
        asyncio.run(use_libraries())
    assert failed.group_contains(Exception, match="cannot connect")
