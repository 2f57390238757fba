"""The Python client for chinwag. It talks to the cluster's HTTP gateways.

`_operations` and `_apply` build requests and interpret responses, and `_requests` retries the requests, all
without doing any I/O. `_clients` runs these generators, blocking or with asyncio, on the connection pools in
`_pools`. `chinwag.ops` defines the operations of `apply`. `chinwag.testing` runs a live or simulated cluster
for the tests of an application, and `chinwag.experiments` runs experiments and sweeps.
"""

from . import ops
from ._clients import AsyncClient, Client
from ._errors import (
    BatchError,
    BinaryError,
    Conflict,
    DiskFull,
    Error,
    Incomplete,
    Mismatch,
    Overloaded,
    Refused,
    Unavailable,
    UnknownOutcome,
)
from ._results import Changes, Entry, Page, Receipt, Sibling

__all__ = [
    "AsyncClient",
    "BatchError",
    "BinaryError",
    "Changes",
    "Client",
    "Conflict",
    "DiskFull",
    "Entry",
    "Error",
    "Incomplete",
    "Mismatch",
    "Overloaded",
    "Page",
    "Receipt",
    "Refused",
    "Sibling",
    "Unavailable",
    "UnknownOutcome",
    "ops",
]
