"""A MongoDB replica set of three members."""

import json
import os
import re
from pathlib import Path
from typing import Any

from pymongo import MongoClient
from pymongo.errors import PyMongoError

from deployment import Deployment, Node
from lab import HOSTS, Lab, run, wait_until

# Python runs this file at its start. The file replaces the DNS server of the adapter.
RESOLVER = """import dns.rdata, dns.resolver
    records = {{"SRV": "0 0 {0.port} {0.host}.", "TXT": "authSource=app&replicaSet=rs"}}
    dns.resolver.resolve = lambda name, kind, **_: [dns.rdata.from_text("IN", kind, records[kind])]"""


class MongoDB(Deployment):
    lag_metric = "difference of optimeDate in s"
    read_level = "local"
    errors = (PyMongoError,)

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.version = f"MongoDB {run('mongod', '--version').split()[2]}"
        self.ports = {host: lab.port() for host in HOSTS[:3]}
        self.identity = lab.write(
            "identity.pem", Path(lab.certificate).read_text() + Path(lab.key).read_text()
        )
        os.chmod(lab.write("keyfile", "replicaset"), 0o600)
        self.target = self.start(HOSTS[2])
        self.primary, self.spare = map(self.start, HOSTS[:2])

        # The first user needs no login, because the client is on the same machine.
        first = self.connect(self.primary.host).admin
        members = [{"_id": 0, "host": self.primary.name}]
        wait_until("mongod has started", lambda: first.command("ping"), *self.errors)
        first.command("replSetInitiate", {"_id": "rs", "members": members})
        wait_until("a primary is elected", lambda: first.command("hello")["isWritablePrimary"])
        first.command("createUser", "admin", pwd="admin", roles=["root"])

        self.clients = {host: self.connect(host, username="admin", password="admin") for host in self.ports}
        app = self.clients[self.primary.host].app
        self.create_user([])
        app.orders.insert_one({"_id": "lag"})
        self.add_member(self.spare, priority=1)
        self.add_member(self.target, priority=0)

    def start(self, host: str) -> Node:
        (self.lab.directory / host).mkdir()
        flags = f"""--replSet rs --bind_ip {host} --port {self.ports[host]} --dbpath {host} --nounixsocket
            --wiredTigerCacheSizeGB 0.25 --keyFile keyfile --tlsMode requireTLS --tlsCAFile {self.lab.ca}
            --tlsCertificateKeyFile {self.identity} --tlsAllowConnectionsWithoutCertificates"""
        node = Node(host, self.lab.port(), self.lab.start("mongod", *flags.split()))
        self.relay_to(node, self.ports[host])
        return node

    def connect(self, host: str, **login: Any) -> MongoClient[Any]:
        client: MongoClient[Any] = MongoClient(
            host, self.ports[host], directConnection=True, tlsCAFile=self.lab.ca, timeoutMS=10000, **login
        )
        return self.lab.enter_context(client)

    def admin(self, command: str, *arguments: Any) -> Any:
        return self.clients[self.primary.host].admin.command(command, *arguments)

    def create_user(self, roles: list[Any]) -> None:
        self.clients[self.primary.host].app.command("createUser", "app", pwd=self.lab.password, roles=roles)

    def add_member(self, node: Node, **options: object) -> None:
        def reconfigure() -> Any:
            config = self.admin("replSetGetConfig")["config"]
            config["version"] += 1
            config["settings"]["chainingAllowed"] = False  # The spare must not copy from the delayed target.
            config["members"].append({"_id": len(config["members"]), "host": node.name, **options})
            return self.admin("replSetReconfig", config)

        def voters() -> bool:
            status = self.admin("replSetGetStatus")
            return bool(status["votingMembersCount"] == len(status["members"]))

        wait_until(f"{node.name} is a member", reconfigure, *self.errors)
        wait_until(f"{node.name} may vote", voters)

    def url(self, *further_nodes: str) -> str:
        return f"mongodb://{self.login}@{','.join([self.primary.name, *further_nodes])}/app?replicaSet=rs"

    def write_marker(self, value: str) -> None:
        self.clients[self.primary.host].app.marker.replace_one({}, {"value": value}, upsert=True)

    def read_marker(self, node: Node) -> str | None:
        return (self.clients[node.host].app.marker.find_one() or {}).get("value")

    def promote(self) -> None:
        """The members elect the spare, and `settle` waits for the election."""

    def end_logins(self) -> int:
        """Replaces the user, which ends the login of each connection, but leaves the connection open."""
        app = self.clients[self.primary.host].app
        [user] = app.command("usersInfo", "app")["users"]
        app.command("dropUser", "app")
        self.create_user(user["roles"])
        return 1

    def own_lag(self) -> float | None:
        dates = {
            member["name"]: member.get("optimeDate") for member in self.admin("replSetGetStatus")["members"]
        }
        return float((dates[self.primary.name] - dates[self.target.name]).total_seconds())

    def bystander(self) -> dict[str, object]:
        app = self.clients[self.primary.host].app
        concerns = self.admin("getDefaultRWConcern")
        return {
            "members": self.admin("replSetGetConfig")["config"]["members"],
            "concerns": (concerns["defaultReadConcern"], concerns["defaultWriteConcern"]),
            "collections": set(app.list_collection_names()),
            "orders": list(app.orders.find()),
        }

    def run_data(self) -> dict[str, bool]:
        return {
            document["_id"]: False for document in self.clients[self.primary.host].app.chinwag_data.find()
        }

    def follow_hint(self, hint: str) -> None:
        for database, command in re.findall(r'getSiblingDB\("(\w+)"\).runCommand\((.*)\)', hint):
            self.clients[self.primary.host][database].command(json.loads(command))

    def schema_changes(self) -> int:
        commands = {"op": "c", "ns": "app.$cmd"}
        return self.clients[self.primary.host].local["oplog.rs"].count_documents(commands)

    def add_member_without_reads(self) -> list[str]:
        self.ports[HOSTS[3]] = self.lab.port()
        arbiter = self.start(HOSTS[3])
        self.clients[self.primary.host].admin.command("setDefaultRWConcern", defaultWriteConcern={"w": 1})
        self.add_member(arbiter, arbiterOnly=True)
        return [arbiter.name]

    def application_urls(self) -> list[str]:
        self.lab.write("sitecustomize.py", RESOLVER.format(self.primary))
        # PyMongo requires the name to have the same parent domain as the hosts in its records.
        return [
            f"mongodb+srv://{self.login}@cluster.{self.primary.host.partition('.')[2]}/app?retryWrites=true"
        ]
