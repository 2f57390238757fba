"""The adapter's side of chinwag's adapter protocol. This file needs only Python 3.11.

Subclass `Adapter` and pass an instance to `serve`. `memcached_adapter.py` is a minimal example, and
docs/how-to/write-adapter.md is the guide.
"""

import asyncio
import json
import os
import select
import shlex
import shutil
import sys
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import asdict, dataclass, fields
from typing import Any, Literal, TextIO, TypeVar
from urllib.parse import SplitResult, urlsplit

PROTOCOL_VERSION = 1
_CLOSE_TIMEOUT_S = 20
T = TypeVar("T")
Message = dict[str, Any]


class NotApplied(Exception):
    """The request had no effect and never will. Any other exception means that the outcome is unknown."""

    def __init__(self, error: object, hint: str | None = None) -> None:
        super().__init__(error)
        self.hint = hint


@dataclass(frozen=True)
class ReadLevel:
    """A way to read, under the store's own name."""

    name: str
    pinned: bool = False
    """Whether the requested node answers from its own data."""
    write_level: str | None = None
    """The level of writes unless the user selects one. The default is the first write level."""


@dataclass(frozen=True)
class LocalNode:
    """The resources that chinwag reserved for one server. All ports are on 127.0.0.1."""

    name: str
    directory: str
    """The server's working directory."""
    port: int
    """The port on which the server must accept connections from other nodes."""
    client_port: int
    """A second free port."""
    peers: dict[str, int]
    """The port through which this node must reach each other node, by name."""
    advertised_port: int
    """An alternative to `peers`: one port through which all other nodes reach this node."""


@dataclass(frozen=True)
class Server:
    """A command that runs one node in the foreground, and the port on which that node serves clients."""

    command: Sequence[object]
    port: int


@dataclass(frozen=True)
class Levels:
    """The names of the levels that a run uses."""

    read_levels: list[str]
    write_levels: list[str]


@dataclass(frozen=True)
class Deployment(Levels):
    """The store that a run measures."""

    nodes: dict[str, str]
    """The `HOST:PORT` of each node, by name."""
    namespace: str
    """The name of this run's table, bucket or key prefix."""
    managed: bool
    """Whether chinwag started the nodes."""
    url: SplitResult
    """The user's URL, for credentials and options. All parts are empty if chinwag started the nodes."""

    def node_url(self, node: str, default_scheme: str) -> str:
        """Returns the user's URL with `node` as its only host."""
        login, at, _hosts = self.url.netloc.rpartition("@")
        scheme = self.url.scheme or default_scheme
        return self.url._replace(scheme=scheme, netloc=login + at + self.nodes[node]).geturl()


@dataclass
class Request:
    """A get, put or delete."""

    node: str
    """The client's node. An adapter that sends the request to another node assigns that node's name."""
    key: str
    level: str
    timeout_ms: int
    """The time after which the helper cancels the request."""
    value: str = ""
    """The value of a put."""
    context: str | None = None
    """For a write in the siblings model, the context of an earlier get."""


@dataclass(frozen=True)
class Siblings:
    """The concurrent values of a key, and the context with which a write replaces them."""

    values: list[str]
    context: str


class Adapter(ABC):
    """A store's client. Requests run concurrently, so no method may block the event loop."""

    name: str
    model: Literal["register", "siblings"] = "register"
    read_levels: Sequence[ReadLevel]
    write_levels: Sequence[str]
    version: str | None = None
    """The version of the store, which `open` may set for the run's summary."""
    settings: Mapping[str, object] = {}
    """The server settings that affect the results, which `open` may set for the run's summary."""
    convergence_timeout_s = 60
    """The seconds that replicas may take to converge after a run before chinwag reports a violation."""

    @abstractmethod
    async def open(self, deployment: Deployment) -> str | None:
        """Connects, creates the table or bucket, and returns the name of the leader if there is one."""

    @abstractmethod
    async def get(self, request: Request) -> str | Siblings | None:
        """Returns the key's value, or `None` if the key does not exist."""

    @abstractmethod
    async def put(self, request: Request) -> None:
        """Writes `request.value`, without retries."""

    @abstractmethod
    async def delete(self, request: Request) -> None:
        """Deletes the key, without retries."""

    @abstractmethod
    async def close(self) -> None:
        """Deletes everything that the adapter created. Also runs after an interrupt or a failed `open`."""


class ManagedAdapter(Adapter):
    """An adapter that can also describe a local cluster, in which chinwag injects faults."""

    lose_disk = False
    """Whether a node can restart with an empty directory."""

    @abstractmethod
    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        """Writes any configuration files, and returns one server for each node."""


@contextmanager
def requires(*packages: str) -> Iterator[None]:
    """Exits with instructions to install `packages` if an import in the block fails."""
    try:
        yield
    except ImportError as error:
        sys.exit(f"{error}\nhint: run `{sys.executable} -m pip install {shlex.join(packages)}`")


def find_program(*names: str, install: str) -> str:
    """Returns the path of the first program that exists, or raises an error that names `install`."""
    for name in names:
        if path := shutil.which(name):
            return path
    raise NotApplied(f"cannot find the program `{names[0]}`", f"install {install}, and add it to PATH")


