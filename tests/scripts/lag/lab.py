"""Server processes, relays and certificates in a temporary directory."""

import asyncio
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from glob import glob
from pathlib import Path
from threading import Thread
from typing import Any, TypeVar

import relay

T = TypeVar("T")
HOSTS = [f"127.0.0.{number}" for number in range(1, 10)]
NOBODY = 65534
UNPRIVILEGED: dict[str, Any] = {"user": NOBODY, "group": NOBODY} if os.geteuid() == 0 else {}
PATIENCE_SECONDS = 120


class Failure(Exception):
    """A deployment or a run cannot continue."""


def wait_until(what: str, condition: Callable[[], T | None], *errors: type[Exception]) -> T:
    """Returns the first true result of `condition`. The exceptions in `errors` count as a false result."""
    deadline, reason = time.monotonic() + PATIENCE_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except errors as error:
            reason = f": {error}"
        time.sleep(0.1)
    raise Failure(f"waited {PATIENCE_SECONDS} s until {what}{reason}")


def program(name: str) -> str:
    directories = [*os.get_exec_path(), *sorted(glob("/usr/lib/postgresql/*/bin"), reverse=True), "/usr/sbin"]
    if path := shutil.which(name, path=os.pathsep.join(directories)):
        return path
    raise Failure(f"{name} is not on PATH")


def run(name: str, *arguments: str | Path, **options: Any) -> str:
    result = subprocess.run([program(name), *arguments], capture_output=True, text=True, **options)
    if result.returncode:
        raise Failure(f"{name} exited with {result.returncode}: {result.stderr}")
    return str(result.stdout).strip()


@dataclass
class Server:
    command: list[str]
    log: Path
    stop_signal: signal.Signals
    options: dict[str, Any]

    def start(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                self.command, stdout=log, stderr=log, start_new_session=True, **self.options
            )

    def stop(self) -> None:
        self.process.send_signal(self.stop_signal)
        self.process.wait()

    def owns(self, client: relay.Address) -> bool:
        """Returns whether this process opened the TCP connection whose local address is `client`."""
        local = f"{socket.inet_aton(client[0])[::-1].hex()}:{client[1]:04x}".upper()
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1] == local}
        for descriptor in glob(f"/proc/{self.process.pid}/fd/*"):
            with suppress(OSError):
                if os.readlink(descriptor) in sockets:
                    return True
        return False


class Lab(ExitStack):
    """Owns everything that a deployment starts, and stops it at the end of a `with` block."""

    def __init__(self, credentials: "Lab | None" = None) -> None:
        """Uses the password and the certificates of the lab `credentials`, or else new ones."""
        super().__init__()
        self.directory: Path = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="chinwag-lag-")))
        self.secret: str = credentials.secret if credentials else secrets.token_hex(8)
        self.password = f"{self.secret}@/"  # A URL must escape the last two characters.
        self.servers: list[Server] = []
        self.ports: set[int] = set()
        self.loop = asyncio.new_event_loop()
        Thread(target=self.loop.run_forever, daemon=True).start()

        self.ca, self.certificate, self.key = (
            f"{self.directory}/{name}.pem" for name in ("ca", "crt", "key")
        )
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
        names = ",".join(f"IP:{host}" for host in HOSTS)
        for arguments in (
            "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
            "-subj /CN=server -keyout key.pem -out crt.pem -CA ca.pem -CAkey ca.key"
            f" -addext basicConstraints=CA:FALSE -addext subjectAltName={names}",
        ):
            run("openssl", *request.split(), *arguments.split(), cwd=self.directory)
        if credentials:
            for name in ("ca.pem", "crt.pem", "key.pem"):
                shutil.copy(credentials.directory / name, self.directory)
        if UNPRIVILEGED:
            for path in (self.directory, self.key):
                os.chown(path, NOBODY, NOBODY)

    def port(self) -> int:
        """Returns a port that is free on every address, and that this lab has not returned before."""
        with socket.socket() as unused:
            unused.bind(("", 0))
            port: int = unused.getsockname()[1]
        if port in self.ports:
            return self.port()
        self.ports.add(port)
        return port

    def write(self, name: str, text: str) -> str:
        """Writes a file without the indentation of `text`, and returns the path."""
        path = self.directory / name
        path.write_text("".join(f"{line.strip()}\n" for line in text.splitlines()))
        return str(path)

    def start(
        self, name: str, *arguments: str, stop_signal: signal.Signals = signal.SIGKILL, **options: Any
    ) -> Server:
        """Starts the program `name`. The `options` are those of `subprocess.Popen`."""
        log = self.directory / f"{name}-{len(self.servers)}.log"
        server = Server([program(name), *arguments], log, stop_signal, {"cwd": self.directory, **options})
        server.start()
        self.servers.append(server)
        self.callback(server.stop)
        return server

    def relay(self, address: relay.Address, route: Callable[[relay.Address], relay.Route]) -> None:
        """Forwards each connection to `address`. The function `route` receives the client's address."""
        listener = asyncio.run_coroutine_threadsafe(relay.listen(address, route), self.loop).result()
        self.callback(self.loop.call_soon_threadsafe, listener.close)
