"""Redis or Valkey with two replicas: alone, with Sentinel, and as one of three shards of a Cluster."""

import re
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from deployment import Deployment, Node
from lab import HOSTS, Lab, run, wait_until

MARKER, ORDERS = "{b}marker", "{b}orders"  # The slot of `b` belongs to the first shard.


class Redis(Deployment):
    read_level = "one"
    lag_metric = "lag in s"
    errors = (redis.RedisError,)
    lists_stopped_replicas = False

    def __init__(self, lab: Lab, program: str) -> None:
        super().__init__(lab)
        self.program = program
        self.version = f"{program} {run(program, '--version').split('v=')[1].split()[0]}"
        self.clients: dict[str, redis.Redis] = {}
        # The relays need to know the target when the first client connects.
        self.target = self.start(HOSTS[2])
        self.primary, self.spare = map(self.start, HOSTS[:2])
        self.connect_nodes()
        wait_until(
            "the primary accepts a write", lambda: self.call(self.primary, "SET", ORDERS, 1), *self.errors
        )

    def launch(self, host: str, port: int, settings: str, *flags: str) -> Node:
        """Starts a server with TLS and logins. The checks reach the server without a relay."""
        lab = self.lab
        file = lab.write(
            f"{host}.conf",
            f"""bind {host}
            port 0
            tls-port {port}
            tls-cert-file {lab.certificate}
            tls-key-file {lab.key}
            tls-ca-cert-file {lab.ca}
            tls-auth-clients no
            tls-replication yes
            user default on >admin ~* &* +@all
            user app on >{lab.password}
            {settings}""",
        )
        client = redis.Redis(
            host,
            port,
            password="admin",
            ssl=True,
            ssl_ca_certs=lab.ca,
            retry=Retry(NoBackoff(), 0),
            protocol=2,
        )
        self.clients[host] = lab.enter_context(client)
        return Node(host, port, lab.start(self.program, file, *flags))

    def start(self, host: str) -> Node:
        port, relay_port = self.lab.port(), self.lab.port()
        settings = f"""masterauth admin
            dbfilename {host}.rdb
            save ""
            repl-diskless-sync-delay 0
            replica-announce-ip {host}
            replica-announce-port {relay_port}
            {self.further_settings(host, relay_port)}"""
        node = self.launch(host, port, settings)
        node.port = relay_port
        self.relay_to(node, port)
        return node

    def further_settings(self, host: str, relay_port: int) -> str:
        return ""

    def call(self, node: Node, *command: object) -> Any:
        return self.clients[node.host].execute_command(*command)  # type: ignore[no-untyped-call]

    def call_when_ready(self, node: Node, *command: object) -> None:
        wait_until(f"{node.name} accepts {command}", lambda: [self.call(node, *command)], *self.errors)

    def follow(self, node: Node) -> None:
        self.call_when_ready(node, "REPLICAOF", self.primary.host, self.primary.port)

    def connect_nodes(self) -> None:
        for node in self.replicas():
            self.follow(node)

    def primaries(self) -> list[Node]:
        return [self.primary]

    def url(self, *further_nodes: str) -> str:
        return f"redis://{self.login}@{','.join([self.primary.name, *further_nodes])}"

    def write_marker(self, value: str) -> None:
        self.call(self.primary, "SET", MARKER, value)

    def read_marker(self, node: Node) -> str | None:
        return bytes(self.call(node, "GET", MARKER) or b"").decode()

    def promote(self) -> None:
        self.call(self.primary, "REPLICAOF", "NO", "ONE")
        self.follow(self.target)

    def restart_spare(self) -> None:
        super().restart_spare()
        self.follow(self.spare)

    def end_logins(self) -> int:
        return sum(client.client_kill_filter(user="app") for client in self.clients.values())

    def follow_hint(self, hint: str) -> None:
        commands = {place: command for command, place in re.findall(r"`(.*?)` on every (\w+)", hint)}
        for host, client in self.clients.items():
            is_sentinel = "sentinel_masters" in client.info()
            command = commands["sentinel" if is_sentinel else "server"].split()
            client.execute_command(*command)  # type: ignore[no-untyped-call]
            if not is_sentinel:
                # The privileges must survive a restart.
                file = self.lab.directory / f"{host}.conf"
                file.write_text(file.read_text().replace("user app", " ".join(["user", *command[2:]])))

    def add_member_without_reads(self) -> list[str] | None:
        if self.others:
            return None  # The members of a Cluster are only its nodes.
        flags = (
            f"-h {self.primary.host} -p {self.primary.port} --tls --cacert {self.lab.ca} -a admin --replica"
        )
        self.lab.start("redis-cli", *flags.split())
        wait_until("redis-cli replicates", lambda: "slave2" in self.call(self.primary, "INFO"))
        return []

    def own_lag(self) -> float | None:
        entries = self.call(self.primary, "INFO").values()
        return next(
            (e["lag"] for e in entries if isinstance(e, dict) and e.get("ip") == self.target.host), None
        )

    def bystander(self) -> dict[str, object]:
        settings = self.call(self.target, "CONFIG GET", "*")
        keys = (key for node in self.primaries() for key in self.call(node, "KEYS", "*"))
        return {
            **{name: value for name, value in settings.items() if name not in ("replicaof", "slaveof")},
            "keys": {key for key in keys if not key.startswith((b"chinwag:", MARKER.encode()))},
            "orders": (self.call(self.primary, "GET", ORDERS), self.call(self.primary, "TTL", ORDERS)),
        }

    def run_data(self) -> dict[str, bool]:
        keys = ((node, key) for node in self.primaries() for key in self.call(node, "KEYS", "chinwag:*"))
        return {key.decode(): self.call(node, "TTL", key) > 0 for node, key in keys}


