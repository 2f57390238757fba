#!/usr/bin/env python3
"""Checks that experiments find the known staleness of real stores, and raise no false alarms.

Exits with 1 if a check fails. docs/reference/store-adapters.md lists the required programs.
"""

import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

import redis

from runs import SERVERS, WORKLOAD, Chinwag, Run, RunFailed, argument_parser, version

MIN_READS = 250
MIN_READS_AFTER_FAULTS = 100
STEADY = f"{WORKLOAD} --rate 30"
PROBES = "--workload probe --probe-until 0s --records 32 --clients 12 --rate 30"
# A PostgreSQL standby usually replays a commit before the next read arrives.
FREQUENT_PROBES = "--workload probe --probe-until 0s --records 32 --clients 12 --rate 120"
Verdict = tuple[bool, str]


def stale(run: Run) -> Verdict:
    return run.summary["stale"]["count"] > 0, "must find stale reads"


def fresh(run: Run) -> Verdict:
    reads = run.summary["stale"]
    return reads["count"] == 0 and reads["n"] >= MIN_READS, "must find no stale read"


def fresh_and_recovered(run: Run) -> Verdict:
    """Also requires reads after the last fault, because a store that stays down is never stale."""
    healed = run.summary["events"][-1]["at"]
    count = sum(
        op["kind"] == "get" and op["outcome"] == "ok" and op["sent"] > healed for op in run.operations()
    )
    return (
        fresh(run)[0] and count >= MIN_READS_AFTER_FAULTS,
        f"must find no stale read, and must serve reads after the faults (found {count})",
    )


def late_put(run: Run) -> Verdict:
    """Requires a put that timed out, and then overwrote a put that was sent after the timeout."""
    operations = run.operations()
    puts = {put["value"]: put for put in operations if put["kind"] == "put"}
    late = {
        put["id"]
        for read in operations
        for returned in read.get("returned", [])
        if (put := puts.get(returned.get("value"))) and "unknown" in put["outcome"]
        for newer in puts.values()
        if newer["key"] == put["key"] and newer["outcome"] == "ok"
        if put["done"] < newer["sent"] and newer["done"] < read["sent"]
    }
    return bool(late), f"must read puts that were applied after their timeout (found {len(late)})"


def interrupted_wait(run: Run) -> Verdict:
    count = sum("UNBLOCKED" in str(operation["outcome"]) for operation in run.operations())
    return count > 0 and fresh(run)[0], f"must interrupt WAIT (found {count}) and find no stale read"


@dataclass(frozen=True)
class Check:
    store: str
    scenario: str
    read: str
    write: str
    expectation: Callable[[Run], Verdict]
    flags: str = STEADY


CHECKS = [
    Check("postgres", "no-faults", "standby", "on", stale, FREQUENT_PROBES),
    Check("postgres", "no-faults", "standby", "remote_apply", fresh, FREQUENT_PROBES),
    Check("postgres", "no-faults", "primary", "on", fresh, FREQUENT_PROBES),
    Check("postgres", "crashes-and-partition", "primary", "on", fresh_and_recovered),
    Check("mongodb", "no-faults", "local", "majority", stale, PROBES),
    Check("mongodb", "no-faults", "majority", "majority", stale, PROBES),
    Check("mongodb", "crashes-and-partition", "linearizable", "majority", fresh_and_recovered),
    Check("nats", "slow-replica", "direct", "majority", stale, PROBES),
    # In the default workload, a client reads before it writes, so a disconnected client would rarely write.
    Check("nats", "follower-crash", "leader", "majority", late_put, f"{STEADY} --workload a"),
    Check("garage", "slow-replica", "degraded", "degraded", stale, PROBES),
    Check("garage", "crashes-and-partition", "consistent", "consistent", fresh_and_recovered),
    Check("valkey", "slow-replica", "one", "one", stale),
    Check("valkey", "failover", "quorum", "all", interrupted_wait),
]


def wait_until(goal: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        with suppress(redis.ConnectionError):
            if condition():
                return
        time.sleep(0.01)
    raise RunFailed(f"timed out waiting until {goal}")


@contextmanager
def valkey_server(*options: str) -> Iterator[int]:
    """Runs a server, and yields its port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    command = ["valkey-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *options]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            yield port
        finally:
            server.kill()


def run_failover(chinwag: Chinwag, check: Check) -> Run:
    """Demotes a Valkey primary while writes wait for a replica. Scenarios have no action for a failover."""
    with ExitStack() as stack:
        ports = [stack.enter_context(valkey_server("--repl-diskless-sync-delay", "0"))]
        for _ in range(2):
            ports.append(stack.enter_context(valkey_server("--replicaof", "127.0.0.1", str(ports[0]))))
        primary, successor, follower = (redis.Redis("127.0.0.1", port) for port in ports)
        wait_until("the replicas are ready", lambda: primary.set("ready", 1) and primary.wait(2, 100) == 2)
        url = "valkey://" + ",".join(f"127.0.0.1:{port}" for port in ports)
        pool = stack.enter_context(ThreadPoolExecutor())
        run = pool.submit(chinwag.run, url, "no-faults", check.read, check.write, check.flags)
        wait_until("the workload writes", lambda: primary.dbsize() > 6)
        follower.replicaof("NO", "ONE")
        wait_until("writes wait for the detached replica", lambda: primary.info()["blocked_clients"] >= 5)
        successor.replicaof("NO", "ONE")
        for server in (primary, follower):
            server.replicaof("127.0.0.1", ports[1])
        return run.result()


def verify(chinwag: Chinwag, check: Check) -> bool:
    title = f"{check.store}, {check.scenario}, read {check.read}, write {check.write}"
    try:
        if check.scenario == "failover":
            run = run_failover(chinwag, check)
        else:
            run = chinwag.run(check.store, check.scenario, check.read, check.write, check.flags)
    except RunFailed as error:
        print(f"FAILED {title}: {error}", flush=True)
        return False
    passed, requirement = check.expectation(run)
    passed = passed and not run.violations()
    reads = run.summary["stale"]
    print(
        f"{'ok    ' if passed else 'FAILED'} {title}: {requirement}\n"
        f"       {reads['count']} of {reads['n']} reads stale, {run.summary['unknown']} unknown outcomes, "
        f"violations: {', '.join(run.violations()) or 'none'}\n"
        f"       {run.directory}",
        flush=True,
    )
    return passed


def main() -> None:
    stores = sorted({check.store for check in CHECKS})
    parser = argument_parser(__doc__)
    parser.add_argument("--stores", nargs="+", choices=stores, default=stores, help="default: all")
    arguments = parser.parse_args()
    chinwag = Chinwag(arguments.binary, arguments.out)
    print(", ".join(f"{store} {version(SERVERS[store])}" for store in arguments.stores), flush=True)
    results = [verify(chinwag, check) for check in CHECKS if check.store in arguments.stores]
    print(f"{sum(results)} of {len(results)} checks passed")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
