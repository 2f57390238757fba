"""The checks that apply to every deployment."""

import math
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from glob import glob
from pathlib import Path

from deployment import Node
from lab import PATIENCE_SECONDS, Failure, wait_until
from relay import Delay
from runner import Json, Run, Runner

Check = Callable[[Runner], None]
NOT_MEASURED = 4
SOAK_FAILOVERS_MIN = 20  # Single samples of the memory differ by more than the tolerance.
LISTEN = ("--listen", "127.0.0.1:0")


def set_up(runner: Runner, url: str | None = None) -> None:
    """Follows the hint of one run. The login has no other privileges, so the later checks test that hint."""
    if not runner.store.needs_setup:
        return
    with runner.start("lag", url or runner.store.url()) as run:
        runner.expect("before the setup, exit code", run.process.wait(PATIENCE_SECONDS), 2)
    if "hint: as an administrator" not in run.output():
        raise Failure(f"chinwag printed no statements: {run.output()}")
    runner.store.follow_hint(run.output().partition("hint: ")[2].strip())
    runner.store.settle()
    runner.before = runner.store.bystander()


def set_up_and_measure(runner: Runner, url: str) -> None:
    """Checks a URL whose names need quotes, both in the hint and in the queries."""
    set_up(runner, url)
    run = runner.run("lag", url, "--duration", "2s", "--timeout", "30s")
    runner.expect("names with special characters, exit code", run.process.returncode, 0)


def measure(runner: Runner, *flags: str, further_nodes: tuple[str, ...] = ()) -> Run:
    # With so few writes, chinwag skips no read, however late the responses are.
    timing = "--duration 2s --interval 1s --timeout 30s" if runner.any_speed else "--duration 10s"
    return runner.run("lag", runner.store.url(*further_nodes), *timing.split(), *flags)


@contextmanager
def planted(runner: Runner, delay: Delay, seconds: float, both_ways: bool = False) -> Iterator[None]:
    delay.seconds, delay.both_ways = seconds, both_ways
    try:
        yield
    finally:
        delay.seconds, delay.both_ways = 0, False
        runner.store.settle()


def row(run: Run, node: Node) -> Json:
    return run.replicas().get(node.name, {"lag": None, "error": None})


def median(run: Run, node: Node, bound: str = "at_most_ms") -> float:
    """Returns NaN, which fails every comparison, if chinwag reports no such figure."""
    lag = row(run, node)["lag"]
    return math.nan if not lag or lag["median"][bound] is None else round(float(lag["median"][bound]), 1)


def print_own_lag(runner: Runner, run: Run) -> None:
    figures = run.own_lags
    own = f"median {statistics.median(figures):g}, maximum {max(figures):g}" if figures else "absent"
    quoted = row(run, runner.store.target).get("reported_lag")
    print(f"     {runner.store.version}, {runner.store.lag_metric}: {own}; quoted by chinwag: {quoted}")


def planted_delays(runner: Runner) -> None:
    store = runner.store
    for ms in (3000,) if runner.any_speed else (50, 300, 3000):
        with planted(runner, store.link, ms / 1000):
            run = measure(runner)
        runner.expect(f"delay of {ms} ms, exit code", run.process.returncode, 0)
        runner.expect("  replicas", len(run.replicas()), len(store.replicas()))
        tolerance = max(ms / 10, 10)
        low, high = ms - tolerance, ms + tolerance
        lag, *others = (median(run, node) for node in store.replicas())
        if runner.any_speed and lag >= 0:
            # A late acknowledgment shortens the lag of a write, so only the maximum has a lower bound.
            lag, high = row(run, store.target)["lag"]["max"]["at_most_ms"] or math.nan, math.inf
        runner.expect("  delayed replica, ms", lag, f"{low:g} to {high:g}", low <= lag <= high)
        limit = lag if runner.any_speed else tolerance
        runner.expect("  other replicas, ms", others, f"below {limit:g}", all(ms < limit for ms in others))
        print_own_lag(runner, run)


def slow_replica(runner: Runner) -> None:
    if runner.any_speed:
        return  # On a busy machine, the replica may really be behind.
    with planted(runner, runner.store.replies, 0.4):
        run = measure(runner, "--interval", "250ms")
    runner.expect("slow but current replica, exit code", run.process.returncode, 0)
    lag = median(run, runner.store.target)
    runner.expect("  lag, ms", lag, "at most 10", lag <= 10)


def stalled_links(runner: Runner) -> None:
    for both_ways in (True,) if runner.any_speed else (False, True):
        stalled_link(runner, both_ways)


def stalled_link(runner: Runner, both_ways: bool) -> None:
    store = runner.store
    with planted(runner, store.link, math.inf, both_ways):
        run = measure(runner, "--max-lag", "1s")
    code, stalled = run.process.returncode, row(run, store.target)
    direction = "in both directions" if both_ways else "toward the replica"
    runner.expect(f"link stalled {direction}, exit code with --max-lag", code, "4 or 5", code in (4, 5))
    at_least = median(run, store.target, "at_least_ms")
    honest = math.isnan(median(run, store.target)) and (at_least > 0 or bool(stalled["error"]))
    figure = f"at least {at_least} ms" if stalled["lag"] else stalled["error"]
    runner.expect("  stalled replica", figure, "a lower bound or a reason, and no upper bound", honest)
    lag = median(run, store.spare)
    runner.expect("  other replica, ms", lag, "measured", lag >= 0)
    print_own_lag(runner, run)


