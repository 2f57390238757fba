"""Devices: the machines on which an application runs, and the faults of their links to the cluster.

A device wraps the sans-IO generator of each request, so one implementation serves both clients, in real time
and in virtual time.
"""

import asyncio
import contextlib
import math
import random
import re
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any

from yarl import URL

from ._deadlines import TIME_TARGET
from ._errors import Error, Mismatch, UnknownOutcome
from ._http import ConnectTimeout, Request, Response, TransportError
from ._pools import CONNECT_SECONDS
from ._requests import Operation, device_links

Latency = float | tuple[float, float]
LATENCY = (0.001, 0.005)
# Tells the simulator to which request an attempt belongs. A gateway ignores the header.
ATTEMPT_HEADER = "Chinwag-Attempt"
# The results that an application must handle, and that a test may never have met.
SITUATIONS = ("siblings", "unknown outcomes", "resets")
_SHOWN_BYTES_MAX = 40
_POLL_SECONDS = 0.01
_CURSOR = re.compile("(?<=[?&])cursor=[^&]*&?")
# The index of the operation to which the requests of the current task belong.
_current_operation: ContextVar[int | None] = ContextVar("operation", default=None)


@dataclass
class DeviceRequest:
    """One request with all its attempts. `DeviceRequest` in the crate `chinwag-lab` describes the fields."""

    device: str
    is_write: bool | None
    sent_ns: int
    done_ns: int | None = None
    attempts: int = 0
    has_failed: bool | None = None
    operation: int | None = None


@dataclass
class ApplicationOperation:
    """Several requests that the application sees as one. See `Simulation.operation`."""

    sent_ns: int
    done_ns: int | None = None
    has_failed: bool | None = None


class Devices:
    """The devices of one cluster, and the log of their requests and faults."""

    def __init__(self, node_urls: Mapping[str, str], seed: int) -> None:
        self.node_urls = node_urls
        self.seed = seed
        self.by_name: dict[str, Device] = {}
        self.requests: list[DeviceRequest] = []
        self.operations: list[ApplicationOperation] = []
        self.link_delay: Callable[[str, str], float] = lambda sender, receiver: 0
        """Returns the seconds that a message takes between two nodes."""
        self.events: list[str] = []
        self.seen: set[str] = set()
        """The `SITUATIONS` that have reached the application."""
        self.is_draining = False
        self._started_at_ns = time.monotonic_ns()
        self._last_timestamp_ns = 0

    def add(self, name: str, nodes: Sequence[str], balanced: bool, latency: Latency) -> "Device":
        if not re.fullmatch("[a-z0-9_-]{1,40}", name):
            raise ValueError(f"invalid device name {name!r}; use lowercase letters, digits, `_` and `-`")
        if name in self.by_name:
            raise ValueError(f"the device {name!r} already exists; keep the object, or use another name")
        self.check_nodes(nodes)
        names = list(self.node_urls)
        first = len(self.by_name) % len(names)
        device = Device(self, name, nodes or names[first:] + names[:first], balanced, latency)
        self.by_name[name] = device
        device_links.update(dict.fromkeys(device.urls, device._carry))
        return device

    def check_nodes(self, nodes: Sequence[str]) -> None:
        if unknown := [node for node in nodes if node not in self.node_urls]:
            raise ValueError(
                f"there is no node {unknown[0]!r}; pass each of {list(self.node_urls)} by itself"
            )

    def timestamp_ns(self) -> int:
        """Returns the time since the start. Successive results differ, and so give the order of events."""
        self._last_timestamp_ns = max(self._last_timestamp_ns + 1, time.monotonic_ns() - self._started_at_ns)
        return self._last_timestamp_ns

    def log(self, subject: str, event: str) -> None:
        self.events.append(f"{self.timestamp_ns() / 1e9:10.3f} s  {subject:<8} {event}")

    @contextlib.asynccontextmanager
    async def drained(self) -> AsyncIterator[None]:
        """Waits until no read or write is running. New requests wait until the context ends."""
        self.is_draining = True
        try:
            for request in self.requests:
                while request.done_ns is None and request.is_write is not None:
                    await asyncio.sleep(_POLL_SECONDS)
            yield
        finally:
            self.is_draining = False

    @contextlib.contextmanager
    def operation(self) -> Iterator[None]:
        if self.running_operation() is not None:
            yield
            return
        record = ApplicationOperation(self.timestamp_ns())
        token = _current_operation.set(len(self.operations))
        self.operations.append(record)
        try:
            yield
            record.has_failed = False
        except Exception as error:
            record.has_failed = not isinstance(error, Mismatch)
            raise
        finally:
            record.done_ns = self.timestamp_ns()
            _current_operation.reset(token)

    def running_operation(self) -> int | None:
        """Returns the index of the current task's operation. A task can outlive that operation."""
        index = _current_operation.get()
        return index if index is not None and self.operations[index].done_ns is None else None

    def so_far(self, records: Sequence[DeviceRequest | ApplicationOperation]) -> list[dict[str, object]]:
        """Converts records for the simulator. A request or an operation that is still running ends now."""
        return [{**vars(it), "done_ns": it.done_ns or self.timestamp_ns()} for it in records]

    def close(self) -> None:
        for device in self.by_name.values():
            for url in device.urls:
                device_links.pop(url, None)


