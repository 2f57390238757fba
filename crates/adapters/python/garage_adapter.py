#!/usr/bin/env python3
"""Garage's K2V API over plain HTTP. A level is a value of `consistency_mode`, a setting of the cluster."""

import asyncio
import base64
import hashlib
import json
import secrets
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, quote, unquote

from chinwag_adapter import (
    Deployment,
    Levels,
    LocalNode,
    ManagedAdapter,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    Siblings,
    find_program,
    requires,
    retry,
    serve,
)

with requires("httpx", "botocore"):
    import httpx
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

CAUSALITY_TOKEN = "X-Garage-Causality-Token"
# A read tries the third replica only after this timeout, which must therefore be shorter than a request's.
RPC_TIMEOUT_MS = 600
CONFIGURATION = """\
metadata_dir = "meta"
data_dir = "data"
replication_factor = {replication_factor}
consistency_mode = "{mode}"
rpc_secret = "{secret}"
rpc_bind_addr = "127.0.0.1:{node.port}"
rpc_public_addr = "127.0.0.1:{node.advertised_port}"
rpc_timeout_msec = {rpc_timeout_msec}

[s3_api]
s3_region = "garage"

[k2v_api]
api_bind_addr = "127.0.0.1:{node.client_port}"
"""


class Garage(ManagedAdapter):
    name = "garage"
    model = "siblings"
    # A node answers from its own data only in some modes, and only if it stores the partition.
    read_levels = [ReadLevel(mode, write_level=mode) for mode in ("consistent", "degraded", "dangerous")]
    write_levels = [level.name for level in read_levels]
    # Garage has no hinted handoff, and its anti-entropy runs every ten minutes.
    convergence_timeout_s = 720

    def __init__(self) -> None:
        self.clients: dict[str, httpx.AsyncClient] = {}
        self.needs_cleanup = False

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        mode, *other_modes = sorted({*levels.read_levels, *levels.write_levels})
        if other_modes:
            raise NotApplied(
                f"a Garage cluster cannot use both `{mode}` and `{other_modes[0]}`",
                "use the same level for all reads and writes of a run",
            )
        self.command = [find_program("garage", install="Garage 2 with K2V support"), "-c", "garage.toml"]
        self.local_nodes = nodes
        self.settings = {"replication_factor": min(len(nodes), 3), "rpc_timeout_msec": RPC_TIMEOUT_MS}
        secret = secrets.token_hex(32)
        for node in nodes:
            text = CONFIGURATION.format(node=node, mode=mode, secret=secret, **self.settings)
            Path(node.directory, "garage.toml").write_text(text)
        return [Server([*self.command, "server"], node.client_port) for node in nodes]

    async def open(self, deployment: Deployment) -> None:
        url, options = deployment.url, dict(parse_qsl(deployment.url.query))
        self.partition = deployment.namespace
        self.bucket = url.path.strip("/")
        if deployment.managed:
            self.bucket, key, secret = "chinwag", f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
            await self.form_cluster(key, secret)
        elif url.username and url.password and self.bucket:
            key, secret = unquote(url.username), unquote(url.password)
        else:
            raise NotApplied("the URL lacks a key or a bucket", "use garage://KEY_ID:SECRET@HOST:PORT/BUCKET")
        self.signer = SigV4Auth(Credentials(key, secret), "k2v", options.get("region", "garage"))
        for node, address in deployment.nodes.items():
            self.clients[node] = httpx.AsyncClient(base_url=f"http://{address}", trust_env=False)
            probe = partial(self.get, Request(node, "ready", "consistent", timeout_ms=1000))
            await retry(f"read through {node}", probe, seconds=30 if deployment.managed else 5)
        self.needs_cleanup = not deployment.managed

    async def form_cluster(self, key: str, secret: str) -> None:
        nodes = self.local_nodes
        peers = [await self.administer(node, "node id --quiet") for node in nodes]
        for index, node in enumerate(nodes):
            for peer in peers[index + 1 :]:
                await self.administer(node, f"node connect {peer}")
        ids = " ".join(peer.partition("@")[0] for peer in peers)
        for command in (
            f"layout assign --zone local --capacity 1G {ids}",
            "layout apply --version 1",
            f"bucket create {self.bucket}",
        ):
            await self.administer(nodes[0], command)
        # Every local user could read the secret in the arguments of `key import`.
        credentials = json.dumps({"accessKeyId": key, "secretAccessKey": secret})
        await self.administer(nodes[0], "json-api ImportKey -", credentials)
        await self.administer(nodes[0], f"bucket allow --read --write --key {key} {self.bucket}")

    async def administer(self, node: LocalNode, command: str, stdin: str = "") -> str:
        """Runs a `garage` command for a local node until it succeeds, and returns its output."""

        async def attempt() -> str:
            pipe = asyncio.subprocess.PIPE
            process = await asyncio.create_subprocess_exec(
                *self.command, *command.split(), cwd=node.directory, stdin=pipe, stdout=pipe, stderr=pipe
            )
            output, errors = await process.communicate(stdin.encode())
            if process.returncode:
                raise RuntimeError(errors.decode().strip())
            return output.decode().strip()

        return await retry(f"run `garage {command}`", attempt, seconds=20)

    async def get(self, request: Request) -> Siblings:
        response = await self.send(request.node, "GET", self.item_path(request))
        if response.status_code == httpx.codes.NOT_FOUND:
            return Siblings([], "")
        values = [base64.b64decode(value).decode() for value in response.json() if value is not None]
        return Siblings(values, response.headers[CAUSALITY_TOKEN])

    async def put(self, request: Request) -> None:
        await self.send(request.node, "PUT", self.item_path(request), request.value, request.context)

    async def delete(self, request: Request) -> None:
        await self.send(request.node, "DELETE", self.item_path(request), context=request.context)

    async def close(self) -> None:
        if self.needs_cleanup:
            # Below `consistent`, a node deletes only the values that it has received.
            for node in self.clients:
                await self.send(node, "POST", "?delete=", json.dumps([{"partitionKey": self.partition}]))

    def item_path(self, request: Request) -> str:
        return f"/{self.partition}?sort_key={quote(request.key, safe='')}"

    async def send(
        self, node: str, method: str, path: str, body: str = "", context: str | None = None
    ) -> httpx.Response:
        """Sends one signed request. Raises an error unless the request succeeds or the key does not exist."""
        client = self.clients[node]
        url = str(client.base_url.join(f"/{self.bucket}{path}"))
        headers = {
            "Accept": "application/json",
            "X-Amz-Content-SHA256": hashlib.sha256(body.encode()).hexdigest(),
        }
        if context:
            headers[CAUSALITY_TOKEN] = context
        signed = AWSRequest(method, url, headers)
        self.signer.add_auth(signed)
        try:
            response = await client.request(method, url, headers=dict(signed.headers), content=body)
        except httpx.ConnectError as error:
            raise NotApplied(f"cannot connect to {node}: {error}") from error
        if response.is_success or (method == "GET" and '"NoSuchKey"' in response.text):
            return response
        # Even after "503 Could not reach quorum", the node may have stored the value.
        raise RuntimeError(f"Garage responded with {response.status_code}: {' '.join(response.text.split())}")


if __name__ == "__main__":
    serve(Garage())
