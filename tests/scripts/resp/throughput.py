"""Compares the throughput of the Redis protocol with that of the native protocol and of Redis.

All cases use 64 clients without pipelining, uniformly chosen keys and 100-byte values. Chinwag runs on three
nodes at quorum. redis-benchmark connects to one node, whereas the native client routes each request to a
replica. The Redis primary appends to a log that it syncs every second, and replies without waiting for its
two replicas.
"""

import csv
import json
import statistics
import subprocess
import sys
from contextlib import ExitStack
from functools import partial

from .servers import DATABASES, Connection, RespCluster, argument_parser, start_reference, wait_until

CLIENTS = 64
VALUE_BYTES = 100
KEYS = 4000
# SET comes first, so that GET finds values.
ROWS = [("lww", "set"), ("lww", "get"), ("typed", "set"), ("typed", "get"), ("typed", "incr")]


def redis_benchmark(port: int, database: int, test: str, requests: int) -> float:
    flags = (
        f"-p {port} --dbnum {database} -t {test} -n {requests} -c {CLIENTS} -r {KEYS} -d {VALUE_BYTES} --csv"
    )
    result = subprocess.run(["redis-benchmark", *flags.split()], capture_output=True, text=True, check=False)
    if result.returncode != 0:
        sys.exit(f"redis-benchmark {flags} failed: {result.stderr}")
    [row] = csv.DictReader(result.stdout.splitlines())
    return float(row["rps"])


def native(cluster: RespCluster, test: str, seconds: int) -> float:
    operation, reads = ("get", 1) if test == "get" else ("put", 0)
    command = f"""cluster bench --connect {cluster.addresses[0]} --bucket lww --json --duration {seconds}s
        --clients {CLIENTS} --records {KEYS} --value-bytes {VALUE_BYTES} --reads {reads}"""
    result = json.loads(cluster.run(command))[operation]
    if result["failed"]:
        cluster.fail(f"{result['failed']} operations failed")
    return float(result["per_second"])


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="repetitions, of which the median is reported")
    parser.add_argument(
        "--requests", type=int, default=100_000, help="requests in each run of redis-benchmark"
    )
    parser.add_argument("--seconds", type=int, default=3, help="duration of each run of the native client")
    options = parser.parse_args()
    with ExitStack() as cleanup:
        cluster = RespCluster(options.binary, cleanup)
        cluster.create_databases()
        start_redis = partial(start_reference, "redis-server", cleanup, "--appendonly", "yes")
        primary = start_redis()
        for _ in range(2):
            start_redis("--replicaof", "127.0.0.1", str(primary))
        wait_until(
            "the replicas are online", lambda: Connection(primary).call("INFO").count("state=online") == 2
        )

        print(subprocess.check_output(["redis-server", "--version"], text=True))
        print("| command | ops/s | native ops/s (ratio) | Redis ops/s (ratio) |\n|---|--:|--:|--:|")
        for kind, test in ROWS:
            cases = {
                "resp": partial(redis_benchmark, cluster.ports[0], DATABASES[kind], test, options.requests),
                "redis": partial(redis_benchmark, primary, 0, test, options.requests),
            }
            if kind == "lww":
                cases["native"] = partial(native, cluster, test, options.seconds)
            rounds = [{name: measure() for name, measure in cases.items()} for _ in range(options.rounds)]
            rates = {name: statistics.median(results[name] for results in rounds) for name in cases}
            cells = {name: f"{rate:,.0f} ({rates['resp'] / rate:.2f})" for name, rate in rates.items()}
            row = [
                f"{test.upper()}, {kind}",
                f"{rates['resp']:,.0f}",
                cells.get("native", ""),
                cells["redis"],
            ]
            print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