class Device:
    """A machine on which the application runs. `Cluster.device` and `Simulation.device` create one.

    Pass `urls` to `chinwag.Client` or `chinwag.AsyncClient`. The URLs work only for these clients, and only
    in this process.

    Args:
        name: The name in the log, of lowercase letters, digits, `_` and `-`.
        nodes: The nodes that the device reaches, in the order of its preference. By default, the device
            reaches all nodes, and successive devices prefer different ones.
        balanced: Whether each request goes to a random one of these nodes, as through a load balancer.
        latency: The one-way delay to the first node in seconds, or the bounds of a uniformly random delay.
            The default is 1 to 5 ms. In a simulation, a message to another node also takes the latency of
            the link from the first node.

    Example:
        phone = cluster.device("phone")
        client = chinwag.Client(phone.urls)
        phone.lose_responses(1)
        client.put("cart", "tea")  # Writes the key, but raises UnknownOutcome.
    """

    name: str
    urls: Sequence[str]
    """The URLs through which a client runs on this device."""

    def __init__(
        self, devices: Devices, name: str, nodes: Sequence[str], balanced: bool, latency: Latency
    ) -> None:
        self._latency = latency if isinstance(latency, Sequence) else (latency, latency)
        if isinstance(latency, str) or not 0 <= self._latency[0] <= self._latency[1] < math.inf:
            raise ValueError(f"invalid latency {latency!r}; pass seconds, or the lowest and highest seconds")
        self._nodes = {
            str(URL(devices.node_urls[node]).with_host(f"{node}.{name}.invalid")): node for node in nodes
        }
        self._home = nodes[0]
        self.name = name
        self.urls = list(self._nodes)
        self._devices = devices
        self._is_balanced = balanced
        self._random = random.Random(f"{devices.seed} device {name}")
        self._offline_until = -math.inf
        self._loss_probability = 0.0
        self._outage_max = 0.0
        self._disconnects = (0.0, 0.0)
        self._delay_max = 0.0
        self._reset_probability = 0.0

    def offline(self, seconds: float = math.inf) -> None:
        """Disconnects the device for `seconds`, or until `online` is called. Responses in flight are lost."""
        if not seconds >= 0:
            raise ValueError(f"a device cannot be offline for {seconds} seconds")
        self._offline_until = time.monotonic() + seconds
        self._devices.log(self.name, "goes offline" + (f" for {seconds:.1f} s" if seconds < math.inf else ""))

    def online(self) -> None:
        """Connects the device again."""
        if self._is_offline():
            self._devices.log(self.name, "goes online")
        self._offline_until = -math.inf

    def lose_responses(self, probability: float, *, outage_max: float = 0) -> None:
        """Loses each response with this probability, from 0 to 1, after the node has executed the request.

        After each loss, the device is offline for a random time of up to `outage_max` seconds. The client
        retries until its timeout, so the application usually notices only an outage that lasts longer.
        """
        _check_outages(probability, outage_max)
        self._loss_probability, self._outage_max = probability, outage_max

    def disconnect_randomly(self, probability: float, *, outage_max: float = 30) -> None:
        """Goes offline before each request with this probability, for up to `outage_max` seconds."""
        _check_outages(probability, outage_max)
        self._disconnects = (probability, outage_max)

    def delay_messages(self, seconds_max: float) -> None:
        """Delays each request and each response by a further random time of up to `seconds_max`."""
        if not 0 <= seconds_max < math.inf:
            raise ValueError(f"a message cannot be delayed by {seconds_max} seconds")
        self._delay_max = seconds_max

    def reset_watches(self, probability: float) -> None:
        """Answers each poll of a watch with a reset with this probability, from 0 to 1."""
        if not 0 <= probability <= 1:
            raise ValueError("the probability must be from 0 to 1")
        self._reset_probability = probability

    def _is_offline(self) -> bool:
        return time.monotonic() < self._offline_until

    def _carry(self, attempts: Operation[list[Any]]) -> Operation[list[Any]]:
        """Sends the attempts at one request over this device's link, and records the request."""
        while self._devices.is_draining:
            yield _POLL_SECONDS
        probability, outage_max = self._disconnects
        if probability and not self._is_offline() and self._random.random() < probability:
            self.offline(self._random.uniform(0, outage_max))
        index, record = self._record_request(None)
        outcome = None
        try:
            while True:
                action = attempts.send(outcome)
                while isinstance(action, Request) and action.target == TIME_TARGET:
                    action = attempts.send((yield from self._ask_for_time(action)))
                # The simulator takes the results of a request from its last attempt. The items that a batch
                # repeats after a partial success are therefore recorded as another request.
                if _has_results(outcome):
                    record.has_failed, record.done_ns = False, self._devices.timestamp_ns()
                    index, record = self._record_request(record.is_write)
                if isinstance(action, Request):
                    record.is_write = _is_write(action)
                    record.attempts += 1
                    headers = {**action.headers, ATTEMPT_HEADER: f"{index} {record.attempts}"}
                    outcome = yield from self._attempt(replace(action, headers=headers))
                else:
                    outcome = None
                    yield action
        except StopIteration as stop:
            results: list[Any] = stop.value
            errors = [result for result in results if isinstance(result, Error)]
            record.has_failed = (
                bool(errors) and not isinstance(errors[0], Mismatch) and not _has_results(outcome)
            )
            if any(isinstance(error, UnknownOutcome) for error in errors):
                self._devices.seen.add("unknown outcomes")
            if errors:
                share = f" for {len(errors)} of {len(results)} items" if len(results) > 1 else ""
                self._devices.log(self.name, f"raises {type(errors[0]).__name__}{share}: {errors[0]}")
            return results
        finally:
            record.done_ns = self._devices.timestamp_ns()

    def _record_request(self, is_write: bool | None) -> tuple[int, DeviceRequest]:
        """Records the start of a request. Returns the record and its index."""
        record = DeviceRequest(self.name, is_write, self._devices.timestamp_ns())
        record.operation = self._devices.running_operation()
        self._devices.requests.append(record)
        return len(self._devices.requests) - 1, record

    def _delay(self, sender: str, receiver: str) -> float:
        between_nodes = self._devices.link_delay(sender, receiver) if sender != receiver else 0
        shortest, longest = self._latency
        return self._random.uniform(shortest, longest + self._delay_max) + between_nodes

    def _connect(self, url: str) -> Operation[ConnectTimeout | None]:
        if url not in self._nodes:
            raise ValueError(f"the client of the device {self.name!r} also has the URL {url}")
        if not self._is_offline():
            return None
        yield CONNECT_SECONDS
        return ConnectTimeout("the device is offline")

    def _ask_for_time(self, request: Request) -> Operation[object]:
        """This request is a part of connecting, so the faults of the application's messages do not apply."""
        if error := (yield from self._connect(request.gateway_url)):
            return error
        node_url = self._devices.node_urls[self._nodes[request.gateway_url]]
        return (yield replace(request, gateway_url=node_url, headers={ATTEMPT_HEADER: "0 0"}))

    def _attempt(self, request: Request) -> Operation[object]:
        if error := (yield from self._connect(request.gateway_url)):
            return error
        node = self._nodes[self._random.choice(self.urls) if self._is_balanced else request.gateway_url]
        deadline = time.monotonic() + request.timeout
        yield self._delay(self._home, node)
        target = request.target
        if _CURSOR.search(target) and self._random.random() < self._reset_probability:
            self._devices.log(self.name, "has its watch reset")
            target = _CURSOR.sub("", target)
        outcome: object = yield replace(request, target=target, gateway_url=self._devices.node_urls[node])
        yield max(0, min(self._delay(node, self._home), deadline - time.monotonic()))

        event = f"{_describe_request(request)} at {node}: {_describe_outcome(request, outcome)}"
        is_cut_off = self._is_offline() or time.monotonic() >= deadline
        if not isinstance(outcome, Response) or not (
            is_cut_off or self._random.random() < self._loss_probability
        ):
            self._devices.log(self.name, event)
            self._devices.seen.update(_situations(request, outcome))
            return outcome
        self._devices.log(self.name, f"{event}, but the response is lost")
        if self._outage_max and not is_cut_off:
            self.offline(self._random.uniform(0, self._outage_max))
        return TransportError("the response was lost")


