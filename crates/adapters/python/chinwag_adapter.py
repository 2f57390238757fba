"""The adapter's side of chinwag's adapter protocol. This file needs only Python 3.11.

Subclass `Adapter` and pass an instance to `serve`. `memcached_adapter.py` is a minimal example, and
docs/how-to/write-adapter.md is the guide.
"""

import asyncio
import json
import os
import re
import secrets
import select
import shlex
import shutil
import ssl
import sys
import sysconfig
import threading
import time
import traceback
import zlib
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, redirect_stdout, suppress
from dataclasses import asdict, dataclass, fields
from functools import cached_property
from importlib.util import find_spec
from typing import Any, Generic, Literal, Protocol, TextIO, TypeVar
from urllib.parse import SplitResult, urlsplit

PROTOCOL_VERSION = 1
SHARED_TABLE = "chinwag_data"
"""The table that all runs share, in a store where creating or dropping a table can disturb other clients."""
_ENVIRONMENT = "~/.local/share/chinwag/python"
_SEARCH_BATCHES = (4, 4, 4, 4)
_CLOSE_TIMEOUT_S = 20
T = TypeVar("T")
Message = dict[str, Any]


class NotApplied(Exception):
    """The request had no effect and never will. Any other exception means that the outcome is unknown."""

    def __init__(self, error: object, hint: str | None = None) -> None:
        super().__init__(error)
        self.hint = hint


def setup_hint(place: str, *statements: str) -> str:
    """Returns the hint that lists everything that an administrator must run before the first measurement."""
    introduction = f"as an administrator, run the following once {place}, while no backup is in progress:"
    return "\n  ".join([introduction, *statements])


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
    """The server's working directory, to which only the owner has access."""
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
class Tls:
    """The paths of the user's PEM files. The adapter must use TLS, and verify each server's name."""

    ca: str
    """The certificates of the authorities that sign the servers' certificates."""
    cert: str | None = None
    """The client's certificate, if the user has one."""
    key: str | None = None
    """The private key of `cert`."""

    def context(self) -> ssl.SSLContext:
        """Returns a client context that trusts only `ca`, and presents `cert` if there is one."""
        context = ssl.create_default_context(cafile=self.ca)
        if self.cert:
            context.load_cert_chain(self.cert, self.key)
        return context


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
    tls: Tls | None = None
    """The files from `--tls-ca`, `--tls-cert` and `--tls-key`, for an adapter with `supports_tls`."""
    discovery: bool = False
    """Whether chinwag will call `discover`. If so, `nodes` may be incomplete, and some may be down."""

    def address(self, node: str) -> str:
        """Returns the `HOST:PORT` of a node. The name of a discovered node is its address."""
        # A discovered name comes from a server, and must not add a login, a path or an option to a URL.
        if node not in self.nodes and not re.fullmatch(r"([\w.-]+|\[[\w:.%]+\])(:\d+)?", node):
            raise NotApplied("the address is not of the form HOST:PORT")
        return self.nodes.get(node, node)

    def is_in_url(self, node: str) -> bool:
        """Returns whether the user's URL lists a node."""
        return node in self.url.netloc.rpartition("@")[2].split(",")

    def node_url(self, node: str, default_scheme: str) -> str:
        """Returns the user's URL with `node` as its only host."""
        login, at, _hosts = self.url.netloc.rpartition("@")
        scheme = self.url.scheme or default_scheme
        return self.url._replace(scheme=scheme, netloc=login + at + self.address(node)).geturl()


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
    store_order: int | None = None
    """The adapter may assign the store's version or timestamp of the value that it has written or read."""


@dataclass(frozen=True)
class Siblings:
    """The concurrent values of a key, and the context with which a write replaces them."""

    values: list[str]
    context: str


@dataclass(frozen=True)
class Member:
    """A node that `discover` has found. A member has either a role or an error."""

    name: str
    """The node's `HOST:PORT`. A node with an error may have any other name that the user will recognize."""
    role: Literal["primary", "replica", "peer"] | None = None
    """`peer` is the role of every node of a store without a primary."""
    error: str | None = None
    """The reason why the node cannot be measured."""
    reported_lag_s: float | None = None
    """The store's own figure for the node's lag, in seconds."""
    excluded: bool = False
    """Whether the node serves no reads to applications, and does not count. `error` then has the reason."""


