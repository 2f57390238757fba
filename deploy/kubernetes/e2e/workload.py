"""A client that puts and deletes keys at quorum, and checks the cluster against what was acknowledged."""

import json
import random
import socket
import ssl
import threading
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPException

BUCKET = "/v1/buckets/default"
BATCH_KEYS = 200
JSON = {"Content-Type": "application/json"}


class Service:
    """Connects to a random ready endpoint of a service, as kube-proxy would, and verifies its certificate."""

    def __init__(self, name, port, authority, token):
        self.name = name
        self.port = port
        self.token = token
        self.tls = ssl.create_default_context(cadata=authority)
        self.addresses = []

    def connect(self):
        if not (addresses := self.addresses):
            raise ConnectionRefusedError(f"{self.name} has no ready endpoint")
        connection = socket.create_connection((random.choice(addresses), self.port), timeout=1)
        connection.settimeout(20)
        return self.tls.wrap_socket(connection, server_hostname=f"{self.name}.default.svc")

    def request(self, method, path, body=None, headers=None):
        """Returns the headers and the body of a successful response."""
        with closing(HTTPConnection(self.name)) as connection:
            connection.sock = self.connect()
            connection.request(
                method, path, body, {"Authorization": f"Bearer {self.token}", **(headers or {})}
            )
            response = connection.getresponse()
            if response.status >= 300:
                raise HTTPException(f"{method} {path}: {response.status} {response.read()}")
            return response.headers, response.read()


class Workload(threading.Thread):
    """Puts each key once, with its name as its value. Every fourth request deletes a random earlier key.

    A request is never retried. A key whose last request failed may be in either state, and is not checked.
    """

    def __init__(self, service, rate):
        super().__init__(daemon=True)
        self.service = service
        self.interval = 1 / rate
        self.stopping = threading.Event()
        self.contexts = {}  # The keys that must exist, with the causal contexts of their puts.
        self.deleted = set()
        self.outcomes = Counter()

    def run(self):
        while not self.stopping.wait(self.interval):
            try:
                self.write(self.outcomes.total())
                self.outcomes["acknowledged"] += 1
            except (OSError, HTTPException):
                self.outcomes["failed"] += 1

    def write(self, number):
        if number % 4 == 0 and self.contexts:
            key = random.choice(list(self.contexts))
            headers = {"Chinwag-Context": self.contexts.pop(key)}
            self.service.request("DELETE", f"{BUCKET}/keys/{key}", headers=headers)
            self.deleted.add(key)
        else:
            key = f"key-{number}"
            headers, _ = self.service.request("PUT", f"{BUCKET}/keys/{key}", key)
            self.contexts[key] = headers["Chinwag-Context"]

    def snapshot(self):
        """Returns the expected values of all keys whose last request has been acknowledged."""
        return {key: [key] for key in self.contexts.copy()} | {key: [] for key in self.deleted.copy()}

    def verify(self, expected):
        """Reads the keys of a snapshot from all their replicas."""
        keys = list(expected)
        for start in range(0, len(keys), BATCH_KEYS):
            batch = keys[start : start + BATCH_KEYS]
            _, body = self.service.request(
                "POST", f"{BUCKET}/batch/get?consistency=all", json.dumps(batch), JSON
            )
            for key, result in zip(batch, json.loads(body), strict=True):
                assert "error" not in result, f"{key}: {result}"
                values = [sibling["value"] for sibling in result["siblings"]]
                was_deleted_since = values == [] and key not in self.contexts
                assert values == expected[key] or was_deleted_since, (
                    f"{key}: expected {expected[key]}: {result}"
                )
