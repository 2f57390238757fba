"""The HTTP requests, responses and errors that the operations exchange with the connection pools."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class Request:
    """One HTTP request. A pool sends it at most once."""

    method: str
    gateway_url: str
    target: str
    """The percent-encoded path and query that follow `gateway_url`."""
    headers: Mapping[str, str]
    body: bytes | None
    timeout: float
    """The seconds that a connected pool waits for the gateway."""
    is_read: bool
    is_long_poll: bool


@dataclass(slots=True)
class Response:
    """A complete HTTP response. Header names are case-insensitive."""

    status: int
    reason: str | None
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class TransportError(Exception):
    """No complete response arrived. The gateway may have received the request."""


class ConnectError(TransportError):
    """No connection was established, so the request was certainly not sent."""


class ConnectTimeout(ConnectError):
    """The connection was not established in time. One lost packet can cause this error."""


class PoolClosed(ConnectError):
    """The request was not sent, because the client was closed during the operation."""


class LongPollLimitReached(Exception):
    """A long poll was not sent, because too many are open."""
