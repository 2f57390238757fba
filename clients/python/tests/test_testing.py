"""Tests of the pytest fixture and the cluster behind it."""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from chinwag import Client, Unavailable, UnknownOutcome
from chinwag.testing import Cluster, ClusterError

PYTEST = [sys.executable, "-m", "pytest", "--quiet"]
WAITING_TEST = """
import signal
def test_waits(chinwag_cluster):
    print("started", flush=True)
    signal.pause()
"""


def test_device_loses_responses_and_goes_offline(chinwag_cluster: Cluster) -> None:
    phone = chinwag_cluster.device("phone", "a")
    with Client(phone.urls, timeout=0.5) as client:
        phone.lose_responses(1)
        with pytest.raises(UnknownOutcome):
            client.put("lost", "v")
        phone.offline()
        with pytest.raises(Unavailable, match="offline"):
            client.put("unsent", "v")
    observer = chinwag_cluster.client("a")
    assert [observer.get(key).value for key in ("lost", "unsent")] == [b"v", None]


def test_faults_affect_requests(chinwag_cluster: Cluster) -> None:
    client = chinwag_cluster.client("a", timeout=0.5)
    chinwag_cluster.partition("a", "b c")
    with pytest.raises(Unavailable):
        client.get("k")
    chinwag_cluster.heal()
    chinwag_cluster.settle()
    chinwag_cluster.client().consistency("all").put("k", "v")

    chinwag_cluster.kill("a")
    with pytest.raises(Unavailable, match="cannot connect"):
        client.get("k")
    chinwag_cluster.restart("a")
    chinwag_cluster.settle()
    client = chinwag_cluster.client("a").consistency("all")
    assert client.get("k").value == b"v"

    for seconds, between in [(0.05, None), (0.1, ("a", "b"))]:
        chinwag_cluster.latency(seconds, between)
        started_at = time.monotonic()
        client.get("k")
        assert time.monotonic() - started_at >= 2 * seconds

    with pytest.raises(ClusterError, match="`kill z` failed"):
        chinwag_cluster.kill("z")


def test_other_programs_reach_the_cluster(chinwag_cluster: Cluster) -> None:
    subprocess.run(["chinwag", "put", "k", "v"], env={**os.environ, **chinwag_cluster.env}, check=True)
    assert chinwag_cluster.client().get("k").value == b"v"
    url = urlsplit(chinwag_cluster.nodes["b"].redis)
    with socket.create_connection((url.hostname, url.port or 0), timeout=60) as redis:
        redis.sendall(b"*1\r\n$4\r\nPING\r\n")
        assert redis.recv(7, socket.MSG_WAITALL) == b"+PONG\r\n"


def test_close_deletes_the_data() -> None:
    with Cluster() as cluster:
        directory = Path(cluster.env["CHINWAG_SECRET"]).parent
        assert directory.exists()
    assert not directory.exists()


def test_killed_pytest_leaves_no_process_and_no_data(tmp_path: Path) -> None:
    (tmp_path / "test_waits.py").write_text(WAITING_TEST)
    (data := tmp_path / "data").mkdir()
    with subprocess.Popen(
        [*PYTEST, "--capture=no"],
        cwd=tmp_path,
        env={**os.environ, "TMPDIR": str(data)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as process:
        try:
            assert process.stdout and process.stdout.readline() == b"started\n"
            assert list(data.iterdir())
        finally:
            os.killpg(process.pid, signal.SIGKILL)
        # The cluster shares pytest's standard error, so this call returns only after the cluster has exited.
        process.communicate(timeout=60)
    assert not list(data.iterdir())


def test_failed_start_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", "/dev/null")
    with pytest.raises(ClusterError, match="exited with code 2"):
        Cluster()


def test_package_imports_neither_pytest_nor_pandas() -> None:
    program = "import sys, chinwag.testing; sys.exit('pytest' in sys.modules or 'pandas' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
