#!/usr/bin/env python3
"""Starts real deployments on loopback, and checks `chinwag lag` against answers that are known without it."""

import argparse
import shlex
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import checks
import discovery_checks
from couchdb_deployment import CouchDb
from deployment import Deployment
from discovery_checks import balancer_is_bypassed, reader_endpoint
from etcd_deployment import Etcd
from lab import Failure, Lab
from mongodb_deployment import MongoDB
from mysql_deployments import MariaDb, MySql, database_name, no_errant_transactions, textual_read_only
from postgres_deployments import (
    PgBouncer,
    Pgpool,
    Postgres,
    backup_on_standby,
    pooled_experiment,
    publication,
    refusal,
    restored_copy,
    schema_name,
    standby_url,
)
from redis_deployments import Cluster, Redis, Sentinel
from runner import Runner

Start = Callable[[Lab], Deployment]


def complete(start: Start, *own: checks.Check) -> tuple[Start, list[checks.Check]]:
    return start, [*checks.ALL, *own, *discovery_checks.all_of(start)]


# CI runs `pgbouncer`, `sentinel` and `mariadb-queries`. Their discovery is checked in `postgres`,
# `valkey-sentinel` and `mariadb`.
DEPLOYMENTS: dict[str, tuple[Start, list[checks.Check]]] = {
    "postgres": complete(
        Postgres, standby_url, backup_on_standby, publication, restored_copy, reader_endpoint
    ),
    "pgbouncer": (PgBouncer, [*checks.ALL, pooled_experiment, schema_name]),
    "pgpool": (Pgpool, [refusal]),
    "redis": complete(partial(Redis, program="redis-server"), reader_endpoint),
    "sentinel": (partial(Sentinel, program="redis-server"), checks.ALL),
    "cluster": complete(partial(Cluster, program="redis-server"), reader_endpoint),
    "valkey": complete(partial(Redis, program="valkey-server"), reader_endpoint),
    "valkey-sentinel": complete(partial(Sentinel, program="valkey-server")),
    "valkey-cluster": complete(partial(Cluster, program="valkey-server"), reader_endpoint),
    "mongodb": complete(MongoDB, balancer_is_bypassed),
    "etcd": complete(Etcd, balancer_is_bypassed),
    "mysql": complete(MySql, reader_endpoint, no_errant_transactions),
    "mariadb": complete(MariaDb, reader_endpoint, no_errant_transactions),
    "mariadb-queries": (MariaDb, [database_name, textual_read_only]),
    "couchdb": complete(CouchDb, balancer_is_bypassed),
}


def duration(text: str) -> float:
    return float(text[:-1]) * (1, 60, 3600)["smh".index(text[-1])]


def check(name: str, options: argparse.Namespace) -> bool:
    start, selected = DEPLOYMENTS[name]
    if options.soak:
        selected = [partial(checks.soak, seconds=options.soak)]
    with Lab() as lab:
        try:
            store = start(lab)
            store.settle()
            runner = Runner(options.binary, store, options.any_speed)
            checks.set_up(runner)
            if options.serve:
                print(shlex.join([options.binary, "lag", store.url(), "--tls-ca", lab.ca]), flush=True)
                signal.pause()
            for step in [*selected, checks.no_harm]:
                step(runner)
            return not runner.failures
        except Failure as failure:
            for server in lab.servers:
                print(f"--- {server.log.name}", *server.log.read_text().splitlines()[-5:], sep="\n")
            print(f"FAIL {failure}")
            return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda path: str(Path(path).resolve()), help="the chinwag program")
    parser.add_argument("deployments", nargs="*", help=f"by default, all of: {', '.join(DEPLOYMENTS)}")
    parser.add_argument("--any-speed", action="store_true", help="omit the bounds that need an idle machine")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--serve", action="store_true", help="print the command for a deployment, and wait")
    mode.add_argument("--soak", type=duration, metavar="TIME", help="repeat failovers, for example for 30m")
    options = parser.parse_intermixed_args()
    if unknown := set(options.deployments) - set(DEPLOYMENTS):
        parser.error(f"unknown deployments: {', '.join(unknown)}")
    if options.serve and len(options.deployments) != 1:
        parser.error("--serve needs exactly one deployment")
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda number, _: sys.exit(128 + number))

    failed = []
    for name in options.deployments or DEPLOYMENTS:
        print(f"== {name}")
        start = time.monotonic()
        if not check(name, options):
            failed.append(name)
        print(f"== {name} took {time.monotonic() - start:.0f} s\n")
    if failed:
        sys.exit(f"Failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