def stopped_replica(runner: Runner) -> None:
    store = runner.store
    store.spare.server.stop()
    run = measure(runner, further_nodes=() if store.lists_stopped_replicas else (store.spare.name,))
    store.restart_spare()
    store.settle()
    runner.expect("stopped replica, exit code", run.process.returncode, NOT_MEASURED)
    stopped = row(run, store.spare)
    runner.expect(
        "  reason", stopped["error"], "a reason, no lag", bool(stopped["error"]) and not stopped["lag"]
    )
    lag = median(run, store.target)
    runner.expect("  other replica, ms", lag, "measured", lag >= 0)


def await_measurement(runner: Runner, run: Run, nodes: list[Node]) -> float:
    """Returns the seconds until chinwag has written to the current primary, and then measured the nodes."""
    start = time.monotonic()

    def await_increase(counter: str, gauge: str) -> None:
        before = run.metrics().get(counter, 0)

        def increased() -> bool:
            now = run.metrics()
            return now.get(gauge) == 1 and now.get(counter, 0) > before

        wait_until(f"{gauge} is 1 and {counter} increases", increased)

    await_increase('writes_total{outcome="acknowledged"}', f'primary{{node="{runner.store.primary_name()}"}}')
    for label in (f'{{replica="{node.name}"}}' for node in nodes):
        await_increase(f"visibility_seconds_count{label}", f"measured{label}")
    return round(time.monotonic() - start, 1)


def disrupt(runner: Runner, run: Run) -> None:
    """Ends the logins, causes a failover, and restarts the former primary."""
    store, limit = runner.store, PATIENCE_SECONDS if runner.any_speed else 10

    def expect_measurement(event: str, nodes: list[Node]) -> None:
        seconds = await_measurement(runner, run, nodes)
        runner.expect(f"seconds to resume after {event}", seconds, f"at most {limit}", seconds <= limit)

    ended = wait_until("chinwag has a login to end", store.end_logins)
    expect_measurement(f"the end of {ended} logins", store.replicas())
    store.fail_over()
    expect_measurement("a failover", [store.target])
    store.restart_spare()
    store.settle()
    expect_measurement("the former primary's return", store.replicas())


def disruptions(runner: Runner) -> None:
    with runner.start("lag", runner.store.url(), *LISTEN) as run:
        await_measurement(runner, run, runner.store.replicas())
        disrupt(runner, run)
        run.process.send_signal(signal.SIGTERM)
        runner.finish(run)
    lag = median(run, runner.store.target)
    runner.expect("report after SIGTERM, ms", lag, "measured", lag >= 0)


def killed_run(runner: Runner) -> None:
    store = runner.store
    runner.expect("data left by the runs so far", list(store.run_data()), [])
    with runner.start("lag", store.url(), *LISTEN) as run:
        await_measurement(runner, run, store.replicas())
        count = len(store.run_data())
        runner.expect("rows or keys of a running chinwag", count, "at least 1", count >= 1)
        run.process.kill()
    start = time.monotonic()
    wait_until("the killed run's data is gone or has an expiry", lambda: all(store.run_data().values()))
    seconds, limit = round(time.monotonic() - start, 1), PATIENCE_SECONDS if runner.any_speed else 20
    runner.expect(
        "  seconds after SIGKILL until gone or expiring", seconds, f"at most {limit}", seconds <= limit
    )


def wrong_password(runner: Runner) -> None:
    secret = runner.store.lab.secret
    run = runner.run("lag", runner.store.url().replace(secret, f"{secret}-wrong"))
    runner.expect("wrong password, exit code", run.process.returncode, 2)


def no_harm(runner: Runner) -> None:
    runner.compare_bystander()
    runner.expect(
        f"changes that another client saw in {runner.comparisons} looks", sorted(runner.changes), []
    )
    leaks = sum(runner.store.lab.secret in output for output in runner.outputs)
    runner.expect(f"outputs with the password, of {len(runner.outputs)}", leaks, 0)


def resident_mib(pid: int) -> float:
    """Returns the resident memory of a process and its descendants, without the pages of mapped files."""
    kib = Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]
    children = " ".join(Path(path).read_text() for path in glob(f"/proc/{pid}/task/*/children"))
    return int(kib) / 1024 + sum(resident_mib(int(child)) for child in children.split())


def soak(runner: Runner, seconds: float) -> None:
    """Compares the minima of the second and the last quarter, because a leak raises the minimum."""
    samples: list[float] = []
    with runner.start("lag", runner.store.url(), *LISTEN) as run:
        await_measurement(runner, run, runner.store.replicas())
        end = time.monotonic() + seconds
        while time.monotonic() < end or len(samples) < SOAK_FAILOVERS_MIN:
            disrupt(runner, run)
            runner.compare_bystander()
            samples.append(resident_mib(run.process.pid))
            print(f"     resident memory: {samples[-1]:.1f} MiB")
    quarter = len(samples) // 4
    early, late = min(samples[quarter : 2 * quarter]), min(samples[-quarter:])
    what = f"resident MiB after {len(samples)} failovers"
    runner.expect(what, f"{late:.1f}", f"at most 5 % above {early:.1f}", late <= early * 1.05)


ALL: list[Check] = [
    planted_delays,
    slow_replica,
    stalled_links,
    stopped_replica,
    disruptions,
    killed_run,
    wrong_password,
]
