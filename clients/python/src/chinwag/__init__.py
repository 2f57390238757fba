"""The Python client for chinwag. It talks to the cluster's HTTP gateways.

`_operations` and `_typed` build requests and interpret responses, without doing any I/O. `_clients` runs
these operations, blocking or with asyncio, on the connection pools in `_pools`. `chinwag.testing` runs a live
or simulated cluster for the tests of an application, and `chinwag.experiments` runs experiments and sweeps.
"""

from ._clients import AsyncClient, Client
from ._errors import (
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
from ._operations import Changes, Entry, Page, Receipt, Sibling

__all__ = [
    "AsyncClient",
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
]
