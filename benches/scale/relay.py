"""A UDP relay on the loopback interface that delays each datagram, in place of a long network link."""

import multiprocessing
import selectors
import socket
import time
from collections import deque
from contextlib import ExitStack, suppress
from multiprocessing.sharedctypes import Synchronized

BUFFER_BYTES = 16 << 20


def start_relay(target_port: int, round_trip: Synchronized, cleanup: ExitStack) -> int:
    """Starts a relay to `target_port`, and returns its port. `round_trip` is in seconds, and may be changed later."""
    listener = cleanup.enter_context(open_socket())
    target = ("127.0.0.1", target_port)
    process = multiprocessing.Process(target=relay, args=(listener, target, round_trip), daemon=True)
    process.start()
    cleanup.callback(process.kill)
    return listener.getsockname()[1]


def open_socket() -> socket.socket:
    udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
    udp.bind(("127.0.0.1", 0))
    return udp


def relay(listener: socket.socket, target: tuple[str, int], round_trip: Synchronized) -> None:
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ)
    # Each sender gets a socket of its own, on which the target's responses to that sender arrive.
    upstreams: dict[tuple[str, int], socket.socket] = {}
    queue: deque[tuple[float, socket.socket, bytes, tuple[str, int]]] = deque()
    while True:
        delay = round_trip.value / 2
        for ready, _ in selector.select(queue[0][0] - time.monotonic() if queue else None):
            with suppress(BlockingIOError):
                while True:
                    datagram, sender = ready.fileobj.recvfrom(1 << 16, socket.MSG_DONTWAIT)
                    if ready.fileobj is not listener:
                        queue.append((time.monotonic() + delay, listener, datagram, ready.data))
                        continue
                    if sender not in upstreams:
                        upstreams[sender] = open_socket()
                        selector.register(upstreams[sender], selectors.EVENT_READ, sender)
                    queue.append((time.monotonic() + delay, upstreams[sender], datagram, target))
        while queue and queue[0][0] <= time.monotonic():
            _, udp, datagram, destination = queue.popleft()
            udp.sendto(datagram, destination)
