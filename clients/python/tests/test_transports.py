"""Tests what both clients send, and how they classify failures, against a scripted HTTP server."""

import asyncio
import contextlib
import gc
import gzip
import inspect
import json
import os
import pydoc
import random
import socket
import socketserver
import ssl
import subprocess
import threading
import time
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.client import HTTPMessage, parse_headers
from pathlib import Path
from typing import Any, get_type_hints
from unittest.mock import Mock

import pytest

from chinwag import (
    AsyncClient,
    Client,
    Receipt,
    Refused,
    Unavailable,
    UnknownOutcome,
    _deadlines,
    _pools,
    _requests,
)

pytestmark = pytest.mark.filterwarnings(
    "error::ResourceWarning", "error::pytest.PytestUnraisableExceptionWarning"
)

# A body that does not fit in the buffers of a socket.
LARGE_BODY = bytes(32 << 20)
DISCONNECT = b""
TIME_MS = 1_000_000
KEY_DOCUMENT = b'{"key": "k", "siblings": [{"value": "value"}]}'
# Calls an operation of a client, which is either blocking or asyncio, and returns the result.
Call = Callable[..., Any]
Connect = Callable[..., Call]


def response(status: int, *headers: str, body: bytes = b"") -> bytes:
    lines = [f"HTTP/1.1 {status} Reason", f"Content-Length: {len(body)}", *headers, "", ""]
    return "\r\n".join(lines).encode() + body


def problem(status: int, code: str) -> bytes:
    body = json.dumps({"status": status, "code": code, "detail": code, "hint": None})
    return response(status, "Content-Type: application/problem+json", body=body.encode())


ONE_RESULT = response(200, body=b'{"results": [{"result": 1}]}')


@dataclass
class ReceivedRequest:
    target: str
    headers: HTTPMessage
    connection: socket.socket


class ScriptedServer(socketserver.ThreadingTCPServer):
    """Records each request, and sends the next of `responses`, or else a successful response.

    The server disconnects after a response without a complete head, or with `Connection: close`.
    """

    daemon_threads = True

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.tls = tls
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.responses: list[bytes] = []
        self.requests: list[ReceivedRequest] = []
        self.reads_bodies = True
        self.before_response: Callable[[], object] = lambda: None
        self.disconnects = threading.Semaphore(0)

    def finish_request(self, request: Any, client_address: Any) -> None:
        with contextlib.suppress(OSError):
            connection = self.tls.wrap_socket(request, server_side=True) if self.tls else request
            with connection, connection.makefile("rb") as stream:
                while line := stream.readline():
                    headers = parse_headers(stream)
                    if line.split()[1].endswith(b"/health/live"):
                        connection.sendall(response(200, f"Chinwag-Time: {TIME_MS}"))
                        continue
                    if self.reads_bodies:
                        stream.read(int(headers.get("Content-Length", 0)))
                    self.requests.append(ReceivedRequest(line.split()[1].decode(), headers, connection))
                    self.before_response()
                    success = response(200, body=KEY_DOCUMENT) if line.startswith(b"GET") else response(204)
                    reply = self.responses.pop(0) if self.responses else success
                    connection.sendall(reply)
                    if b"\r\n\r\n" not in reply or b"Connection: close" in reply:
                        break
        self.disconnects.release()


@contextlib.contextmanager
def serve(tls: ssl.SSLContext | None = None) -> Iterator[ScriptedServer]:
    with ScriptedServer(tls) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(scope="module", autouse=True)
def collect_earlier_sockets() -> None:
    """An unclosed socket fails a test of this module, so the garbage of other modules must be gone."""
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        gc.collect()


@pytest.fixture
def server() -> Iterator[ScriptedServer]:
    with serve() as server:
        yield server


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a self-signed certificate for 127.0.0.1. Its key is in the file `key` next to it."""
    folder = tmp_path_factory.mktemp("tls")
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out certificate "
        "-subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
    return folder / "certificate"


@pytest.fixture
def tls_server(certificate: Path) -> Iterator[ScriptedServer]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_name("key"))
    with serve(context) as server:
        yield server


@pytest.fixture
def silent_address() -> Iterator[str]:
    """Yields an address that accepts connections, but never reads or writes."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    with asyncio.Runner() as runner, contextlib.ExitStack() as clients:

        def connect(urls: str | list[str], bucket: str = "default", **options: Any) -> Call:
            is_blocking = request.param == "blocking"
            client = (Client if is_blocking else AsyncClient)(urls, **options).bucket(bucket)

            def call(operation: str, *arguments: object) -> Any:
                result = getattr(client, operation)(*arguments)
                return result if is_blocking else runner.run(result)

            clients.callback(call, "close")
            return call

        yield connect
    gc.collect()