async def retry(goal: str, attempt: Callable[[], Awaitable[T]], seconds: float = 60) -> T:
    """Repeats a setup or cleanup step until it raises no error. `goal` completes the phrase "cannot ..."."""
    reason = "the store did not respond"
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while True:
                try:
                    return await attempt()
                except Exception as error:
                    reason = _describe(error)
                await asyncio.sleep(0.2)
    raise TimeoutError(f"cannot {goal} within {seconds} s: {reason}")


def serve(adapter: Adapter) -> None:
    """Answers requests until standard input ends. Meanwhile, `print` writes to standard error."""
    threading.Thread(target=_exit_after_hangup, args=[os.dup(sys.stdin.fileno())], daemon=True).start()
    session = _Session(adapter, sys.stdout)
    with redirect_stdout(sys.stderr), suppress(KeyboardInterrupt):
        asyncio.run(session.run())


def _exit_after_hangup(pipe: int) -> None:
    """Ends an adapter that hangs after `pipe` has closed, because a killed chinwag cannot do so."""
    poller = select.poll()
    poller.register(pipe, select.POLLHUP)
    if any(events & select.POLLHUP for _, events in poller.poll()):
        time.sleep(_CLOSE_TIMEOUT_S)
        os._exit(1)


class _Session:
    def __init__(self, adapter: Adapter, output: TextIO) -> None:
        self.adapter = adapter
        self.output = output
        self.needs_close = False
        self.tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        lines = asyncio.StreamReader(limit=sys.maxsize)
        loop = asyncio.get_running_loop()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
        try:
            async for line in lines:
                task = asyncio.create_task(self.respond(json.loads(line)))
                self.tasks.add(task)
                task.add_done_callback(self.tasks.discard)
        finally:
            await asyncio.sleep(0)  # Lets the last requests start.
            for task in self.tasks:
                task.cancel()
            await asyncio.gather(*self.tasks, return_exceptions=True)
            if self.needs_close:
                await self.adapter.close()

    async def respond(self, message: Message) -> None:
        try:
            response = {"status": "ok", **await self.dispatch(message)}
        except Exception as error:
            if not isinstance(error, NotApplied):
                traceback.print_exc()
            response = _failure(error)
        with suppress(BrokenPipeError):
            print(json.dumps({"id": message["id"], **response}), file=self.output, flush=True)

    async def dispatch(self, message: Message) -> Message:
        adapter = self.adapter
        match message["op"]:
            case "get" | "put" | "delete" as op:
                request = Request(**_fields_of(Request, message))
                return await self.operate(op, request) | {"node": request.node}
            case "ping":
                return {}
            case "hello":
                return {
                    "protocol": PROTOCOL_VERSION,
                    "name": adapter.name,
                    "model": adapter.model,
                    "read_levels": [asdict(level) for level in adapter.read_levels],
                    "write_levels": list(adapter.write_levels),
                    "managed": isinstance(adapter, ManagedAdapter),
                    "lose_disk": isinstance(adapter, ManagedAdapter) and adapter.lose_disk,
                }
            case "configure" if isinstance(adapter, ManagedAdapter):
                nodes = [LocalNode(**_fields_of(LocalNode, node)) for node in message["nodes"]]
                return {
                    "nodes": [
                        {"command": list(map(str, server.command)), "address": f"127.0.0.1:{server.port}"}
                        for server in adapter.configure(nodes, Levels(**_fields_of(Levels, message)))
                    ]
                }
            case "open":
                message["nodes"] = {node["name"]: node["address"] for node in message["nodes"]}
                message["url"] = urlsplit(message.get("url") or "")
                self.needs_close = True
                leader = await adapter.open(Deployment(**_fields_of(Deployment, message)))
                return {
                    "leader": leader,
                    "version": adapter.version,
                    "settings": dict(adapter.settings),
                    "convergence_timeout_s": adapter.convergence_timeout_s,
                }
            case "close":
                await adapter.close()
                self.needs_close = False
                return {}
            case op:
                raise NotApplied(f"the adapter does not support `{op}`")

    async def operate(self, op: str, request: Request) -> Message:
        try:
            async with asyncio.timeout(request.timeout_ms / 1000):
                result = await getattr(self.adapter, op)(request)
        except Exception as error:
            return _failure(error)
        if op != "get":
            return {}
        if isinstance(result, Siblings):
            return asdict(result)
        if isinstance(result, str | None):
            return {"values": [] if result is None else [result]}
        raise TypeError(f"`get` returned {type(result).__name__} instead of str, Siblings or None")


def _fields_of(cls: type, message: Message) -> Message:
    """Selects the fields of a dataclass from a message, because a newer chinwag may send more."""
    return {field.name: message[field.name] for field in fields(cls) if field.name in message}


def _failure(error: Exception) -> Message:
    if isinstance(error, NotApplied):
        return {"status": "not_applied", "error": str(error), "hint": error.hint}
    return {"status": "unknown", "error": _describe(error)}


def _describe(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return str(error) or "the request timed out"
    return f"{type(error).__name__}: {error}"
