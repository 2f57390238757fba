"""The parts that measure what a device receives when it catches up, and what idle watches cost."""

import argparse
import json
import socket
import time
from collections import Counter
from contextlib import ExitStack
from urllib.request import Request, urlopen

from figures import report
from growth import cost
from nodes import ScaleCluster

OWN_KEYS = 1000
OTHER_WRITES = 101_000


def call(cluster: ScaleCluster, path: str, body: object = None, method: str | None = None, **headers: str) -> bytes:
    url = f"http://{cluster.first.http_address}/v1/buckets/default/{path}"
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, {"Content-Type": "application/json", **headers}, method=method)) as response:
        return response.read()


def put(cluster: ScaleCluster, prefix: str, numbers: range) -> list[dict[str, str]]:
    return json.loads(call(cluster, "batch/put", [{"key": f"{prefix}/{it}", "value": "v" * 200} for it in numbers]))


def follow(cluster: ScaleCluster, cursor: str = "") -> tuple[str, Counter[str]]:
    """Applies pages until the watch has caught up. With version 0.3.0, the loop ends when the cursor is unchanged."""
    received: Counter[str] = Counter()
    while True:
        page = json.loads(body := call(cluster, "watch?prefix=mine/&wait=1ms" + (cursor and f"&cursor={cursor}")))
        deletes = sum(not entry["siblings"] for entry in page["entries"])
        received.update(bytes=len(body), resets=int(page["reset"]), entries=len(page["entries"]), deletes=deletes)
        if page.get("caught_up", page["cursor"] == cursor):
            return page["cursor"], received
        cursor = page["cursor"]


def absence(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Catches up with ten changes among 1,000 keys, after 101,000 other writes and after a join."""
    cluster = ScaleCluster(options.binary, cleanup)
    written = put(cluster, "mine", range(OWN_KEYS))
    cursor, listing = follow(cluster)
    call(cluster, "batch/put", [{"key": it["key"], "value": "new", "context": it["context"]} for it in written[:7]])
    for it in written[7:10]:
        call(cluster, f"key?key={it['key']}", method="DELETE", **{"Chinwag-Context": it["context"]})

    def measure(event: str) -> None:
        _, received = follow(cluster, cursor)
        report(f"catching up after {event}, to a listing", received["bytes"] / 1e3, listing["bytes"] / 1e3, "kB", 0.05)
        print("  {entries} entries, {deletes} deletes, {resets} resets".format_map(received))

    for start in range(0, OTHER_WRITES, 1000):
        put(cluster, "other", range(start, start + 1000))
    measure("other writes")
    cluster.add("n3")
    cluster.wait_until_stable()
    measure("a join too")


def watches(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Compares the costs of puts on six nodes beside 1,000 watches of other keys and beside one."""
    cluster = ScaleCluster(options.binary, cleanup, size=6, replication_factor=3)
    addresses = [node.http_address for node in cluster.nodes.values()]
    bench = "cluster bench --bucket lww --reads 0 --rate 2000 --records 1000 --duration 20s"

    def cost_beside(numbers: range) -> dict[str, float]:
        """Opens further watches. The costs of the idle cluster, which include the renewal of polls, are subtracted."""
        for number in numbers:
            address = addresses[number % len(addresses)]
            stream = cleanup.enter_context(socket.create_connection(address.split(":")))
            head = f"GET /v1/buckets/lww/watch?prefix=user{number}/ HTTP/1.1\r\nHost: {address}\r\n"
            stream.sendall(f"{head}Accept: text/event-stream\r\n\r\n".encode())
            if b" 200 " not in stream.recv(4096):
                cluster.fail("a watch did not start")
        idle, used = cost(cluster, lambda: time.sleep(20)), cost(cluster, lambda: cluster.command(bench))
        print(f"  idle with {numbers.stop}: {idle['cpu']:.2f} s of CPU and {idle['bytes'] / 1e6:.1f} MB in 20 s")
        return {unit: used[unit] - idle[unit] * used["time"] / idle["time"] for unit in ("bytes", "cpu")}

    one, many = cost_beside(range(1)), cost_beside(range(1, 1000))
    report("traffic of puts beside 1,000 watches, to one", many["bytes"] / 1e6, one["bytes"] / 1e6, "MB", 1.5)
    report("CPU of puts beside 1,000 watches, to one", many["cpu"], one["cpu"], "s", 1.5)


PARTS = [absence, watches]
