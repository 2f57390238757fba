"""An etcd cluster of three members, whose logins expire after five seconds."""

import ssl
from base64 import b64decode, b64encode
from functools import partial
from typing import Any

import httpx

from deployment import Deployment, Node
from lab import HOSTS, Lab, run, wait_until
from relay import Address, Delay, Route


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


PRIVILEGES = {"permType": "READWRITE", "key": encode("chinwag:"), "range_end": encode("chinwag;")}


class Etcd(Deployment):
    lag_metric = "difference of raftAppliedIndex in entries"
    read_level = "one"
    needs_setup = False
    errors = (httpx.HTTPError,)

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.version = f"etcd {run('etcd', '--version').split()[2]}"
        self.http = lab.enter_context(
            httpx.Client(verify=ssl.create_default_context(cafile=lab.ca), timeout=30)
        )
        self.client_port, self.peer_port, self.peer_relay_port = lab.port(), lab.port(), lab.port()
        self.has_logins = False
        self.target = self.start(HOSTS[2])
        self.primary, self.spare = map(self.start, HOSTS[:2])
        self.promote()
        for path, body in (
            ("kv/put", {"key": encode("orders"), "value": encode("1")}),
            ("auth/user/add", {"name": "root", "password": "admin"}),
            ("auth/role/add", {"name": "root"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/user/add", {"name": "app", "password": lab.password}),
            ("auth/role/add", {"name": "chinwag"}),
            ("auth/role/grant", {"name": "chinwag", "perm": PRIVILEGES}),
            ("auth/user/grant", {"user": "app", "role": "chinwag"}),
            ("auth/enable", {}),
        ):
            self.call(self.primary, path, **body)
        self.has_logins = True

    def start(self, host: str) -> Node:
        lab, relay_port = self.lab, self.lab.port()
        peers = ",".join(f"{peer}=http://{peer}:{self.peer_relay_port}" for peer in HOSTS[:3])
        # A simple token never expires while it is in use, but a JSON Web Token does.
        flags = f"""--name {host} --initial-cluster {peers} --pre-vote --logger zap
            --listen-peer-urls http://{host}:{self.peer_port}
            --initial-advertise-peer-urls http://{host}:{self.peer_relay_port}
            --listen-client-urls https://{host}:{self.client_port}
            --advertise-client-urls https://{host}:{relay_port}
            --cert-file {lab.certificate} --key-file {lab.key}
            --auth-token jwt,priv-key={lab.key},sign-method=ES256,ttl=5s --bcrypt-cost 4"""
        node = Node(host, relay_port, lab.start("etcd", *flags.split()))
        if host == HOSTS[2]:
            self.target_server = host, self.client_port
            lab.relay((host, relay_port), self.route_to_target)
        else:
            lab.relay((host, relay_port), lambda _: Route((host, self.client_port)))
        lab.relay((host, self.peer_relay_port), partial(self.peer_route, host))
        return node

    def peer_route(self, host: str, client: Address) -> Route:
        """Delays everything that the target receives, on connections that either side has opened."""
        if host == self.target.host:
            return Route((host, self.peer_port), requests=self.link)
        return Route((host, self.peer_port), self.link if self.target.server.owns(client) else Delay())

    def post(self, node: Node, path: str, body: dict[str, Any], token: str | None = None) -> Any:
        url = f"https://{node.host}:{self.client_port}/v3/{path}"
        response = self.http.post(url, json=body, headers={"Authorization": token} if token else {})
        return response.raise_for_status().json()

    def call(self, node: Node, path: str, **body: Any) -> Any:
        login = {"name": "root", "password": "admin"}
        token = self.post(self.primary, "auth/authenticate", login)["token"] if self.has_logins else None
        return self.post(node, path, body, token)

    def status(self, node: Node) -> Any:
        return self.call(node, "maintenance/status")

    def entries(self, node: Node) -> dict[str, Any]:
        reply = self.call(node, "kv/range", key=encode("\0"), range_end=encode("\0"), serializable=True)
        return {b64decode(entry["key"]).decode(): entry for entry in reply.get("kvs", [])}

    def url(self, *further_nodes: str) -> str:
        return f"etcd://{self.login}@{','.join([self.primary.name, *further_nodes])}"

    def write_marker(self, value: str) -> None:
        self.call(self.primary, "kv/put", key=encode("marker"), value=encode(value))

    def read_marker(self, node: Node) -> str | None:
        return b64decode(self.entries(node).get("marker", {}).get("value", "")).decode()

    def promote(self) -> None:
        def leads() -> bool:
            status = self.status(self.primary)
            member, leader = status["header"]["member_id"], status.get("leader")
            if leader and leader != member:
                node = next(n for n in self.replicas() if self.status(n)["header"]["member_id"] == leader)
                self.call(node, "maintenance/transfer-leadership", targetID=member)
            return bool(leader == member)

        wait_until(f"{self.primary.name} leads", leads, *self.errors)

    def end_logins(self) -> int:
        """Sets the same password again, which invalidates the user's tokens."""
        self.call(self.primary, "auth/user/changepw", name="app", password=self.lab.password)
        return 1

    def add_member_without_reads(self) -> list[str]:
        peer = f"http://{HOSTS[3]}:{self.peer_port}"
        add = partial(self.call, self.primary, "cluster/member/add", peerURLs=[peer], isLearner=True)
        wait_until("the cluster has a learner", add, *self.errors)
        return []

    def own_lag(self) -> float | None:
        behind, ahead = (int(self.status(node)["raftAppliedIndex"]) for node in (self.target, self.primary))
        return ahead - behind

    def bystander(self) -> dict[str, object]:
        entries = self.entries(self.primary).items()
        return {
            "members": self.call(self.primary, "cluster/member/list")["members"],
            **{key: entry for key, entry in entries if not key.startswith(("chinwag:", "marker"))},
        }

    def run_data(self) -> dict[str, bool]:
        entries = self.entries(self.primary).items()
        return {key: "lease" in entry for key, entry in entries if key.startswith("chinwag:")}
