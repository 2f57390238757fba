#!/usr/bin/env python3
"""Measures how chinwag's costs grow with the data, as ratios to baselines from the same run.

Three nodes store every key, and the values are 100 incompressible bytes, unless a part says otherwise. The script needs
Linux, an otherwise idle machine, redis-server, redis-cli and redis-benchmark. The part `python` also needs
`pip install ./clients/python`, the part `mixed` needs 20 GB of disk space, and the parts with a slow disk need `cc`.
A ratio that exceeds its target is marked, but only a wrong result makes the script fail.
"""

import argparse
import json
import multiprocessing
import random
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parents[2] / folder) for folder in ("benches", "tests/scripts")]

import growth
import overload
import partitions
import slow_disk
import watches
from figures import FIGURES, TURNS, medians, report, seconds
from nodes import LWW, MIB, ScaleCluster, key_of, load, put_and_delete, verify, wait_until
from resp.servers import Connection, start_reference

CLIENT_KEYS = 2000
# The time over which one percentile of the clients' latency is measured.
INTERVAL = "3s"


def loaded_cluster(options: argparse.Namespace, cleanup: ExitStack, **settings: object) -> ScaleCluster:
    cluster = ScaleCluster(options.binary, cleanup, **settings)
    load(cluster.first.resp_port, range(options.keys))
    for name in cluster.nodes:
        cluster.wait_until_rebuilt(name, options.keys)
    return cluster


@contextmanager
def twenty_gets_per_second(cluster: ScaleCluster) -> Iterator[None]:
    command = f"redis-cli -p {cluster.first.resp_port} -n {LWW} -r -1 -i 0.05 GET {key_of(0).decode()}"
    with subprocess.Popen(command.split(), stdout=subprocess.DEVNULL) as client:
        try:
            yield
        finally:
            client.kill()


