"""Checks that chinwag finds the right servers, changes no schema, and claims no more than it has observed."""

import itertools
import math
from collections.abc import Callable
from functools import partial

from checks import LISTEN, NOT_MEASURED, Check, measure, planted, row, set_up
from deployment import Deployment
from lab import HOSTS, Lab, wait_until
from relay import Route
from runner import Run, Runner


def experiment(runner: Runner, url: str) -> Run:
    flags = "--out run --duration 3s --rate 40 --records 4 --clients 6 --timeout 10s"
    flags += f" --consistency {runner.store.read_level}"
    return runner.run("experiment", "run", "--store", url, *flags.split())


def shared_discovery(runner: Runner) -> None:
    store = runner.store
    with planted(runner, store.link, 3):
        run = experiment(runner, store.url())
    if store.others:
        runner.expect(
            "experiment on several shards is rejected", "do not support Redis Cluster" in run.output(), True
        )
        return
    runner.expect("experiment with one address, exit code", run.process.returncode, 0)
    runner.expect("  nodes", run.report()["configuration"]["nodes"], 3)
    stale = run.report()["stale"]["count"]
    runner.expect("  stale reads", stale, "at least 1", stale >= 1)


def no_ddl(runner: Runner) -> None:
    store = runner.store
    if (before := store.schema_changes()) is None:
        return
    codes = [run.process.returncode for run in (measure(runner), experiment(runner, store.url()))]
    runner.expect("measurement and experiment, exit codes", codes, [0, 0])
    runner.expect("  server's count of schema changes", store.schema_changes(), before)


def misleading_addresses(runner: Runner, start: Callable[[Lab], Deployment]) -> None:
    """Makes the target's address lead elsewhere. The other deployment accepts the same login."""
    store = runner.store
    with Lab(credentials=store.lab) as lab:
        other = start(lab)
        other.settle()
        set_up(Runner(runner.binary, other, runner.any_speed))
        for what, node in (
            ("another deployment's replica", other.spare),
            ("another deployment's primary", other.primary),
            ("the other replica", store.spare),
        ):
            with store.redirected((node.host, node.port)), runner.start("lag", store.url(), *LISTEN) as run:
                wait_until("chinwag has written", partial(has_written, run))
                runner.expect(f"address of {what}, data in the other deployment", list(other.run_data()), [])
                run.process.terminate()
                runner.finish(run)
            runner.expect(
                "  writes to the URL's server", store.primary_name() in run.report()["primaries"], True
            )
            runner.expect("  exit code", run.process.returncode, NOT_MEASURED)


def has_written(run: Run) -> bool:
    """The writes span more than one discovery."""
    return run.metrics()['writes_total{outcome="acknowledged"}'] >= 15


def distant_replica(runner: Runner) -> None:
    store = runner.store
    with planted(runner, store.link, 0.05), planted(runner, store.replies, 0.1, both_ways=True):
        run = measure(runner, "--max-lag", "10ms")
    is_named = f"the lag of {store.target.name}" in run.output()
    runner.expect("replica 50 ms behind and 100 ms away fails a limit of 10 ms", is_named, True)
    resolution = row(run, store.target).get("resolution_ms") or math.nan
    runner.expect("  resolution, ms", resolution, "at least 200", resolution >= 200)


def frozen_replica(runner: Runner) -> None:
    with planted(runner, runner.store.link, math.inf):
        run = measure(runner)
    runner.expect("replica that shows no write, exit code", run.process.returncode, NOT_MEASURED)


def start_balancer(store: Deployment) -> str:
    """Returns an address whose connections go to the spare and to the target in turn."""
    servers = itertools.cycle([(store.spare.host, store.spare.port), store.target_server])
    host, port = HOSTS[8], store.lab.port()
    store.lab.relay((host, port), lambda _: Route(next(servers)))
    return f"{host}:{port}"


def reader_endpoint(runner: Runner) -> None:
    """Hides the delayed replica, so that only the endpoint leads to that replica."""
    store = runner.store
    endpoint = start_balancer(store)
    with store.redirected((HOSTS[8], store.lab.port())), planted(runner, store.link, 3):
        run = measure(runner, "--max-lag", "1s", further_nodes=(endpoint,))
        rejected = experiment(runner, store.url(endpoint))
    runner.expect("delayed replica behind an endpoint, exit code", run.process.returncode, 5)
    errors = [replica["error"] for replica in run.replicas().values()]
    runner.expect("  errors of the replicas", errors, [None] * len(store.replicas()))
    found = [(it["address"], it["servers"]) for it in run.report().get("endpoints", [])]
    runner.expect("  endpoints and their servers", found, [(endpoint, 2)])
    runner.expect("  experiment is rejected", "experiments do not support" in rejected.output(), True)


def balancer_is_bypassed(runner: Runner) -> None:
    """Applies to the stores whose members advertise their own addresses."""
    store = runner.store
    run = measure(runner, further_nodes=(start_balancer(store),))
    expected = sorted(node.name for node in store.replicas())
    runner.expect("replicas with a load balancer in the URL", sorted(run.replicas()), expected)


def member_without_reads(runner: Runner) -> None:
    store = runner.store
    if (addresses := store.add_member_without_reads()) is None:
        return
    runner.before = store.bystander()
    run = measure(runner)
    runner.expect("member that serves no reads, exit code", run.process.returncode, 0)
    runner.expect("  members that do not count", len(run.report().get("excluded", [])), 1)
    runner.expect("  experiment, exit code", experiment(runner, store.url(*addresses)).process.returncode, 0)


def application_urls(runner: Runner) -> None:
    for url in runner.store.application_urls():
        run = runner.run("lag", url, "--duration", "2s", "--timeout", "30s")
        codes = [run.process.returncode, experiment(runner, url).process.returncode]
        runner.expect(f"{url.partition(':/')[0]} URL, exit codes of both commands", codes, [0, 0])


def all_of(start: Callable[[Lab], Deployment]) -> list[Check]:
    """Returns the checks for the deployment that `start` creates. The last check adds a permanent member."""
    misleading = partial(misleading_addresses, start=start)
    return [
        no_ddl,
        misleading,
        shared_discovery,
        distant_replica,
        frozen_replica,
        application_urls,
        member_without_reads,
    ]