@pytest.mark.parametrize("write", [("put", "k", "v"), ("put", "k", ""), ("delete", "k"), ("increment", "k")])
def test_write_without_idempotency_key_is_not_resent_when_a_reused_connection_closes(
    connect: Connect, server: ScriptedServer, write: tuple[str, ...]
) -> None:
    call = connect(server.url)
    server.responses = [problem(409, "not-idempotent"), response(204), DISCONNECT]
    call("put", "k", "v")
    with pytest.raises(UnknownOutcome):
        call(*write)
    assert [request.connection for request in server.requests] == [server.requests[0].connection] * 3
    assert ["Idempotency-Key" in request.headers for request in server.requests] == [True, False, False]


def test_only_the_attempts_at_one_write_share_an_idempotency_key(
    connect: Connect, server: ScriptedServer
) -> None:
    call = connect(server.url)
    server.responses = [DISCONNECT, response(503), problem(504, "unknown")]
    call("put", "k", "v")
    call("put", "k", "v")
    *attempts, second_write = (request.headers["Idempotency-Key"] for request in server.requests)
    assert attempts == [attempts[0]] * 4 and second_write not in attempts


@pytest.mark.parametrize(
    ("rejections", "error"), [(["refused"], UnknownOutcome), (["not-idempotent", "refused"], Refused)]
)
def test_only_a_rejected_idempotency_key_proves_that_a_lost_attempt_failed(
    connect: Connect, server: ScriptedServer, rejections: list[str], error: type[Exception]
) -> None:
    server.responses = [DISCONNECT, *(problem(409, code) for code in rejections)]
    with pytest.raises(error):
        connect(server.url)("put", "k", "v")


def test_each_write_has_a_deadline_in_the_time_of_the_latest_response(
    connect: Connect, server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_deadlines, "time", Mock(monotonic=lambda: 0))
    call = connect(server.url, timeout=7)
    jumped = problem(503, "unavailable").replace(b"\r\n", b"\r\nChinwag-Time: 5000000\r\n", 1)
    server.responses = [jumped, response(204, "Chinwag-Time: 2000")]
    call("put", "k", "v")
    call("get", "k")
    call("delete", "k")
    deadlines = [request.headers["Chinwag-Deadline"] for request in server.requests]
    assert deadlines == [str(TIME_MS + 7000), "5007000", None, "9000"]


def test_connection_that_the_gateway_has_closed_is_not_reused(server: ScriptedServer) -> None:
    with Client(server.url) as client:
        client.get("k")
        server.requests[0].connection.shutdown(socket.SHUT_RDWR)
        assert server.disconnects.acquire(timeout=60)
        client.put("k", "v")


def test_expired_connection_is_not_reused(
    connect: Connect, server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_pools, "_IDLE_SECONDS_MAX", time.get_clock_info("monotonic").resolution)
    call = connect(server.url)
    call("get", "k")
    call("get", "k")
    assert server.requests[0].connection is not server.requests[1].connection


@pytest.mark.parametrize(
    "truncated", [b"HTTP/1.1 200 OK\r\nDate: x", response(200, "Connection: close", body=KEY_DOCUMENT)[:-1]]
)
def test_truncated_response_is_not_a_value(
    connect: Connect, server: ScriptedServer, truncated: bytes
) -> None:
    server.responses = [truncated]
    assert connect(server.url)("get", "k").value == b"value"


@pytest.mark.parametrize(("status", "error"), [(303, Refused), (307, Refused), (503, UnknownOutcome)])
def test_redirect_or_retry_after_does_not_resend_a_write(
    connect: Connect, server: ScriptedServer, status: int, error: type[Exception]
) -> None:
    server.responses = [
        problem(409, "not-idempotent"),
        response(status, "Location: /elsewhere", "Retry-After: 0"),
    ]
    with pytest.raises(error, match=f"HTTP {status}"):
        connect(server.url)("put", "k", "v")
    assert len(server.requests) == 2


