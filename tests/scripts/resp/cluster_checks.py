"""Checks failover, contended conditional writes and the number of connections on three chinwag nodes."""

import resource
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from unittest import TestCase

from .servers import DATABASES, Connection, RespCluster, argument_parser, wait_until

RESUME_SECONDS_MAX = 5
CONTENDED_KEYS = 100
CONNECTIONS = 5000
SOFT_FILE_LIMIT = 1024

SENTINEL_CLIENT = Path(__file__).with_name("sentinel_client")
SENTINEL_CLIENTS = {
    "redis-py": [sys.executable, f"{SENTINEL_CLIENT}.py"],
    "ioredis": ["node", f"{SENTINEL_CLIENT}.js", "ioredis"],
    "node-redis": ["node", f"{SENTINEL_CLIENT}.js", "node-redis"],
}

check = TestCase()


def failover_seconds(cluster: RespCluster, program: list[str], database: int) -> list[float]:
    """Twice kills and restarts the node that a client uses. Returns the times until its next write."""
    log = Path(cluster.directory, "ports")

    def node_in_use() -> int:
        return cluster.ports.index(int(log.read_text().split()[-1]))

    def fail_over() -> float:
        node, start = node_in_use(), time.monotonic()
        cluster.kill(node)
        wait_until("the client writes through another node", lambda: node_in_use() != node)
        seconds = time.monotonic() - start
        cluster.restart(node)
        return seconds

    command = [*program, str(database), *map(str, cluster.ports)]
    with log.open("w") as output, subprocess.Popen(command, stdout=output) as client:
        try:
            wait_until("the client writes", lambda: log.stat().st_size > 0)
            return [fail_over(), fail_over()]
        finally:
            client.kill()


def failover(binary: Path, cleanup: ExitStack) -> None:
    cluster = RespCluster(binary, cleanup)
    cluster.create_databases()
    times = []
    for kind in ("typed", "register"):
        for name, program in SENTINEL_CLIENTS.items():
            first, second = failover_seconds(cluster, program, DATABASES[kind])
            print(f"{name}, {kind}: resumed after {first:.2f} s and {second:.2f} s", flush=True)
            times += [first, second]
    check.assertLessEqual(max(times), RESUME_SECONDS_MAX)


def contention(binary: Path, cleanup: ExitStack) -> None:
    cluster = RespCluster(binary, cleanup)
    cluster.replace_default_database(cluster.suggested_command())
    clients = [Connection(port) for port in cluster.ports * 2]

    def acquire(key: str, client: int) -> bool:
        return bool(clients[client].call("SET", key, str(client), "NX", "EX", "600") == "OK")

    with ThreadPoolExecutor(len(clients)) as pool:
        for key in (f"lock:{index}" for index in range(CONTENDED_KEYS)):
            attempts = [pool.submit(acquire, key, client) for client in range(len(clients))]
            winners = [str(client) for client, attempt in enumerate(attempts) if attempt.result()]
            check.assertEqual(winners, [clients[0].call("GET", key)], key)
            check.assertIn(int(clients[1].call("TTL", key)), range(590, 601), key)
    print(f"each of {CONTENDED_KEYS} keys had one winner among {len(clients)} clients")


def connections(binary: Path, cleanup: ExitStack) -> None:
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The nodes inherit the low limit.
    resource.setrlimit(resource.RLIMIT_NOFILE, (SOFT_FILE_LIMIT, hard_limit))
    cluster = RespCluster(binary, cleanup)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    clients = []
    for index in range(CONNECTIONS):
        clients.append(Connection(cluster.ports[0]))
        clients[-1].call("SET", f"key:{index}", str(index))
    for index, client in enumerate(clients):
        check.assertEqual(client.call("GET", f"key:{index}"), str(index))
    check.assertIn(f"connected_clients:{CONNECTIONS}", clients[0].call("INFO", "clients").split())
    print(f"one node served {CONNECTIONS} connections with a hard open-file limit of {hard_limit}")


CHECKS = {"failover": failover, "contention": contention, "connections": connections}


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=CHECKS, default=list(CHECKS), help="the checks to run")
    options = parser.parse_args()
    for name in options.only:
        with ExitStack() as cleanup:
            CHECKS[name](options.binary, cleanup)


if __name__ == "__main__":
    main()
