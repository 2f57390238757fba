"""The child process that simulates the nodes and owns the clock.

The module `application` of the crate `chinwag-lab` describes the messages.
"""

import asyncio
import base64
import contextlib
import hashlib
import http.client
import io
import itertools
import json
import math
import re
import selectors
import subprocess
from collections.abc import Callable
from typing import Any

from ._cluster import ClusterError
from ._devices import ATTEMPT_HEADER
from ._http import ConnectError, Request, Response, TransportError

# Later, the event loop's floats no longer resolve microseconds.
_SECONDS_MAX = 100 * 366 * 86400


class SimulationError(Exception):
    """The code cannot be simulated or does not end, or the simulator has stopped."""


class Abort(SystemExit):
    """Ends a simulation, whose caller then gets a `SimulationError`.

    Unlike other exceptions, a `SystemExit` passes through asyncio's tasks and an application's retry loops.
    """


class Simulator(selectors.SelectSelector):
    """The process, as the selector of an event loop. The nodes run while the loop waits."""

    def __init__(self, binary: str, time_limit: float = math.inf) -> None:
        super().__init__()
        self.now_ns = 0
        self.on_advance: Callable[[int], object] = lambda elapsed_ns: None
        self.is_computing = False
        self.digest = hashlib.sha256()
        """The hash of all messages."""
        self._time_limit = time_limit
        self._jumped_ns = 0
        self._task_numbers = itertools.count()
        self._tasks: dict[int, asyncio.Future[Any]] = {}
        self._process = subprocess.Popen(
            [binary, "dev", "--simulate"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        )

    def call(self, **message: object) -> Any:
        """Sends a message that has a reply. Raises `ClusterError` if the reply is an error."""
        assert self._process.stdin and self._process.stdout
        self._send(message)
        self.is_computing = True
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.flush()
        line = self._process.stdout.readline()
        self.is_computing = False
        if not line.endswith(b"\n"):
            raise Abort(
                f"the simulator has exited with code {self._process.wait()}; see its log on standard error"
            )
        return _result_of(json.loads(line))

    async def command(self, line: str) -> str:
        return str(await self._run_task("command", line=line))

    async def send(self, request: Request) -> Response:
        """Sends one HTTP request to a node, as a connection pool does."""
        if ATTEMPT_HEADER not in request.headers:
            raise Abort(
                f"{request.gateway_url} is not simulated; create the client with `sim.device(NAME).urls`"
            )
        body = request.body or b""
        headers = {"Host": "localhost", "Content-Length": len(body), **request.headers}
        head = [
            f"{request.method} {request.target} HTTP/1.0",
            *(f"{name}: {value}" for name, value in headers.items()),
            "",
            "",
        ]
        try:
            async with asyncio.timeout(request.timeout):
                encoded = await self._run_task(
                    "http",
                    attempt=[int(number) for number in request.headers[ATTEMPT_HEADER].split()],
                    node=request.gateway_url.removeprefix("http://"),
                    bytes=base64.b64encode("\r\n".join(head).encode() + body).decode(),
                )
        except TimeoutError:
            raise TransportError("timed out") from None
        if encoded is None:
            raise ConnectError("the node is not running")
        if not encoded:
            raise TransportError("the node was killed")
        # The header shows the real time.
        response = re.sub(rb"\r\ndate: [^\r]*", b"", base64.b64decode(encoded), count=1)
        self.digest.update(response)
        stream = io.BytesIO(response)
        _version, status, reason = stream.readline().decode().rstrip().split(" ", 2)
        parsed_headers: Any = http.client.parse_headers(stream)
        return Response(int(status), reason, parsed_headers, stream.read())

    def link_delay(self, sender: str, receiver: str) -> float:
        """Returns a random one-way delay of the link between two nodes, in seconds."""
        return float(self.call(link_delay={"from": sender, "to": receiver}) / 1e9)

    def jump(self, seconds: float) -> None:
        """Moves all clocks forward at once. The jump does not count toward the time limit."""
        if self.now_ns / 1e9 + seconds > _SECONDS_MAX:
            raise Abort("a simulation cannot last longer than 100 years")
        jump_ns = round(seconds * 1e9)
        self._send({"jump": jump_ns})
        self._advance(jump_ns)
        self._jumped_ns += jump_ns

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout == 0:
            return []
        if timeout is None and not self._tasks:
            raise Abort("the code has a deadlock: all tasks wait, and none waits for a timer or a request")
        seconds_left = self._time_limit - (self.now_ns - self._jumped_ns) / 1e9
        if seconds_left <= 0:
            raise Abort(
                f"the code has not ended after {self._time_limit:g} simulated seconds; look for an endless "
                "loop, or raise `time_limit`. Each `sim.skip` counts as about a minute."
            )
        reply = self.call(advance=self.now_ns + math.ceil(min(timeout or 60, seconds_left) * 1e9))
        self._advance(reply["now_ns"] - self.now_ns)
        if reply["finished"]:
            number, result = reply["finished"]
            if not (future := self._tasks.pop(number)).cancelled():
                future.set_result(result)
        return []

    def kill(self) -> None:
        self._process.kill()

    def close(self) -> None:
        with contextlib.suppress(BrokenPipeError), self._process:
            self.kill()
        super().close()

    def _advance(self, elapsed_ns: int) -> None:
        self.now_ns += elapsed_ns
        self.on_advance(elapsed_ns)

    async def _run_task(self, kind: str, **fields: object) -> Any:
        number = next(self._task_numbers)
        self._send({kind: {"task": number, **fields}})
        return _result_of(await self._tasks.setdefault(number, asyncio.Future()))

    def _send(self, message: object) -> None:
        assert self._process.stdin
        line = json.dumps(message).encode() + b"\n"
        self.digest.update(line)
        # The next `call` reports that the process has exited.
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(line)


def _result_of(reply: dict[str, Any]) -> Any:
    if "error" in reply:
        raise ClusterError(reply["error"] + (f"\nhint: {reply['hint']}" if reply["hint"] else ""))
    return reply["ok"]