def _check_outages(probability: float, outage_max: float) -> None:
    if not (0 <= probability <= 1 and 0 <= outage_max < math.inf):
        raise ValueError("the probability must be from 0 to 1, and `outage_max` a number of seconds")


def _is_write(request: Request) -> bool | None:
    path = request.target.partition("?")[0]
    if path.endswith(("/keys", "/watch")):
        return None
    return not request.is_read


def _has_results(outcome: object) -> bool:
    return isinstance(outcome, Response) and outcome.status == 200


def _situations(request: Request, outcome: object) -> Iterator[str]:
    if _is_write(request) or not isinstance(outcome, Response) or outcome.status != 200:
        return
    body = outcome.json()
    entries = body if isinstance(body, list) else body.get("entries", [body])
    if any(len(entry.get("siblings", ())) > 1 for entry in entries):
        yield "siblings"
    if _CURSOR.search(request.target) and body["reset"]:
        yield "resets"


def _describe_request(request: Request) -> str:
    url = URL(request.target, encoded=True)
    bucket, *endpoint = url.parts[3:]
    words = [request.method.lower() if endpoint == ["key"] else " ".join(endpoint)]
    words.append(("" if bucket == "default" else f"{bucket}/") + url.query.get("key", ""))
    if request.body:
        words.append(_shorten(request.body[: _SHOWN_BYTES_MAX + 1].decode(errors="replace")))
    if idempotency_key := request.headers.get("Idempotency-Key"):
        context = "with" if "Chinwag-Context" in request.headers else "no"
        words.append(f"({context} context, idempotency key {idempotency_key[1:-1][-8:]})")
    return " ".join(filter(None, words))


def _describe_outcome(request: Request, outcome: object) -> str:
    if not isinstance(outcome, Response):
        return str(outcome)
    if outcome.headers.get("Content-Type") == "application/problem+json":
        return str(outcome.json()["code"])
    if outcome.status == 200 and request.method == "GET" and (siblings := outcome.json().get("siblings")):
        values = [sibling["value"] for sibling in siblings]
        shown = " | ".join("deleted" if value is None else _shorten(str(value)) for value in values[:3])
        return shown + (f" ({len(values)} siblings)" if len(values) > 1 else "")
    if outcome.status == 200 and "/batch/" in request.target:
        if codes := [item["error"]["code"] for item in outcome.json() if "error" in item]:
            return f"{len(codes)} items failed, the first with {codes[0]}"
    return "ok" if outcome.status < 300 else f"HTTP {outcome.status}"


def _shorten(text: str) -> str:
    return repr(text[:_SHOWN_BYTES_MAX]) + ("..." if len(text) > _SHOWN_BYTES_MAX else "")
