"""Fixtures for a cluster of three real nodes, reached directly and through each proxy.

The binary comes from `cargo build`, or else from the PATH.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from proxies import proxy

import chinwag

BINARY = Path(os.environ.get("CHINWAG_BINARY") or Path(__file__).parents[3] / "target/debug/chinwag")
os.environ["PATH"] = f"{BINARY.parent}:{os.environ['PATH']}"
# The package would prefer the program of an installed platform wheel.
os.environ["CHINWAG_BINARY"] = shutil.which("chinwag") or "chinwag"


@pytest.fixture(scope="session", params=["direct", "nginx", "haproxy"])
def route(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="session")
def urls(route: str, nodes: list[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    if route == "direct":
        yield nodes
    else:
        with proxy(route, nodes, tmp_path_factory.mktemp(route)) as url:
            yield [url] * len(nodes)


@pytest.fixture(scope="session")
def nodes(route: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Starts a new cluster for each route, and yields the URLs of its gateways."""
    folder, urls = tmp_path_factory.mktemp("cluster"), []
    env = {
        "PATH": os.environ["PATH"],
        "CHINWAG_LISTEN": "127.0.0.1:0",
        "CHINWAG_HTTP": "127.0.0.1:0",
        "CHINWAG_HTTP_ALLOW_HOST": "chinwag",
    }

    def run(line: str) -> None:
        subprocess.run(["chinwag", *line.split()], cwd=folder, env=env, check=True, timeout=60)

    with ExitStack() as processes:
        run("auth secret new --out cluster.secret")
        for name in "abc":
            node = processes.enter_context(
                subprocess.Popen(
                    ["chinwag", "node", "--name", name, "--zone", name],
                    cwd=folder,
                    env=env,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            processes.callback(node.kill)
            assert node.stdout
            address, _gossip, http = re.findall(r"127.0.0.1:\d+", node.stdout.readline())
            env["CHINWAG_CONNECT"] = env.setdefault("CHINWAG_SEED_NODE", address)
            urls.append(f"http://{http}")
        run("cluster init")
        run("cluster status --until-safe")
        run("bucket create register --kind register")
        run("bucket create lww --kind lww")
        run("bucket create typed --kind typed")
        run("bucket create few --siblings-max 2")
        run("cluster status --until-safe")
        yield urls


@pytest.fixture
def client(urls: list[str]) -> Iterator[chinwag.Client]:
    with chinwag.Client(urls, timeout=30, prefer_first=True) as client:
        yield client