class Sentinel(Redis):
    lists_stopped_replicas = True

    def __init__(self, lab: Lab, program: str) -> None:
        super().__init__(lab, program)
        self.settle()
        settings = f"""sentinel monitor main {self.primary.host} {self.primary.port} 1
            sentinel failover-timeout main 10000
            sentinel auth-pass main admin"""
        self.sentinel = self.launch(HOSTS[3], lab.port(), settings, "--sentinel")
        self.call(self.target, "CONFIG SET", "replica-priority", 0)
        self.await_replicas()

    def await_replicas(self) -> None:
        def linked() -> bool:
            replicas = self.call(self.sentinel, "SENTINEL SLAVES", "main")
            return [(each["flags"], each["master-link-status"]) for each in replicas] == [("slave", "ok")] * 2

        wait_until("Sentinel knows both replicas", linked, *self.errors)

    def url(self, *further_nodes: str) -> str:
        return f"redis+sentinel://{self.login}@{self.sentinel.name}/main"

    def fail_over(self) -> None:
        self.await_replicas()
        super().fail_over()

    def promote(self) -> None:
        def promoted() -> bool:
            return bool(self.call(self.sentinel, "SENTINEL MASTER", "main")["ip"] == self.primary.host)

        # The short timeout applies only now, so that a busy machine causes no failover during other checks.
        self.call(self.sentinel, "SENTINEL SET", "main", "down-after-milliseconds", 2000)
        wait_until("Sentinel has promoted the spare", promoted)
        self.call(self.sentinel, "SENTINEL SET", "main", "down-after-milliseconds", 30000)


class Cluster(Redis):
    lists_stopped_replicas = True

    def further_settings(self, host: str, relay_port: int) -> str:
        return f"""cluster-enabled yes
            tls-cluster yes
            cluster-config-file {host}.nodes
            cluster-node-timeout 3000
            cluster-replica-no-failover {"yes" if host == HOSTS[2] else "no"}
            cluster-allow-replica-migration no
            cluster-port {self.lab.port()}
            cluster-announce-ip {host}
            cluster-announce-tls-port {relay_port}"""

    def connect_nodes(self) -> None:
        self.other_primaries = [self.start(host) for host in HOSTS[3:5]]
        self.others = [self.start(host) for host in HOSTS[5:7]]
        for node, slots in zip(self.primaries(), ((0, 5460), (5461, 10922), (10923, 16383)), strict=True):
            self.call_when_ready(node, "CLUSTER ADDSLOTSRANGE", *slots)
        bus_port = self.clients[self.primary.host].config_get()["cluster-port"]
        for node in (*self.other_primaries, *self.replicas()):
            self.call_when_ready(node, "CLUSTER MEET", self.primary.host, self.primary.port, bus_port)
        for node, primary in zip(self.replicas(), (self.primary, *self.primaries()), strict=True):
            self.call_when_ready(node, "CLUSTER REPLICATE", self.call(primary, "CLUSTER MYID"))

        def complete(client: redis.Redis) -> bool:
            roles = [node["flags"] for node in client.cluster("NODES").values()]
            ready = client.cluster("INFO")["cluster_state"] == "ok"
            return ready and sum("slave" in flags for flags in roles) == len(self.replicas())

        wait_until("every node knows every replica", lambda: all(map(complete, self.clients.values())))

    def primaries(self) -> list[Node]:
        return [self.primary, *self.other_primaries]

    def follow(self, node: Node) -> None:
        """A node of a Cluster finds its primary without help."""

    def read_marker(self, node: Node) -> str | None:
        self.call(node, "READONLY")
        return super().read_marker(node)

    def promote(self) -> None:
        """The other primaries elect the spare, and `settle` waits for the election."""
