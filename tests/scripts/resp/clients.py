"""Runs unmodified Redis clients against three chinwag nodes. tests/it/redis.rs does the same for redis-rs."""

import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from unittest import TestCase

from .servers import DATABASES, Connection, RespCluster, argument_parser

check = TestCase()


def run(command: str, stdin: str = "") -> str:
    return subprocess.check_output(command.split(), input=stdin, text=True, timeout=120)


def redis_cli(ports: list[int]) -> None:
    check.assertEqual([run(f"redis-cli -p {port} incr visits") for port in ports], ["1\n", "2\n", "3\n"])
    cli = f"redis-cli -p {ports[0]}"
    keys = [f"key:{index:03}" for index in range(250)]
    check.assertIn(
        "errors: 0, replies: 250", run(f"{cli} --pipe", "".join(f"SET {key} v\r\n" for key in keys))
    )
    check.assertEqual(run(f"{cli} --scan --pattern key:*").split(), keys)
    check.assertEqual(run(f"{cli} -3 --json", "hset cart tea 2\nhgetall cart\n"), '1\n{"tea":"2"}\n')
    check.assertIn("WRONGKIND", run(f"{cli} -n {DATABASES['lww']} incr visits"))


def redis_py(ports: list[int]) -> None:
    import redis

    for protocol in (2, 3):
        # The type hints of redis-py do not allow chained commands in a pipeline.
        writer: Any = redis.Redis(host="127.0.0.1", port=ports[0], protocol=protocol)
        reader = redis.from_url(f"redis://quorum+causal:x@127.0.0.1:{ports[1]}/0", protocol=protocol)
        writer.flushdb()
        large = bytes(range(256)) * 4000
        writer.set("large", large, ex=1000)
        check.assertEqual(reader.mget("large", "missing"), [large, None])
        check.assertIn(reader.ttl("large"), range(1, 1001))
        check.assertEqual(writer.pipeline().incr("hits").expire("hits", 1000).execute(), [1, True])
        check.assertEqual(
            writer.pipeline().sadd("tags", "a", "b").hincrby("cart", "tea", 2).execute(), [2, 2]
        )
        check.assertEqual((reader.smembers("tags"), reader.hgetall("cart")), ({b"a", b"b"}, {b"tea": b"2"}))
        check.assertEqual(list(reader.scan_iter(count=1)), [b"cart", b"hits", b"large", b"tags"])
        check.assertRaisesRegex(
            redis.ResponseError, "^WRONGKIND .*--kind register", writer.setnx, "lock", "me"
        )
        check.assertRaisesRegex(redis.ResponseError, "^REFUSED .*single order", writer.lpush, "queue", "job")

    for kind in ("typed", "register"):
        clients = [redis.from_url(f"redis://127.0.0.1:{port}/{DATABASES[kind]}") for port in ports]
        with ThreadPoolExecutor(len(clients)) as pool:
            replies = sorted(pool.map(lambda client: client.incr("concurrent"), clients * 10))
        check.assertEqual(clients[0].get("concurrent"), b"30")
        if kind == "register":
            check.assertEqual(replies, list(range(1, 31)))

    registers: Any = redis.Redis(host="127.0.0.1", port=ports[0], db=DATABASES["register"])
    check.assertEqual([registers.set("owner", "a", ifne="a") for _ in range(2)], [True, None])
    check.assertEqual([registers.delex("owner", ifeq=value) for value in "ba"], [0, 1])
    check.assertEqual(registers.pipeline().incr("a").incr("b").expire("a", 1000).execute(), [1, 1, True])
    check.assertEqual([registers.set("lease", owner, nx=True, ex=1000) for owner in "ab"], [True, None])
    check.assertIn(registers.ttl("lease"), range(1, 1001))


def valkey_glide(ports: list[int]) -> None:
    from glide_sync import Batch, GlideClient, GlideClientConfiguration, NodeAddress

    client = GlideClient.create(GlideClientConfiguration([NodeAddress("127.0.0.1", ports[0])]))
    check.assertEqual(
        (client.set("visits", "1"), client.incr("visits"), client.get("missing")), ("OK", 2, None)
    )
    batch = Batch(is_atomic=True).hset("cart", {"tea": "2"}).hgetall("cart")
    check.assertEqual(client.exec(batch, raise_on_error=True), [1, {b"tea": b"2"}])
    check.assertEqual((client.sadd("tags", ["a"]), client.smembers("tags")), (1, {b"a"}))
    client.close()


def redis_benchmark(ports: list[int]) -> None:
    report = run(f"redis-benchmark -p {ports[0]} -n 300 -t ping,set,get,incr,sadd,hset,mset --csv")
    # The report has a heading, and two rows for PING.
    check.assertEqual(len(report.splitlines()), 9)
    check.assertEqual(Connection(ports[1]).call("GET", "counter:__rand_int__"), "300")


def javascript(library: str, ports: list[int]) -> None:
    url = f"redis://quorum+strict:x@127.0.0.1:{ports[0]}/0"
    subprocess.run(["node", Path(__file__).with_suffix(".js"), library, url], check=True, timeout=120)


CLIENTS: dict[str, Callable[[list[int]], None]] = {
    "redis-cli": redis_cli,
    "redis-py": redis_py,
    "node-redis": partial(javascript, "node-redis"),
    "ioredis": partial(javascript, "ioredis"),
    "valkey-glide": valkey_glide,
    "redis-benchmark": redis_benchmark,
}


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument(
        "--only", nargs="+", choices=CLIENTS, default=list(CLIENTS), help="the clients to run"
    )
    options = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = RespCluster(options.binary, cleanup)
        cluster.create_databases()
        for name in options.only:
            Connection(cluster.ports[0]).call("FLUSHALL")
            CLIENTS[name](cluster.ports)
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
