#!/usr/bin/env python3
"""Starts nodes on copies of a running cluster's data directories, and checks that the cluster is not affected."""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from local_cluster import Cluster, free_address
from networks import Failure, expect, wait_until

ALL = (0, 1, 2)
GUIDE = Path(__file__).parents[2] / "docs/how-to/backup.md"
# The exit code of a node that the cluster has refused.
REFUSED = 2


class Production(Cluster):
    """Three nodes that have the key `original`, and a snapshot `copyN` of the data directory of each node `nN`."""

    def __init__(self, binary: Path, cleanup: ExitStack) -> None:
        super().__init__(binary, len(ALL), cleanup, "--partitions 8")
        self.staging = [free_address() for _ in ALL]
        self.run(f"put original value --consistency all --connect {self.addresses[0]}")
        for index, node in enumerate(self.nodes):
            node.send_signal(signal.SIGSTOP)
            os.waitpid(node.pid, os.WUNTRACED)
            shutil.copytree(Path(self.directory, f"n{index}"), Path(self.directory, f"copy{index}"))
            node.send_signal(signal.SIGCONT)

    def start(self, index: int, data: str, seeds: Iterable[str], flags: str = "") -> subprocess.Popen[str]:
        """Starts a node at its staging address."""
        flags += "".join(f" --seed-node {seed}" for seed in seeds)
        listen = self.staging[index]
        return self.spawn(f"node --name n{index} --n 3 --partitions 8 --data {data}{index} --listen {listen} {flags}")

    def has(self, key: str, address: str, flags: str = "") -> bool:
        get = self.spawn(f"get {key} --consistency all --strict --connect {address} {flags}")
        return "value" in get.communicate()[0]

    def expect_untouched(self) -> None:
        exited = [f"n{index}" for index, node in enumerate(self.nodes) if node.poll() is not None]
        expect(not exited, f"production nodes have exited: {exited}")
        for address in self.addresses:
            members = json.dumps(json.loads(self.run(f"cluster members --json --connect {address}")))
            expect(all(f'"{it}"' in members for it in self.addresses), f"a copy has replaced a member: {members}")
            expect(self.has("original", address), "production does not serve its key")
            expect(not self.has("copy", address), "a write of a copy has entered production")


def refuses_copies(cluster: Production, indexes: tuple[int, ...], has_seed: bool, is_marked: bool) -> None:
    seeds = [cluster.staging[index] for index in indexes] + cluster.addresses[1:2] * has_seed
    if is_marked:
        for index in indexes:
            Path(cluster.directory, f"copy{index}/restored").touch()
    # A service manager restarts the refused copies, and each start raises their generations.
    for _ in range(3):
        for index in indexes:
            cluster.spawn(f"put copy value --consistency one --connect {cluster.staging[index]}")
        copies = [cluster.start(index, "copy", seeds) for index in indexes]
        try:
            wait_until("the copies exit", lambda nodes=copies: all(it.poll() is not None for it in nodes), 20)
        finally:
            cluster.expect_untouched()
        expect(all(copy.returncode == REFUSED for copy in copies), "a copy has exited with another code")
    reasons = Path(cluster.directory, "stderr").read_text().count("is a copy of the other")
    expect(reasons == 3 * len(indexes), "a copy has not named the cause")


def hung_original(cluster: Production) -> None:
    original = cluster.nodes[2]
    original.send_signal(signal.SIGSTOP)
    copy = cluster.start(2, "copy", cluster.addresses[:1])
    wait_until("the copy is accepted", lambda: cluster.has("original", cluster.staging[2]))
    original.send_signal(signal.SIGCONT)
    wait_until("one process exits", lambda: REFUSED in (original.poll(), copy.poll()))
    time.sleep(15)
    expect([original.poll(), copy.poll(), *(it.poll() for it in cluster.nodes[:2])].count(None) == 3, "two have exited")
    expect(cluster.has("original", cluster.addresses[0]), "the cluster does not serve its key")


def restarts(cluster: Production) -> str:
    seconds = []
    node = cluster.nodes[2]
    for address in (cluster.addresses[2], cluster.staging[2]):
        node.kill()
        node.wait()
        cluster.staging[2] = address
        node = cluster.start(2, "n", cluster.addresses[:1])
        node.stdout.readline()
        began = time.monotonic()
        while not cluster.has("original", address):
            expect(time.monotonic() < began + 30, "the restarted node serves no strict read")
        seconds.append(time.monotonic() - began)
    result = f"{seconds[0]:.2f} s at the same address, {seconds[1]:.2f} s at a new address"
    expect(seconds[1] < seconds[0] + 2, result)
    return result


def recipe(cluster: Production) -> None:
    """Runs the commands in the manual's section on staging copies. A seed of production is left in the settings."""
    section = GUIDE.read_text().split("## Run a staging copy of a cluster")[1]
    create_secret, mark, recover = [block[3:] for block in section.split("```") if block.startswith("sh\n")][:3]

    def shell(script: str, **variables: str) -> None:
        script = f'chinwag() {{ "{cluster.binary}" "$@"; }}\n{script}'
        done = subprocess.run(["sh", "-ec", script], cwd=cluster.directory, env=variables, capture_output=True)
        expect(done.returncode == 0, f"{script} has failed: {done.stdout + done.stderr!r}")

    secret = "--secret staging.secret"
    shell(create_secret)
    for index in ALL:
        shell(mark, DATA=f"copy{index}")
        cluster.start(index, "copy", [*cluster.staging, cluster.addresses[1]], secret).stdout.readline()
    shell(recover, STAGING=cluster.staging[0])
    expect(cluster.has("original", cluster.staging[1], secret), "the staging cluster lacks the data")
    cluster.run(f"put copy value --consistency all --connect {cluster.staging[2]} {secret}")
    cluster.run(f"bucket create staging --connect {cluster.staging[2]} {secret}")
    cluster.expect_untouched()


CHECKS = {
    f"{size}-{kind}-{route}": partial(
        refuses_copies, indexes=indexes, has_seed=route == "seed", is_marked=kind == "marked"
    )
    for size, indexes in [("one", (2,)), ("all", ALL)]
    for kind in ["plain", "marked"]
    for route in ["seed", "remembered"]
} | {"hung-original": hung_original, "restarts": restarts, "recipe": recipe}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="\n".join(["default: all of", *CHECKS]))
    options = parser.parse_args()
    if unknown := set(options.checks) - CHECKS.keys():
        parser.error(f"unknown check: {unknown.pop()}")
    has_failed = False
    for name in options.checks or CHECKS:
        with ExitStack() as cleanup:
            cluster = Production(options.binary.resolve(), cleanup)
            try:
                print(f"ok      {name}  {CHECKS[name](cluster) or ''}", flush=True)
            except Failure as failure:
                has_failed = True
                print(f"FAILED  {name}  {failure}", flush=True)
                print(Path(cluster.directory, "stderr").read_text(), file=sys.stderr)
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
