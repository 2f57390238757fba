"""Lets a test observe the requests of a blocking client, and drop their responses."""

from collections.abc import Callable

from chinwag import Client
from chinwag._http import Request, Response, TransportError


def intercept(client: Client, hook: Callable[[Request, Callable[[Request], Response]], Response]) -> None:
    """Makes `client` call `hook` with each request and the function that sends a request."""
    pool = client._pools.get()
    send = pool.send
    pool.send = lambda request: hook(request, send)  # type: ignore[method-assign]


def drop_responses(client: Client, method: str, count: int) -> list[Response]:
    """Drops the next `count` responses to requests with `method`. Returns the list that collects them."""
    dropped: list[Response] = []

    def drop(request: Request, send: Callable[[Request], Response]) -> Response:
        response = send(request)
        if request.method == method and len(dropped) < count:
            dropped.append(response)
            raise TransportError("lost")
        return response

    intercept(client, drop)
    return dropped
