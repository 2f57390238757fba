"""Tests the servers that an experiment starts.

`CHINWAG_BINARY` names the program, and `-k` selects the stores. A missing server fails its tests.
"""

import csv
import json
import os
import re
import shlex
import socket
import ssl
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
import psycopg
import pymongo
import pymysql
import pytest

HOST = "127.0.0.1"
PATIENCE_S = 180
PROBE_TIMEOUT_S = 2
KEYS = [
    "a b",
    "*",
    ">",
    "a.b",
    "a\tb",
    "'; --",
    "\\",
    '"`',
    "%s",
    "{}",
    "../a?b=c&d#e",
    "$set",
    "é",
    "a",
    "A",
]


def exchange(port: int, request: bytes, last: bytes) -> bytes:
    """Sends `request`, and reads until `last` or the end of the connection."""
    with socket.create_connection((HOST, port), PROBE_TIMEOUT_S) as connection:
        connection.sendall(request)
        response = b""
        while last not in response and (more := connection.recv(4096)):
            response += more
        return response


def redis(port: int) -> None:
    assert exchange(port, b"GET a\r\n", b"\n").startswith(b"-NOAUTH")


def etcd(port: int) -> None:
    assert b"etcdserver" not in exchange(port, b"GET /version HTTP/1.0\r\n\r\n", b"}")
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with (
        context.wrap_socket(socket.create_connection((HOST, port), PROBE_TIMEOUT_S)) as connection,
        pytest.raises(ssl.SSLError, match="BAD_CERTIFICATE|CERTIFICATE_REQUIRED"),
    ):
        connection.recv(1)


def postgres(port: int) -> None:
    for replication in "off", "on":
        with pytest.raises(psycopg.OperationalError, match="no password supplied"):
            psycopg.connect(host=HOST, port=port, user="postgres", replication=replication)


def mysql(port: int) -> None:
    for user in "root", "anyone", "mariadb.sys":
        with pytest.raises(pymysql.OperationalError, match="Access denied"):
            pymysql.connect(host=HOST, port=port, user=user)


def mongodb(port: int) -> None:
    client: pymongo.MongoClient[Any]
    with pymongo.MongoClient(HOST, port, directConnection=True, timeoutMS=PROBE_TIMEOUT_S * 1000) as client:
        for command in "listDatabases", "replSetGetStatus":
            with pytest.raises(pymongo.errors.OperationFailure, match="requires authentication"):
                client.admin.command(command)


def nats(port: int) -> None:
    assert b"Authorization Violation" in exchange(port, b"CONNECT {}\r\nPING\r\n", b"PONG")


def http_or_peer(port: int) -> None:
    """A peer port does not speak HTTP. The search for secrets covers that port's secret."""
    with suppress(httpx.TransportError):
        status = httpx.get(
            f"http://{HOST}:{port}/chinwag", trust_env=False, timeout=PROBE_TIMEOUT_S
        ).status_code
        assert status in (401, 403)


REDIS_ADAPTER = "exec:" + shlex.join([sys.executable, str(Path(__file__).parents[1] / "redis_adapter.py")])
STORES: dict[str, tuple[str, str, Callable[[int], None]]] = {
    "redis": ("redis", "quorum", redis),
    "redis_adapter": (REDIS_ADAPTER, "quorum", redis),
    "valkey": ("valkey", "quorum", redis),
    "etcd": ("etcd", "quorum", etcd),
    "postgres": ("postgres", "primary", postgres),
    "mysql": ("mysql", "source", mysql),
    "mongodb": ("mongodb", "linearizable", mongodb),
    "nats": ("nats", "leader", nats),
    "couchdb": ("couchdb", "r3", http_or_peer),
    "garage": ("garage", "consistent", http_or_peer),
}
"""The value of `--store`, a level without stale reads, and a check that a port requires a login."""


@contextmanager
def experiment(name: str, directory: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    store, level, _ = STORES[name]
    command = [os.path.abspath(os.environ["CHINWAG_BINARY"]), "experiment", "run", *arguments]
    command += ["--store", store, "--consistency", level, *"--nodes 3 --out out --json".split()]
    environment = {"CHINWAG_PYTHON": sys.executable, **os.environ, "TMPDIR": str(directory)}
    with subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True) as run:
        try:
            yield run
        finally:
            run.terminate()


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory that all users can read, as they can read /tmp."""
    with tempfile.TemporaryDirectory() as path:
        os.chmod(path, 0o755)
        yield Path(path)


def processes(directory: Path) -> dict[Path, bytes]:
    """Returns the command lines of the processes that run in `directory`, or have it as their TMPDIR."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            has_variable = f"TMPDIR={directory}".encode() in (process / "environ").read_bytes()
            if has_variable or (process / "cwd").readlink().is_relative_to(directory):
                found[process] = (process / "cmdline").read_bytes()
    return found