class Endpoints(Generic[T]):
    """Finds the servers behind addresses that may be load balancers, and keeps one connection to each server.

    Such a server has a name of the form `HOST:PORT#SERVER`. `connect` opens a connection to an address, and
    `identify` returns a text that is unique to the server of a connection.
    """

    def __init__(
        self,
        addresses: Iterable[str],
        connect: Callable[[str], Awaitable[T]],
        identify: Callable[[T], Awaitable[str]],
        disconnect: Callable[[T], object],
    ) -> None:
        self._connect, self._identify, self._disconnect = connect, identify, disconnect
        self._pinned: dict[str, dict[str, tuple[T, asyncio.Lock]]] = {address: {} for address in addresses}
        self._connections: Counter[str] = Counter()
        self._searched: set[str] = set()

    async def sample(self, timeout_s: float) -> None:
        """Opens new connections to find further servers, and drops the connections that have failed."""

        async def attempt(steps: Iterable[Awaitable[None]]) -> list[BaseException | None]:
            bounded = (asyncio.wait_for(step, timeout_s) for step in steps)
            return await asyncio.gather(*bounded, return_exceptions=True)

        async def search(address: str) -> None:
            for size in (1,) if address in self._searched else _SEARCH_BATCHES:
                if None not in await attempt(self._open(address) for _ in range(size)):
                    break
                self._searched.add(address)
            await attempt(map(self._verify, self._pinned[address]))

        await asyncio.gather(*map(search, self._pinned))

    def expand(self, addresses: Iterable[str]) -> list[str]:
        """Replaces each address that leads to several servers with the names of those servers."""
        balanced = {address: list(servers) for address, servers in self._pinned.items() if len(servers) > 1}
        return [name for address in addresses for name in balanced.get(address, [address])]

    def describe(self) -> list[Message]:
        """Returns the field `endpoints` of the response to `discover`."""
        return [
            {"address": address, "connections": self._connections[address], "servers": len(servers)}
            for address, servers in self._pinned.items()
            if len(servers) > 1
        ]

    @asynccontextmanager
    async def connection(self, name: str) -> AsyncIterator[T]:
        """Provides exclusive use of the connection to a server. An error in the block disconnects."""
        servers = self._pinned[endpoint_of(name)]
        if not (entry := servers.get(name)):
            raise NotApplied("the endpoint no longer leads to this server")
        connection, lock = entry
        async with lock:
            if servers.get(name) is not entry:
                raise NotApplied("the connection to this server has failed")
            try:
                yield connection
            except BaseException:
                del servers[name]
                self._searched.discard(endpoint_of(name))
                self._disconnect(connection)
                raise

    async def _name(self, address: str, connection: T) -> str:
        return f"{address}#{zlib.crc32((await self._identify(connection)).encode()):08x}"

    async def _open(self, address: str) -> None:
        connection = await self._connect(address)
        entry = connection, asyncio.Lock()
        try:
            self._pinned[address].setdefault(await self._name(address, connection), entry)
            self._connections[address] += 1
        finally:
            if entry not in self._pinned[address].values():
                self._disconnect(connection)

    async def _verify(self, name: str) -> None:
        async with self.connection(name) as connection:
            if await self._name(endpoint_of(name), connection) != name:
                raise NotApplied("a pooler has moved the connection to another server")


def endpoint_of(node: str) -> str:
    """Returns the address in a name from `Endpoints`, and any other name unchanged."""
    return node.partition("#")[0]


def is_pinned(node: str) -> bool:
    """Returns whether a name comes from `Endpoints`."""
    return "#" in node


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
    supports_tls = False
    """Whether `open` applies `Deployment.tls`."""

    @abstractmethod
    async def open(self, deployment: Deployment) -> str | None:
        """Connects, prepares the table or bucket, and returns the name of the leader if there is one."""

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

    @cached_property
    def password(self) -> str:
        """32 random hexadecimal digits, which the local servers of this run must require for a login.

        Every local user can read a command line, so pass the password in a file in `LocalNode.directory`.
        """
        return secrets.token_hex(16)

    @abstractmethod
    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        """Writes any configuration files, and returns one server for each node."""