def transfers(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Compares rebuilds, backups and a join with and without traffic, and with their counterparts in Redis."""
    cluster = loaded_cluster(options, cleanup)
    primary = start_reference("redis-server", cleanup, "--repl-diskless-sync-delay", "0")
    load(primary, range(options.keys))

    def sync_redis() -> float:
        with ExitStack() as replica_cleanup:
            replica = Connection(start_reference("redis-server", replica_cleanup))
            replica.call("REPLICAOF", "127.0.0.1", str(primary))
            return seconds(lambda: wait_until("Redis is in sync", lambda: "status:up" in replica.call("INFO")))

    def dump_redis() -> None:
        command = ["redis-cli", "-p", str(primary), "--rdb", Path(cluster.directory, "redis.rdb")]
        subprocess.run(command, check=True, capture_output=True)

    def with_traffic(action: Callable[[], object]) -> float:
        with twenty_gets_per_second(cluster):
            return seconds(action)

    def join() -> None:
        cluster.add("n3")
        cluster.wait_until_rebuilt("n3", 1)

    redis_sync, rebuild, busy_rebuild, redis_dump, backup, busy_backup = medians(
        sync_redis,
        lambda: seconds(cluster.rebuild),
        lambda: with_traffic(cluster.rebuild),
        lambda: seconds(dump_redis),
        lambda: seconds(cluster.back_up),
        lambda: with_traffic(cluster.back_up),
    )
    report("rebuild at 20 gets per second, to an idle rebuild", busy_rebuild, rebuild, "s", 1.5)
    report("backup at 20 gets per second, to an idle backup", busy_backup, backup, "s", 1.5)
    report("idle rebuild, to the full sync of a Redis replica", rebuild, redis_sync, "s", 2)
    report("idle join, to the full sync of a Redis replica", seconds(join), redis_sync, "s", 5)
    report("idle backup, to redis-cli --rdb", backup, redis_dump, "s", 3)


def hints(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Writes keys while a node is down, and waits until the node has them and all hints are gone."""
    cluster = ScaleCluster(options.binary, cleanup)
    keys = options.keys // 10
    with twenty_gets_per_second(cluster):
        with cluster.killed("n2"):
            wait_until("the node is known to be down", lambda: cluster.first.metric("ring_members_unreachable"))
            writing = load(cluster.first.resp_port, range(keys))
            wait_until("all hints are stored", lambda: cluster.first.metric("hints_stored") == keys)
            began = time.monotonic()
        cluster.wait_until_stored("n2", keys)
        caught_up = time.monotonic() - began
        wait_until("all hints are gone", lambda: not cluster.first.metric("hints_stored"))
    report(f"delivery of {keys:,} hints, to the writes", time.monotonic() - began, writing, "s", 2)
    report("catching up after the outage, to the writes", caught_up, writing, "s", 2)


def cpu_us(cluster: ScaleCluster, requests: int, flags: str, command: str) -> float:
    """Returns the CPU time of all nodes for one request of redis-benchmark, in microseconds."""
    before = cluster.cpu_seconds()
    arguments = f"redis-benchmark -p {cluster.first.resp_port} -q -n {requests} {flags} {command}"
    subprocess.run(arguments.split(), check=True, capture_output=True)
    return (cluster.cpu_seconds() - before) / requests * 1e6


def load_cpu_us(cluster: ScaleCluster, numbers: Sequence[int]) -> float:
    """Returns the CPU time of all nodes for writing one of the keys with these numbers, in microseconds."""
    before = cluster.cpu_seconds()
    load(cluster.first.resp_port, numbers)
    return (cluster.cpu_seconds() - before) / len(numbers) * 1e6


def collections(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Writes and reads one random field of a hash with 1,000 fields, and of a hash with 10."""
    cluster = ScaleCluster(options.binary, cleanup)
    connection = Connection(cluster.first.resp_port)
    for size in (10, 1000):
        connection.call("HSET", f"hash{size}", *(word for field in range(size) for word in (f"{field:012}", "value")))

    def cost(size: int, command: str, requests: int) -> Callable[[], float]:
        return lambda: cpu_us(cluster, requests, f"-c 16 -r {size}", command.format(f"hash{size} __rand_int__"))

    large, small = medians(cost(1000, "HSET {} value", 2000), cost(10, "HSET {} value", 20_000))
    report("CPU of HSET with 1,000 fields, to 10 fields", large, small, "µs", 14)
    large, small = medians(cost(1000, "HGET {}", 20_000), cost(10, "HGET {}", 50_000))
    report("CPU of HGET with 1,000 fields, to 10 fields", large, small, "µs", 4)


def experiments(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Simulates the same requests on more and more keys, and then two consistency levels at once."""
    directory = cleanup.enter_context(tempfile.TemporaryDirectory())

    def cpu_seconds(flags: str) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        arguments = f"experiment run quiet --nodes 5 --duration 60s {flags}".split()
        subprocess.run([options.binary, *arguments], cwd=directory, check=True, capture_output=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    def cost(records: int) -> Callable[[], float]:
        return lambda: cpu_seconds(f"--consistency one --records {records}")

    few, many, million = medians(cost(256), cost(65_535), cost(1_000_000))
    report("CPU of an experiment with 65,535 keys, to 256 keys", many, few, "s", 1.5)
    report("CPU of an experiment with a million keys, to 256 keys", million, few, "s", 3)
    began = time.monotonic()
    cpu = cpu_seconds("--consistency one,quorum")
    report("duration of two consistency levels, to their CPU time", time.monotonic() - began, cpu, "s", 0.6)


def python(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Measures the CPU time of the Python client."""
    import python_client

    costs = python_client.measure(ScaleCluster(options.binary, cleanup, size=1).first.http_address)
    report("Python's CPU per get with 64 asyncio tasks, to one task", costs.many_tasks_us, costs.one_task_us, "µs", 1)
    report("Python's CPU per blocking get, to http.client", costs.blocking_us, costs.http_client_us, "µs", 2.5)


def requests(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Sends gets and puts for keys that do not fit into memory, and for 10,000 keys."""
    keys = options.keys * 3 // 2
    small, large = (ScaleCluster(options.binary, cleanup, memory_mib=256) for _ in range(2))
    load(small.first.resp_port, range(10_000))
    insert = load_cpu_us(large, range(keys))

    def get(cluster: ScaleCluster, count: int) -> Callable[[], float]:
        return lambda: cpu_us(cluster, 100_000, f"--dbnum {LWW} -c 64 -r {count}", "GET key:__rand_int__")

    def put(cluster: ScaleCluster, count: int) -> Callable[[], float]:
        return lambda: load_cpu_us(cluster, random.choices(range(count), k=100_000))

    large_get, small_get, large_put, small_put = medians(
        get(large, keys), get(small, 10_000), put(large, keys), put(small, 10_000)
    )
    report(f"CPU of a get with {keys:,} keys in 256 MiB, to 10,000 keys", large_get, small_get, "µs", 3)
    report(f"CPU of a put with {keys:,} keys in 256 MiB, to 10,000 keys", large_put, small_put, "µs", 2)
    report("CPU of an insert up to that size, to a put with 10,000 keys", insert, small_put, "µs", 2)


def latency(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Rebuilds a node and takes a backup while clients use 1 %, 50 % and 100 % of the cluster's capacity."""
    cluster = loaded_cluster(options, cleanup)
    cluster.command("bucket create clients")

    def bench(flags: str) -> list[dict]:
        """Runs the clients for one interval, and returns the results of their gets and their puts."""
        arguments = f"--json --bucket clients --records {CLIENT_KEYS} --clients 64 --duration {INTERVAL} {flags}"
        results = json.loads(cluster.command(f"cluster bench {arguments}"))
        if failed := results["get"]["failed"] + results["put"]["failed"]:
            cluster.fail(f"{failed} operations failed")
        return [results["get"], results["put"]]

    def p99_ms(flags: str) -> float:
        return max(results["p99_ms"] or 0 for results in bench(flags))

    def start_rebuild() -> Callable[[], object]:
        # The clients start after the kill, which would fail their requests to that node.
        cluster.restart("n2", wipe=True)
        cluster.wait_until_stored("n2", 1)
        return lambda: cluster.wait_until_rebuilt("n2", options.keys)

    capacity = statistics.median(sum(results["per_second"] for results in bench("")) for _ in range(TURNS))
    print(f"capacity: {capacity:.0f} operations per second; the p99 is that of the median interval of {INTERVAL}")
    background = cleanup.enter_context(ThreadPoolExecutor())
    for percent in (1, 50, 100):
        flags = f"--rate {capacity * percent / 100:.0f}" if percent < 100 else ""
        for name, start in [("rebuild", start_rebuild), ("backup", lambda: cluster.back_up)]:
            normal = [p99_ms(flags) for _ in range(TURNS)]
            work = background.submit(seconds, start())
            during = [p99_ms(flags)]
            while not work.done():
                during.append(p99_ms(flags))
            normal += [p99_ms(flags) for _ in range(TURNS)]
            label = f"p99 during a {name} of {work.result():.0f} s at {percent} % load, to its normal value"
            report(label, statistics.median(during), statistics.median(normal), "ms", 2 if percent > 1 else None)
            print(
                f"  worst interval: {max(during):.3g} ms of {len(during)}, normally {max(normal):.3g} ms of {len(normal)}"
            )


def distance(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Rebuilds a node over a round trip of 50 ms. The relays that add the delay take CPU time too."""
    near = loaded_cluster(options, cleanup)
    round_trip = multiprocessing.Value("d", 0)
    far = loaded_cluster(options, cleanup, round_trip=round_trip)
    round_trip.value = 0.05
    over_link, on_loopback = medians(lambda: seconds(far.rebuild), lambda: seconds(near.rebuild))
    report("rebuild over a round trip of 50 ms, to the loopback interface", over_link, on_loopback, "s", 2)


def lifecycle(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Loads, rebuilds, backs up and restores all keys, kills both sides of the rebuild, and verifies every key."""

    @contextmanager
    def phase(name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        print(f"{name}: {time.monotonic() - began:.0f} s", flush=True)

    keys = options.keys
    with phase(f"load {keys:,} keys"):
        cluster = loaded_cluster(options, cleanup)
    with phase("rebuild, with the receiver and then a sender killed"):
        cluster.restart("n2", wipe=True)
        for victim, thirds in [("n2", 1), ("n1", 2)]:
            cluster.wait_until_stored("n2", keys * thirds // 3)
            cluster.restart(victim)
        cluster.wait_until_rebuilt("n2", keys)
        cluster.wait_until_stable()
    repair = json.loads(cluster.run(f"cluster repair --json --connect {cluster.nodes['n2'].address}"))
    if repair["keys_sent"] or repair["keys_received"]:
        cluster.fail(f"the rebuilt node differs from its peers: {repair}")
    with phase("back up"):
        backup = cluster.back_up()
    target = ScaleCluster(options.binary, cleanup, size=1)
    with phase("restore into one node"):
        target.command(f"cluster restore {backup}")
    with phase("verify every key"):
        verify(target.first.resp_port, range(keys))
    report(
        "peak memory of a node, to --memory", max(cluster.peak_mib(), target.peak_mib()), cluster.memory_mib, "MiB", 1
    )


def deletes(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Measures the memory of nodes that retain the deletes of all keys, and then purge them."""
    cluster = ScaleCluster(options.binary, cleanup, memory_mib=128)
    batches = [range(options.keys)[start : start + 250] for start in range(0, options.keys, 250)]
    with ThreadPoolExecutor(32) as pool:
        deleting = seconds(lambda: list(pool.map(partial(put_and_delete, cluster.first.http_address), batches)))
    cluster.restart("n2")
    cluster.wait_for_metric("storage_retained_deletes", options.keys)
    resident = max(node.resident_mib() for node in cluster.nodes.values())
    report("memory with all deletes retained, to --memory", resident, cluster.memory_mib, "MiB", 1)
    cluster.command("bucket set default --delete-retention 10s")
    purging = seconds(lambda: cluster.wait_for_metric("storage_keys", 0))
    report("purging the deletes, to writing and deleting the keys", purging, deleting, "s", None)
    report("peak memory while deleting and purging, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)


def expiries(options: argparse.Namespace, _cleanup: ExitStack) -> None:
    """Measures the memory of nodes on which a fifth of the keys expire while a replica is down."""
    keys = options.keys // 5
    resident = {}
    for ttl, expired in [("off", 0), ("1s", keys)]:
        with ExitStack() as turn:
            cluster = ScaleCluster(options.binary, turn, memory_mib=64)
            cluster.command(f"bucket set lww --ttl {ttl}")
            with cluster.killed("n2"):
                load(cluster.first.resp_port, range(keys))
                cluster.first.wait_for_metric("storage_tombstones", expired)
                resident[ttl] = cluster.first.resident_mib()
            cluster.wait_for_metric("storage_keys", keys - expired)
            report(f"peak memory with --ttl {ttl}, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)
    report("memory with expired keys, to keys without a TTL", resident["1s"], resident["off"], "MiB", None)


def idle_costs(cluster: ScaleCluster) -> tuple[float, float]:
    """Returns the CPU use of an idle cluster in percent, and the p99 of 1,000 small requests per second in ms."""
    before = cluster.cpu_seconds()
    elapsed = seconds(lambda: time.sleep(20))
    cpu_percent = 100 * (cluster.cpu_seconds() - before) / elapsed
    return cpu_percent, small_p99_ms(cluster)


def small_p99_ms(cluster: ScaleCluster) -> float:
    results = json.loads(cluster.command("cluster bench --json --records 2000 --rate 1000 --consistency one"))
    return max(results["get"]["p99_ms"], results["put"]["p99_ms"])


def store_large_values(options: argparse.Namespace, cleanup: ExitStack, count: int, kib: int) -> ScaleCluster:
    """Reports what large values cost a single node that does not use them."""
    cluster = ScaleCluster(options.binary, cleanup, size=1, replication_factor=2)
    empty_cpu, empty_p99 = idle_costs(cluster)
    cluster.load_large(count, kib << 10)
    cluster.wait_until_compacted()
    cpu, p99 = idle_costs(cluster)
    report(f"p99 of small requests beside {count:,} x {kib} KiB, to an empty node", p99, empty_p99, "ms", 2)
    report(f"idle CPU with {count:,} x {kib} KiB, to an empty node", cpu, max(empty_cpu, 0.05), "%", None)
    return cluster


def documents(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Sends small requests to one node that stores 12,000 values of 100 KiB."""
    store_large_values(options, cleanup, 12_000, 100)


def mixed(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Stores small keys and 4,000 x 1 MiB on a node with 512 MiB of memory, copies them to a peer, and backs up."""
    count = 4000
    cluster = store_large_values(options, cleanup, count, 1024)

    def copy() -> None:
        cluster.add("n1")
        cluster.wait_until_rebuilt("n1", cluster.first.metric("storage_keys"))

    for name, action in [("rebuild", copy), ("backup", lambda: cluster.back_up().unlink())]:
        cluster.wait_until_compacted()
        before = cluster.first.io_mib("rchar")
        report(f"duration of a {name}, to one second for each 100 MiB", seconds(action), count / 100, "s", None)
        report(f"bytes that a {name} reads, to the data", cluster.first.io_mib("rchar") - before, count, "MiB", 1.5)
    report("peak memory of a node, to --memory", cluster.peak_mib(), cluster.memory_mib, "MiB", 1)


def loaded(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Sends small requests to a node that has just stored 4,000 x 1 MiB, and to an empty node beside it."""
    clusters = [ScaleCluster(options.binary, cleanup, size=1) for _ in range(2)]
    clusters[0].load_large(4000, MIB)
    with ThreadPoolExecutor() as pool:
        full, empty = pool.map(small_p99_ms, clusters)
    report("p99 of small requests just after a load, to an empty node", full, empty, "ms", 3)


def connections(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Sends gets and puts for cached keys to a node with one gateway thread, over 255 Redis connections and over one."""
    cluster = ScaleCluster(options.binary, cleanup, size=1)
    load(cluster.restart_with_gateway_threads("n0", 1).resp_port, range(10_000))

    def costs_us(clients: int, requests: int) -> list[float]:
        clocks = [time.monotonic, cluster.first.request_thread_seconds, cluster.cpu_seconds]
        before = [clock() for clock in clocks]
        cpu_us(cluster, requests, f"--dbnum {LWW} -c {clients} -r 10000 -d 100", "-t get,set")
        return [(clock() - start) / (2 * requests) * 1e6 for clock, start in zip(clocks, before, strict=True)]

    turns = [[*costs_us(255, 100_000), costs_us(1, 10_000)[0]] for _ in range(TURNS)]
    interval, thread, total, lone = map(statistics.median, zip(*turns, strict=True))
    report("throughput of 255 connections, to one connection", 1e6 / interval, 1e6 / lone, "per s", None)
    report("CPU of the request thread, to all threads", thread, total, "µs", None)
    report("CPU of all threads, to the request thread", total, thread, "µs", None)
    report("time of a lone request, to the CPU of a request under load", lone, total, "µs", None)


def scrub(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Waits for up to an hour until the scrubber has read 4,000 x 1 MiB, of which one value is corrupt."""
    count = 4000
    cluster = ScaleCluster(options.binary, cleanup, size=1)
    cluster.load_large(count, MIB)
    cluster.wait_until_compacted()
    node = cluster.restart("n0")
    began = time.monotonic()
    cluster.wait_until_compacted()
    cluster.corrupt_largest_sstable("n0")
    while node.metric("scrub_rounds_total") == 0:
        print(f"{node.metric('scrub_keys_remaining'):.0f} keys remain", end="  \r", file=sys.stderr)
        time.sleep(5)
    report("duration of a full scrub, to an hour", time.monotonic() - began, 3600, "s", 1)
    if node.metric("storage_corrupt_records_total") == 0:
        cluster.fail("the scrubber did not find the corrupt value")


def removals(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Removes values of 1 MiB from single nodes that store 1,500 of them, while small writes continue."""
    count = 1500
    keys = [f"bench:{number}" for number in range(count)]
    cases: dict[str, Callable[[ScaleCluster], object]] = {
        "deleting all": lambda cluster: cluster.delete(keys),
        "deleting a third": lambda cluster: cluster.delete(keys[::3]),
        "a handoff": lambda cluster: (cluster.add("n1"), cluster.wait_until_stable()),
    }
    clusters = {name: ScaleCluster(options.binary, cleanup, size=1) for name in cases}
    for cluster in clusters.values():
        load(cluster.first.resp_port, range(40_000))
        cluster.load_large(count, MIB)

    def remove_and_measure(name: str) -> None:
        cluster = clusters[name]
        cases[name](cluster)
        cluster.command("cluster bench --records 2000 --rate 200 --duration 2m")
        used = cluster.disk_mib("n0")
        remaining = sum(cluster.first.stores("lww", key) for key in keys)
        report(f"disk 2 min after {name}, to 1.3 x the rest + 128 MiB", used, 1.3 * remaining + 128, "MiB", 1)

    with ThreadPoolExecutor() as pool:
        list(pool.map(remove_and_measure, cases))


def queue(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Lists the first key of a prefix under which all other keys were created and deleted."""
    cluster = ScaleCluster(options.binary, cleanup)
    load(cluster.first.resp_port, [options.keys])

    def listing_ms() -> float:
        before = cluster.cpu_seconds()
        end = time.monotonic() + 3
        listings = 0
        while time.monotonic() < end:
            cluster.spawn(f"list key: --bucket lww --limit 1 --connect {cluster.first.address}").communicate()
            listings += 1
        return (cluster.cpu_seconds() - before) / listings * 1000

    before = listing_ms()
    load(cluster.first.resp_port, range(options.keys))
    cluster.delete([key_of(number).decode() for number in range(options.keys)])
    time.sleep(60)
    report("CPU of a listing a minute after the deletes, to before", listing_ms(), before, "ms", 10)
    if key_of(options.keys).decode() not in cluster.command("list key: --bucket lww --limit 1"):
        cluster.fail("the listing lacks the remaining key")


def overwrites(options: argparse.Namespace, cleanup: ExitStack) -> None:
    """Counts the bytes that one node writes to its disk under a steady load on 20,000 values of 10 KiB."""
    cluster = ScaleCluster(options.binary, cleanup, size=1)
    flags = "--bucket lww --records 20000 --value-bytes 10240 --rate 6000 --duration 1m"
    puts = json.loads(cluster.command(f"cluster bench --json {flags}"))["put"]["per_second"] * 60 + 20_000
    report("bytes written to disk, to the values", cluster.first.io_mib("wchar"), puts * 10240 / MIB, "MiB", None)


DEFAULT_PARTS = [transfers, hints, collections, experiments, python, requests]
OTHER_PARTS = [latency, distance, lifecycle, deletes, expiries, documents, mixed, scrub, removals, queue, overwrites]
MODULES = [partitions, overload, slow_disk, growth, watches]
PARTS = {
    part.__name__: part
    for parts in [DEFAULT_PARTS, OTHER_PARTS, [loaded, connections], *(module.PARTS for module in MODULES)]
    for part in parts
}


def main() -> None:
    descriptions = "".join(f"\n  {name:<13}{part.__doc__}" for name, part in PARTS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"parts:{descriptions}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="a release build of chinwag")
    parser.add_argument("parts", nargs="*", metavar="part", help="the parts to run (default: the first six)")
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (default: a million)")
    parser.add_argument("--cores", type=float, default=0.1, help="the cores of each overloaded node (default: 0.1)")
    parser.add_argument("--baseline", type=Path, help="another build, which runs each part first, for comparison")
    options = parser.parse_intermixed_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part {unknown.pop()}; choose from {', '.join(PARTS)}")
    for part in [PARTS[name] for name in options.parts] or DEFAULT_PARTS:
        for binary in filter(None, [options.baseline, options.binary]):
            print(f"{part.__name__} with {binary}", flush=True)
            with ExitStack() as cleanup:
                part(argparse.Namespace(binary=binary.resolve(), keys=options.keys, cores=options.cores), cleanup)
        for (label, unit), figures in list(FIGURES.items()):
            if options.baseline and len(figures) == 2 and figures[0]:
                report(f"{label.rpartition(', to ')[0]}, to the baseline", figures[1], figures[0], unit, None)
        FIGURES.clear()


if __name__ == "__main__":
    main()
