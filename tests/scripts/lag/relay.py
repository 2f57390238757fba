"""A TCP relay that delays the bytes in either direction."""

import asyncio
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field

Address = tuple[str, int]


@dataclass
class Delay:
    """A delay that may change at any time. An infinite delay stalls connections without closing them."""

    seconds: float = 0
    both_ways: bool = False


@dataclass
class Route:
    server: Address
    replies: Delay = field(default_factory=Delay)
    requests: Delay = field(default_factory=Delay)
    source_host: str = "127.0.0.1"


async def listen(address: Address, route_of: Callable[[Address], Route]) -> asyncio.Server:
    async def serve(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        route = route_of(to_client.get_extra_info("peername"))
        with closing(to_client), suppress(OSError):
            from_server, to_server = await asyncio.open_connection(
                *route.server, local_addr=(route.source_host, 0)
            )
            await asyncio.gather(
                forward(from_client, to_server, route.requests, route.replies),
                forward(from_server, to_client, route.replies, route.requests),
            )

    return await asyncio.start_server(serve, *address)


async def forward(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: Delay, opposite: Delay
) -> None:
    chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

    def seconds() -> float:
        return opposite.seconds if opposite.both_ways else delay.seconds

    async def receive() -> None:
        with suppress(OSError):
            while chunk := await reader.read(1 << 16):
                chunks.put_nowait((time.monotonic(), chunk))
        chunks.put_nowait((time.monotonic(), b""))

    async def send() -> None:
        with closing(writer):
            while True:
                arrival, chunk = await chunks.get()
                while (remaining := arrival + seconds() - time.monotonic()) > 0:
                    await asyncio.sleep(min(remaining, 0.1))
                if not chunk or writer.is_closing():
                    return
                writer.write(chunk)

    await asyncio.gather(receive(), send())