class DiscoveringAdapter(Adapter):
    """An adapter that finds a store's replicas for `chinwag lag`, and follows failovers.

    If `Deployment.discovery` is set, each request names a discovered node, and must go to that node. A put
    has the level `default`, and must wait for the replicas that an application with the same URL waits for.
    A get at a replica that does not have the run's table yet must return `None`.
    """

    lag_metric: str | None = None
    """The name of the store's metric from which `Member.reported_lag_s` comes."""
    endpoints: Endpoints[Any] | None = None
    """If `open` sets this attribute, the helper samples the endpoints before each call of `discover`."""

    @abstractmethod
    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        """Examines the nodes at the `known` addresses and all nodes that they name, as `explore` does.

        The result has each server once, and at most one primary. `timeout_s` applies to each node.
        """


class NodeStatus(Protocol):
    """The result of examining a node."""

    @property
    def neighbors(self) -> Iterable[str]:
        """The addresses of the other nodes that this node knows."""


Status = TypeVar("Status", bound=NodeStatus)


async def explore(
    addresses: Iterable[str], examine: Callable[[str], Awaitable[Status]], timeout_s: float
) -> tuple[dict[str, Status], dict[str, str]]:
    """Examines `addresses` and their neighbors concurrently.

    Returns the statuses and the errors by address, each in the order in which the addresses were found.
    """
    visits: dict[str, asyncio.Task[Status | str]] = {}

    async def visit(address: str) -> Status | str:
        try:
            status = await asyncio.wait_for(examine(address), timeout_s)
        except Exception as error:
            return _failure(error)["error"] or type(error).__name__
        schedule(status.neighbors)
        return status

    def schedule(found: Iterable[str]) -> None:
        for address in found:
            if address not in visits:
                visits[address] = group.create_task(visit(address))

    async with asyncio.TaskGroup() as group:
        schedule(addresses)
    results = {address: task.result() for address, task in visits.items()}
    return (
        {address: result for address, result in results.items() if not isinstance(result, str)},
        {address: result for address, result in results.items() if isinstance(result, str)},
    )


def join_address(host: str, port: int | str) -> str:
    """Returns `HOST:PORT`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@contextmanager
def requires(*packages: str) -> Iterator[None]:
    """Exits with a command that installs `packages` if an import in the block fails.

    A system's own Python may reject `pip install`. Outside a virtual environment, the packages therefore go
    into an environment that belongs to chinwag, and the imports search that environment first.
    """
    python, steps = shlex.quote(sys.executable), []
    if sys.prefix == sys.base_prefix:
        sys.path.insert(0, sysconfig.get_path("purelib", "venv", {"base": os.path.expanduser(_ENVIRONMENT)}))
        if not find_spec("ensurepip") and shutil.which("apt-get"):
            apt = "sudo apt-get" if os.geteuid() else "apt-get"
            steps += [f"{apt} update", f"{apt} install -y python3-venv"]
        steps.append(f"{python} -m venv {_ENVIRONMENT}")
        python = f"{_ENVIRONMENT}/bin/python{sysconfig.get_python_version()}"
    steps.append(f"{python} -m pip install {shlex.join(packages)}")
    try:
        yield
    except ImportError as error:
        sys.exit(f"{error}\nhint: run `{' && '.join(steps)}`")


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
                    "tls": adapter.supports_tls,
                    "discovery": isinstance(adapter, DiscoveringAdapter),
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
                message["url"] = urlsplit(message.get("url") or "", allow_fragments=False)
                message["tls"] = Tls(**_fields_of(Tls, message["tls"])) if message.get("tls") else None
                self.needs_close = True
                leader = await adapter.open(Deployment(**_fields_of(Deployment, message)))
                return {
                    "leader": leader,
                    "version": adapter.version,
                    "settings": dict(adapter.settings),
                    "convergence_timeout_s": adapter.convergence_timeout_s,
                }
            case "discover" if isinstance(adapter, DiscoveringAdapter):
                timeout_s = message["timeout_ms"] / 1000
                if adapter.endpoints:
                    await adapter.endpoints.sample(timeout_s)
                return {
                    "members": list(map(asdict, await adapter.discover(message["known"], timeout_s))),
                    "lag_metric": adapter.lag_metric,
                    "endpoints": adapter.endpoints.describe() if adapter.endpoints else [],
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
        order = {} if request.store_order is None else {"store_order": request.store_order}
        if op != "get":
            return order
        if isinstance(result, Siblings):
            return asdict(result) | order
        if isinstance(result, str | None):
            return {"values": [] if result is None else [result]} | order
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
