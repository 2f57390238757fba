"""A client of a chinwag cluster, over HTTP.

`_operations` says what to send and what an answer means, without doing either; `_clients` carries that out,
blocking or with asyncio, on the connections of `_pools`.
"""

from ._clients import AsyncClient, Client
from ._errors import Error, Incomplete, Mismatch, Refused, Unavailable, UnknownOutcome
from ._merge import Counter, Map, Set
from ._operations import Changes, Entry, Page, Receipt

__all__ = [
    "AsyncClient",
    "Changes",
    "Client",
    "Counter",
    "Entry",
    "Error",
    "Incomplete",
    "Map",
    "Mismatch",
    "Page",
    "Receipt",
    "Refused",
    "Set",
    "Unavailable",
    "UnknownOutcome",
]
