"""Runs the bundled proxy configurations on a port that the operating system chooses.

tests/it/http.rs runs this file as a program: `proxies.py NAME URL...` prints the proxy's URL, and runs until
its standard input is closed.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path

PROXY_CONFIGS = Path(__file__).parents[3] / "deploy/proxies"
# The part of Debian's nginx.conf around conf.d, with a cache that would keep every response if it could.
NGINX_MAIN = """
daemon off; pid nginx.pid; error_log stderr;
events { worker_connections 2048; }
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path unused; uwsgi_temp_path unused; scgi_temp_path unused;
    proxy_cache_path cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid any 1h;
    include shipped.conf;
}
"""


@contextmanager
def proxy(name: str, nodes: list[str], folder: Path) -> Iterator[str]:
    """Starts `nginx` or `haproxy` in front of `nodes`, and yields its URL."""
    program = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if not program:
        raise FileNotFoundError(f"{name} is not installed; `.ci/run long` installs it")
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        listener.setblocking(False)
        address, fd = f"127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        config = (PROXY_CONFIGS / ("nginx.conf" if name == "nginx" else "haproxy.cfg")).read_text()
        upstreams = cycle(url.removeprefix("http://") for url in nodes)
        config = config.replace("127.0.0.1:8080", "LISTENER")
        config = re.sub(r"127\.0\.0\.1:800\d", lambda _: next(upstreams), config)
        if len(nodes) == 1:
            # The caller wants this node's response even while the node is not ready.
            config = config.replace("check inter 1s ", "")
        (folder / "shipped.conf").write_text(
            config.replace("LISTENER", address if name == "nginx" else f"fd@{fd}")
        )
        # The workers of an nginx that root starts would otherwise have no access to the folder.
        (folder / "nginx.conf").write_text(("user root;" if os.geteuid() == 0 else "") + NGINX_MAIN)
        arguments = (
            ["-p", str(folder), "-c", "nginx.conf"] if name == "nginx" else ["-db", "-f", "shipped.conf"]
        )
        with subprocess.Popen(
            [program, *arguments], cwd=folder, env={"NGINX": f"{fd};"}, pass_fds=[fd]
        ) as process:
            listener.close()
            try:
                yield f"http://{address}/kv"
            finally:
                process.terminate()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, proxy(sys.argv[1], sys.argv[2:], Path(folder)) as url:
        print("serves", url, flush=True)
        sys.stdin.read()