@pytest.mark.parametrize(
    ("name", "segment", "parameter"),
    [(".", "%2E", "."), ("..", "%2E%2E", ".."), ("%2F", "%252F", "%252F"), ("a//b", "a%2F%2Fb", "a%2F%2Fb")],
)
def test_target_is_not_normalized(
    connect: Connect, server: ScriptedServer, name: str, segment: str, parameter: str
) -> None:
    connect(f"{server.url}/k v/", bucket=name)("get", name)
    assert server.requests[0].target.startswith(f"/k%20v/v1/buckets/{segment}/key?key={parameter}&")


def test_long_context_round_trips(connect: Connect, server: ScriptedServer) -> None:
    context = "c" * 60_000
    server.responses = [response(204, f"Chinwag-Context: {context}")]
    assert connect(server.url)("put", "k", "v", context).context == context
    assert server.requests[0].headers["Chinwag-Context"] == context


def test_request_has_the_token_and_no_automatic_headers(connect: Connect, server: ScriptedServer) -> None:
    # aiohttp never stores the cookies of an IP address.
    call = connect(server.url.replace("127.0.0.1", "localhost"), token="secret\n")
    server.responses = [response(204, "Set-Cookie: a=b; Path=/")]
    call("delete", "k")
    call("put", "k", bytes(2 << 20))
    headers = server.requests[1].headers
    assert (headers["Authorization"], headers["Content-Length"]) == ("Bearer secret", str(2 << 20))
    assert "Cookie" not in headers and "Content-Type" not in headers
    assert headers.get("Accept-Encoding", "identity") == "identity"


def test_response_that_a_proxy_compressed_is_decoded(connect: Connect, server: ScriptedServer) -> None:
    server.responses = [response(200, "Content-Encoding: gzip", body=gzip.compress(KEY_DOCUMENT))]
    assert connect(server.url)("get", "k").value == b"value"