def server_ports(directory: Path) -> set[int]:
    """Returns the servers' ports, without the proxies of chinwag and the adapter that run in `directory`."""
    files = set()
    for process in processes(directory):
        with suppress(OSError):
            if (process / "cwd").readlink() != directory:
                files |= {os.path.realpath(file).rpartition("/")[2] for file in (process / "fd").iterdir()}
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return {int(row[1][-4:], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in files}


def readable_by_others(directory: Path) -> Iterator[bytes]:
    """Yields the contents of the files that other users can read."""
    for path in directory.iterdir():
        with suppress(FileNotFoundError):
            if path.is_dir() and path.stat().st_mode & stat.S_IXOTH:
                yield from readable_by_others(path)
            elif path.is_file() and path.stat().st_mode & stat.S_IROTH:
                yield path.read_bytes()


def find_secrets(directory: Path) -> Iterator[bytes]:
    """Yields the secrets in the run's configuration files."""
    with suppress(FileNotFoundError):
        for pattern in "tmp*", "*/login.*", "*/node0/*", "*/node0/.erlang.cookie":
            for path in directory.glob(pattern):
                if path.is_file() and path.stat().st_size < 4096:
                    yield from map(b"".join, SECRET.findall(path.read_bytes()))


SECRET = re.compile(
    rb"""(?:requirepass |PRIVATE KEY-----\n|IDENTIFIED BY '|"password": "|rpc_secret = ")([\w+/]{24,})"""
    rb"|^([0-9a-f]{32})$",
    re.MULTILINE,
)


@pytest.mark.parametrize("name", STORES)
def test_servers_need_a_secret_that_other_users_cannot_read(name: str, directory: Path) -> None:
    crash = "{ node = 'node1', lose_disk = true }" if "redis" in name else "'node1'"
    steps = f"[[step]]\nat = '5s'\ncrash = {crash}\n[[step]]\nat = '6s'\nrestart = 'node1'"
    if name == "garage":  # Garage would take ten minutes to repair a restarted node.
        steps = ""
    (directory / "restart.toml").write_text(f"name = 'restart'\nduration = '8s'\n{steps}")
    public: set[bytes] = set()
    secrets: set[bytes] = set()
    listening: set[int] = set()
    checked: set[int] = set()
    deadline = time.monotonic() + PATIENCE_S
    with experiment(name, directory, "restart.toml", *"--rate 10 --records 4 --clients 3".split()) as run:
        while run.poll() is None:
            assert time.monotonic() < deadline
            public |= {*readable_by_others(directory), *processes(directory).values()}
            secrets.update(find_secrets(directory))
            listening |= (ports := server_ports(directory))
            for port in ports - checked:
                # A server that is starting or stopping is checked again.
                with suppress(AssertionError, OSError, pymongo.errors.ConnectionFailure):
                    STORES[name][2](port)
                    checked.add(port)
            with suppress(subprocess.TimeoutExpired):
                run.communicate(timeout=0.2)
        summary = run.communicate()[0]
    # The replicas converge only if the restarted node has logged in to its peers again.
    assert (run.returncode, json.loads(summary)["violations"]) == (0, [])
    assert len(checked) >= 3 and listening <= checked
    public |= {summary.encode(), *readable_by_others(directory)}
    assert secrets and not [text for text in public for secret in secrets if secret in text]


@pytest.mark.parametrize("name", STORES)
def test_keys_of_a_trace_and_the_path_of_the_servers_stay_text(name: str, directory: Path) -> None:
    directory /= "a b'$c"
    directory.mkdir()
    with (directory / "trace.csv").open("w", newline="") as file:
        requests = [(operation, key) for operation in ("put", "get") for key in KEYS]
        rows = [(index / 10, *request) for index, request in enumerate(requests)]
        csv.writer(file).writerows([("time", "operation", "key"), *rows])
    with experiment(name, directory, "--trace", "trace.csv", "--timeout", "10s") as run:
        summary = json.loads(run.communicate(timeout=PATIENCE_S)[0])
    assert (run.returncode, summary["violations"]) == (0, [])
    assert summary["stale"]["count"] == 0
    [history] = directory.glob("out/**/history.jsonl")
    operations = [it["op"] for it in map(json.loads, history.read_text().splitlines()) if "op" in it]
    assert {it["outcome"] for it in operations} <= {"ok", "not_found"}
    written = {(it["key"], it["value"]) for it in operations if it["kind"] == "put"}
    read = {(it["key"], version["value"]) for it in operations for version in it.get("returned", [])}
    assert {key for key, _ in written} == set(KEYS) and read and read <= written
