"""Runs unmodified Redis clients against three chinwag nodes. tests/it/redis.rs does the same for redis-rs."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest import TestCase

from .servers import DATABASES, Connection, RespCluster, argument_parser

check = TestCase()


def run(command: str, stdin: str = "") -> str:
    return subprocess.check_output(command.split(), input=stdin, text=True, timeout=120)


def redis_cli(ports: list[int]) -> None:
    check.assertEqual([run(f"redis-cli -p {port} incr visits") for port in ports], ["1\n", "2\n", "3\n"])
    cli = f"redis-cli -p {ports[0]}"
    keys = [f"key:{index:03}" for index in range(250)]
    check.assertIn("errors: 0, replies: 250", run(f"{cli} --pipe", "".join(f"SET {key} v\r\n" for key in keys)))
    check.assertEqual(run(f"{cli} --scan --pattern key:*").split(), keys)
    check.assertEqual(run(f"{cli} -3 --json", "hset cart tea 2\nhgetall cart\n"), '1\n{"tea":"2"}\n')
    check.assertIn("WRONGKIND", run(f"{cli} -n {DATABASES['lww']} incr visits"))


def redis_py(ports: list[int]) -> None:
    import redis

    for protocol in (2, 3):
        writer = redis.Redis(host="127.0.0.1", port=ports[0], protocol=protocol)
        reader = redis.from_url(f"redis://quorum+causal:x@127.0.0.1:{ports[1]}/0", protocol=protocol)
        writer.flushdb()
        large = bytes(range(256)) * 4000
        writer.set("large", large, ex=1000)
        check.assertEqual(reader.mget("large", "missing"), [large, None])
        check.assertIn(reader.ttl("large"), range(1, 1001))
        check.assertEqual(writer.pipeline().incr("hits").expire("hits", 1000).execute(), [1, True])
        check.assertEqual(writer.pipeline().sadd("tags", "a", "b").hincrby("cart", "tea", 2).execute(), [2, 2])
        check.assertEqual((reader.smembers("tags"), reader.hgetall("cart")), ({b"a", b"b"}, {b"tea": b"2"}))
        check.assertEqual(list(reader.scan_iter(count=1)), [b"cart", b"hits", b"large", b"tags"])
        check.assertRaisesRegex(redis.ResponseError, "WRONGKIND.*loose-conditions", writer.setnx, "lock", "me")
        check.assertRaisesRegex(redis.ResponseError, "single order of writes", writer.lpush, "queue", "job")

    for kind in ("typed", "register"):
        clients = [redis.from_url(f"redis://127.0.0.1:{port}/{DATABASES[kind]}") for port in ports]
        with ThreadPoolExecutor(len(clients)) as pool:
            replies = sorted(pool.map(lambda client: client.incr("concurrent"), clients * 10))
        check.assertEqual(clients[0].get("concurrent"), b"30")
        if kind == "register":
            check.assertEqual(replies, list(range(1, 31)))

    registers = redis.Redis(host="127.0.0.1", port=ports[0], db=DATABASES["register"])
    check.assertEqual([registers.set("owner", "a", ifne="a") for _ in range(2)], [True, None])
    check.assertEqual([registers.delex("owner", ifeq=value) for value in "ba"], [0, 1])
    check.assertRaises(redis.exceptions.ClusterCrossSlotError, registers.pipeline().incr("a").incr("b").execute)


def valkey_glide(ports: list[int]) -> None:
    from glide_sync import Batch, GlideClient, GlideClientConfiguration, NodeAddress

    client = GlideClient.create(GlideClientConfiguration([NodeAddress("127.0.0.1", ports[0])]))
    check.assertEqual((client.set("visits", "1"), client.incr("visits"), client.get("missing")), ("OK", 2, None))
    batch = Batch(is_atomic=True).hset("cart", {"tea": "2"}).hgetall("cart")
    check.assertEqual(client.exec(batch, raise_on_error=True), [1, {b"tea": b"2"}])
    check.assertEqual((client.sadd("tags", ["a"]), client.smembers("tags")), (1, {b"a"}))
    client.close()


def flask_session(ports: list[int]) -> None:
    import flask
    import redis
    from flask_session import Session

    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    def logout() -> str:
        flask.session.clear()
        return "bye"

    # Each request goes to another application server, which uses another node.
    cookie, pages = "", []
    for port, view in zip(ports * 2, [visit, visit, visit, logout, visit, visit], strict=True):
        app = flask.Flask(__name__)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(f"redis://127.0.0.1:{port}"))
        Session(app)
        app.add_url_rule("/", view_func=view)
        response = app.test_client(use_cookies=False).get("/", headers={"Cookie": cookie})
        pages.append(response.text)
        if view is visit:
            cookie = response.headers["Set-Cookie"].partition(";")[0]
    check.assertEqual(pages, ["1", "2", "3", "bye", "1", "2"])


def redis_benchmark(ports: list[int]) -> None:
    report = run(f"redis-benchmark -p {ports[0]} -n 300 -t ping,set,get,incr,sadd,hset,mset --csv")
    # The report has a heading, and two rows for PING.
    check.assertEqual(len(report.splitlines()), 9)
    check.assertEqual(Connection(ports[1]).call("GET", "counter:__rand_int__"), "300")


def javascript(library: str, ports: list[int]) -> None:
    url = f"redis://quorum+strict:x@127.0.0.1:{ports[0]}/0"
    subprocess.run(["node", Path(__file__).with_suffix(".js"), library, url], check=True, timeout=120)


CLIENTS = {
    "redis-cli": redis_cli,
    "redis-py": redis_py,
    "node-redis": partial(javascript, "node-redis"),
    "ioredis": partial(javascript, "ioredis"),
    "valkey-glide": valkey_glide,
    "flask-session": flask_session,
    "redis-benchmark": redis_benchmark,
}


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=CLIENTS, default=list(CLIENTS), help="the clients to run")
    options = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = RespCluster(options.binary, cleanup)
        for name in options.only:
            Connection(cluster.ports[0]).call("FLUSHALL")
            CLIENTS[name](cluster.ports)
            print(f"{name}: ok", flush=True)


if __name__ == "__main__":
    main()