def test_proxy_variables_are_ignored(
    connect: Connect, server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", "")
    connect(server.url)("put", "k", "v")


def test_each_connection_resolves_the_host_name(
    connect: Connect, server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts = []
    resolve = socket.getaddrinfo

    def record_host(host: str, *arguments: Any, **options: Any) -> Any:
        hosts.append(host)
        return resolve("127.0.0.1", *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", record_host)
    call = connect(server.url.replace("127.0.0.1", "gateway"))
    server.responses = [response(204, "Connection: close")]
    call("delete", "k")
    call("delete", "k")
    assert hosts == ["gateway"] * 2


def test_url_with_a_password_is_rejected() -> None:
    with pytest.raises(ValueError, match="pass `token`"):
        Client("http://alice:secret@127.0.0.1:1")


def test_certificate_is_verified_as_configured(
    connect: Connect, tls_server: ScriptedServer, certificate: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trusting = ssl.create_default_context(cafile=certificate)
    wrong_name = tls_server.url.replace("127.0.0.1", "localhost")
    for url, verify in [(tls_server.url, True), (wrong_name, trusting)]:
        with pytest.raises(Unavailable, match="certificate verify failed"):
            connect(url, verify=verify, timeout=0.001)("put", "k", "v")
    assert not tls_server.requests

    connect(tls_server.url, verify=trusting)("put", "k", "v")
    connect(wrong_name, verify=False)("put", "k", "v")
    trusting.check_hostname = False
    connect(wrong_name, verify=trusting)("put", "k", "v")
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    connect(tls_server.url)("put", "k", "v")


def test_plain_http_loads_no_certificates(
    connect: Connect, server: ScriptedServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ssl, "create_default_context", lambda: pytest.fail("certificates were loaded"))
    assert connect(server.url)("get", "k").value == b"value"


class Retried(Exception):
    """The client was about to retry a request."""


def test_failed_connection_is_retried_only_after_a_timeout_or_an_earlier_connection(
    connect: Connect, tls_server: ScriptedServer, silent_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_requests.Backoff, "next_delay", Mock(side_effect=Retried))
    with serve() as server:
        server.responses = [response(204, "Connection: close")]
        was_connected = connect(server.url)
        was_connected("put", "k", "v")
    for call in [was_connected, connect(f"https://{silent_address}")]:
        with pytest.raises(Retried):
            call("get", "k")
    for refusing_or_untrusted in [server.url, tls_server.url]:
        with pytest.raises(Unavailable, match="cannot connect"):
            connect(refusing_or_untrusted)("get", "k")


@pytest.mark.parametrize("client_type", [Client, AsyncClient])
def test_help_shows_the_results_of_operations(client_type: type[Client | AsyncClient]) -> None:
    assert "Generator" not in pydoc.render_doc(client_type)
    assert inspect.signature(client_type.put).return_annotation is Receipt
    assert get_type_hints(client_type.put)["return"] is Receipt
    assert list(inspect.signature(client_type.expire).parameters) == ["self", "key", "ttl", "only_if"]
    assert inspect.signature(client_type.expire).return_annotation is bool


def test_write_fails_over_if_no_connection_is_established(
    connect: Connect, server: ScriptedServer, silent_address: str
) -> None:
    connect(["http://127.0.0.1:1", f"https://{silent_address}", server.url], prefer_first=True)(
        "put", "k", "v"
    )
    assert len(server.requests) == 1


@pytest.mark.parametrize("value", [b"v", LARGE_BODY], ids=["response", "upload"])
def test_write_that_times_out_has_an_unknown_outcome(
    connect: Connect, silent_address: str, value: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_requests, "_GRACE_SECONDS", 0)
    call = connect(f"http://{silent_address}", timeout=0.05)
    # The client sends no write before it has learned the time.
    with pytest.raises(Unavailable):
        call("put", "k", value)
    monkeypatch.setattr(_deadlines.OrderingClock, "needs_response", lambda _: False)
    with pytest.raises(UnknownOutcome):
        call("put", "k", value)


@pytest.mark.parametrize("prefer_first", [False, True])
def test_client_starts_at_a_random_url_and_stays_until_it_fails(
    connect: Connect, server: ScriptedServer, prefer_first: bool
) -> None:
    urls = [f"{server.url}/{name}" for name in "abc"]
    first_urls = set()
    # A random start misses one of the URLs with a probability below 1e-10.
    for _ in range(60):
        call = connect(urls, prefer_first=prefer_first)
        server.requests.clear()
        server.responses = [response(204), problem(503, "unavailable")]
        for _ in range(3):
            call("put", "k", "v")
        first, failed, retried, last = (request.target[1] for request in server.requests)
        assert first == failed != retried == last
        first_urls.add(first)
        call("close")
    assert first_urls == ({"a"} if prefer_first else {"a", "b", "c"})


def test_forked_workers_start_at_different_urls(server: ScriptedServer) -> None:
    with Client([f"{server.url}/{name}" for name in "ab"]) as client:
        client.get("k")
        for _ in range(35):
            if (child := os.fork()) == 0:
                try:
                    random.seed(1)
                    client.get("k")
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
    assert {request.target[1] for request in server.requests[1:]} == {"a", "b"}


def test_keys_that_do_not_fit_in_a_response_are_requested_from_the_same_gateway(
    connect: Connect, server: ScriptedServer
) -> None:
    entry = json.loads(KEY_DOCUMENT)
    too_much = {"error": {"status": 429, "code": "too-much", "detail": "full", "hint": None}}
    server.responses = [
        response(200, body=json.dumps([entry] + [too_much] * n).encode()) for n in (3, 2, 1, 0)
    ]
    call = connect([f"{server.url}/{name}" for name in "ab"])
    assert [entry.value for entry in call("get_many", ["k"] * 4)] == [b"value"] * 4
    assert len({request.target for request in server.requests}) == 1


def test_bucket_that_rejects_the_idempotency_key_of_a_list_still_gets_that_of_a_put(
    connect: Connect, server: ScriptedServer
) -> None:
    call = connect(server.url)
    server.responses = [problem(409, "not-idempotent"), ONE_RESULT, ONE_RESULT, response(204)]
    call("increment", "k")
    call("increment", "k")
    call("put", "k", "v")
    assert ["Idempotency-Key" in it.headers for it in server.requests] == [True, False, False, True]


def test_list_of_reads_is_repeated_without_an_idempotency_key(
    connect: Connect, server: ScriptedServer
) -> None:
    server.responses = [DISCONNECT, ONE_RESULT]
    assert connect(server.url)("contains", "k", "member") is True
    assert ["Idempotency-Key" in request.headers for request in server.requests] == [False, False]


def test_close_ends_an_asyncio_watch(server: ScriptedServer) -> None:
    async def close_while_watching() -> None:
        server.responses = [response(200, body=b"v")[:-1]]
        client = AsyncClient(server.url, timeout=60)
        loop, received = asyncio.get_running_loop(), asyncio.Event()
        server.before_response = lambda: loop.call_soon_threadsafe(received.set)
        watching = asyncio.ensure_future(anext(client.watch()))
        await received.wait()
        await client.close()
        with pytest.raises(Unavailable, match="closed"):
            await watching

    asyncio.run(close_while_watching())


def test_rejection_during_the_upload_is_reported(server: ScriptedServer) -> None:
    server.reads_bodies = False
    server.responses = [response(413, "Connection: close")]
    with pytest.raises(Refused, match="413"), Client(server.url) as client:
        client.put("k", LARGE_BODY)


def test_close_during_a_blocking_request_closes_its_connection(server: ScriptedServer) -> None:
    client = Client(server.url)
    pool = client._pools.get()
    server.before_response = pool.close
    client.put("k", "v")
    assert server.disconnects.acquire(timeout=60)


@pytest.mark.parametrize("closes", [False, True], ids=["cancel", "close"])
def test_interrupted_asyncio_write_closes_its_connection(server: ScriptedServer, closes: bool) -> None:
    async def interrupt_write() -> None:
        loop = asyncio.get_running_loop()
        received = asyncio.Event()
        server.before_response = lambda: loop.call_soon_threadsafe(received.set)
        # The client keeps waiting for the body of this response.
        server.responses = [response(200, body=b"v")[:-1]]
        client = AsyncClient(server.url, timeout=60)
        write = asyncio.create_task(client.put("k", "v"))
        await received.wait()
        if closes:
            await client.close()
        else:
            write.cancel()
        with pytest.raises(UnknownOutcome if closes else asyncio.CancelledError):
            await write
        assert await asyncio.to_thread(server.disconnects.acquire, timeout=60)

    asyncio.run(interrupt_write())


def test_close_ends_an_asyncio_request_that_is_reading_a_body(server: ScriptedServer) -> None:
    async def close_while_reading() -> None:
        server.responses = [response(200, body=b"v")[:-1]]
        client = AsyncClient(server.url, timeout=60)
        pool = client._pools.get(asyncio.get_running_loop())
        write = asyncio.create_task(client.put("k", "v"))
        while not pool._responses and not write.done():
            await asyncio.sleep(0)
        await client.close()
        with pytest.raises(UnknownOutcome, match="closed"):
            await asyncio.wait_for(write, 60)

    asyncio.run(close_while_reading())


def test_connections_close_with_their_event_loop(
    server: ScriptedServer, caplog: pytest.LogCaptureFixture
) -> None:
    client = AsyncClient(server.url)
    for _ in range(2):
        asyncio.run(client.get("k"))
        assert server.disconnects.acquire(timeout=60)
    del client

    async def use_and_drop_a_client() -> None:
        await AsyncClient(server.url).get("k")

    asyncio.run(use_and_drop_a_client())
    assert server.disconnects.acquire(timeout=60)
    gc.collect()
    assert not caplog.records


def test_forked_child_does_not_disturb_the_asyncio_connections_of_its_parent(server: ScriptedServer) -> None:
    client = AsyncClient(server.url)
    with asyncio.Runner() as runner:
        runner.run(client.put("k", "v"))
        connector = client._pools.get(runner.get_loop())._http.connector
        assert connector
        if (child := os.fork()) == 0:
            try:
                asyncio.run(client.put("k", "v"))
                # The interpreter runs this finalizer when a child exits normally.
                connector.__del__()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        runner.run(client.put("k", "v"))
    before, in_child, after = (request.connection for request in server.requests)
    assert before is after and before is not in_child
