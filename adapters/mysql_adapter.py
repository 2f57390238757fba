#!/usr/bin/env python3
"""MySQL or MariaDB with asynchronous replicas."""

import re
import shlex
import ssl
import time
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from chinwag_adapter import (
    Deployment,
    DiscoveringAdapter,
    Levels,
    LocalNode,
    ManagedAdapter,
    Member,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    explore,
    find_program,
    join_address,
    requires,
    retry,
    serve,
)

with requires("asyncmy>=0.3", "cryptography"):
    import cryptography  # noqa: F401 (asyncmy needs it for MySQL's default login without TLS.)
    from asyncmy import Connection, MySQLError, connect
    from asyncmy.constants import ER
    from asyncmy.cursors import DictCursor

Row = dict[str, Any]
SETUP_TIMEOUT_S = 3
PROXY_WINDOW_S = 60
IDENTITY = "CONCAT('server_id ', @@server_id, ' on ', @@hostname, ':', @@port) AS identity"
DESCRIBE = f"""SELECT {IDENTITY}, @@server_id AS id, @@read_only AS read_only, COUNT(*) AS has_table
    FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = '{{table}}'"""
# A statement keeps waiting for a lock after its client has left, so such statements could use up the server's
# connections. Each product reads one of these comments, which limits the wait for that statement only.
BOUNDED = "/*M! SET STATEMENT lock_wait_timeout = 5 FOR */ {} /*+ SET_VAR(lock_wait_timeout = 5) */ {}"
SELECT = BOUNDED.format("SELECT", IDENTITY + ", (SELECT value FROM {table} WHERE name = %s) AS value")
REPLACE = BOUNDED.format("REPLACE", "INTO {table} VALUES (%s, %s)")
CREATE = "CREATE TABLE {table} (name VARBINARY(255) PRIMARY KEY, value LONGTEXT) ENGINE = InnoDB"
DROP = "DROP TABLE IF EXISTS {table}"
PRIVILEGES = "check the URL's hosts and login, and the privileges in docs/reference/store-adapters.md"


@dataclass(frozen=True)
class Dialect:
    """The statements and arguments in which MySQL and MariaDB differ."""

    show_channels: str
    show_replicas: str
    replicate: str
    initialize: str
    options: str


MYSQL = Dialect(
    show_channels="SHOW REPLICA STATUS",
    show_replicas="SHOW REPLICAS",
    replicate="""CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = %s,
        SOURCE_USER = 'root', SOURCE_AUTO_POSITION = 1, SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 86400;
        START REPLICA""",
    initialize='"$0" "$@" --initialize-insecure',
    options="--gtid-mode=ON --enforce-gtid-consistency --mysqlx=OFF --performance-schema=OFF",
)
MARIADB = Dialect(
    show_channels="SHOW ALL REPLICAS STATUS",
    show_replicas="SHOW REPLICA HOSTS",
    replicate="""CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = %s, MASTER_USER = 'root',
        MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1; START REPLICA""",
    initialize='mariadb-install-db "$@" --auth-root-authentication-method=normal --skip-test-db',
    options="--binlog-format=ROW",
)


@dataclass(frozen=True)
class Status:
    identity: str
    id: int
    read_only: bool
    has_table: bool
    channels: list[Row]
    """One row for each source from which the server is configured to replicate."""
    replicas: dict[int, str | None]
    """The address of each connected replica by server ID, if the replica reports one."""
    neighbors: list[str]


@dataclass
class Endpoint:
    """The connections to one address, and the servers that have answered there."""

    idle: list[Connection] = field(default_factory=list)
    identity: str | None = None
    changes: deque[float] = field(default_factory=lambda: deque(maxlen=2))

    def observe(self, identity: str) -> None:
        if self.identity not in (None, identity):
            self.changes.append(time.monotonic())
        self.identity = identity

    def is_proxy(self) -> bool:
        """A failover may move an address to another server once. A proxy does so repeatedly."""
        return len(self.changes) == 2 and time.monotonic() - self.changes[0] < PROXY_WINDOW_S

    def disconnect(self) -> None:
        while self.idle:
            self.idle.pop().close()


class MySQL(ManagedAdapter, DiscoveringAdapter):
    name = "mysql"
    read_levels = [ReadLevel("replica", pinned=True), ReadLevel("source")]
    write_levels = ["default"]
    # A replica notices a dead connection only after `replica_net_timeout`, which is 60 s by default.
    convergence_timeout_s = 120
    supports_tls = True
    lag_metric = "Seconds_Behind_Source"

    def __init__(self) -> None:
        self.endpoints: defaultdict[str, Endpoint] = defaultdict(Endpoint)
        self.servers: dict[str, Status] = {}
        """The servers that the last survey reached, each under one address."""
        self.tls: ssl.SSLContext | None = None
        self.needs_cleanup = False

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        program = find_program("mysqld", "mariadbd", "/usr/sbin/mariadbd", install="MySQL or MariaDB")
        dialect = MARIADB if Path(program).resolve().name == "mariadbd" else MYSQL
        self.source_ports = {node.name: node.peers[nodes[0].name] for node in nodes[1:]}
        servers = []
        for number, node in enumerate(nodes, 1):
            directory = Path(node.directory).resolve()
            setup = directory / "setup.sql"
            setup.write_text("SET sql_log_bin = 0;\nCREATE DATABASE IF NOT EXISTS chinwag;\n")
            script = f"""if [ ! -d data ]; then {dialect.initialize}; fi
                exec "$0" "$@" {dialect.options} --init-file={shlex.quote(str(setup))} --server-id={number} \
                    --bind-address=127.0.0.1 --port={node.port} --socket=socket --max-connections=500 \
                    --log-bin=binlog --relay-log=relay --relay-log-recovery"""
            common = ["--no-defaults", f"--datadir={directory}/data", f"--user={directory.owner()}"]
            common.append(f"--tmpdir={directory}")  # A starting server deletes all temporary tables there.
            servers.append(Server(["sh", "-ec", script, program, *common], node.port))
        return servers

    async def open(self, deployment: Deployment) -> str | None:
        self.deployment = deployment
        self.database = "chinwag" if deployment.managed else unquote(deployment.url.path.strip("/"))
        if not self.database:
            raise NotApplied("the URL names no database", "use mysql://USER:PASSWORD@HOST:PORT/DATABASE")
        if deployment.tls:
            self.tls = deployment.tls.context()
        elif re.search("ssl|tls", deployment.url.query, re.IGNORECASE):
            raise NotApplied("the adapter does not support TLS options in the URL", "use --tls-ca instead")
        if deployment.managed:
            for node in deployment.nodes:
                await retry(f"connect to {node}", partial(self.query, node, "SELECT 1"))
            for node, port in self.source_ports.items():
                async with self.connection(node) as connection:
                    await self.execute(connection, dialect_of(connection).replicate, port)
        self.source = await self.find_first_source()
        [[row]] = await self.query(self.source, "SELECT @@version AS version, @@binlog_format AS format")
        self.version, self.settings = row["version"], {"binlog_format": row["format"]}
        self.needs_cleanup = not deployment.managed
        try:
            # The statements around CREATE change no data. They fail if a privilege is missing.
            await self.write(self.source, f"{DROP}; {CREATE}")
            await self.query(self.source, f"{SELECT}; EXPLAIN REPLACE INTO {{table}} VALUES ('', '')", "")
        except MySQLError as error:
            raise NotApplied(f"cannot create and use a table: {error}", PRIVILEGES) from error
        if deployment.discovery:
            return None
        for node in deployment.nodes:
            await retry(f"read the new table on {node}", partial(self.query, node, SELECT, ""))
        return self.source

    async def find_first_source(self) -> str:
        errors = await self.survey(self.deployment.nodes, SETUP_TIMEOUT_S)
        sources = [node for node, server in self.servers.items() if not server.channels]
        if len(sources) > 1:
            raise NotApplied(
                f"the URL leads to several sources: {', '.join(sources)}", "list one source and its replicas"
            )
        if not sources:
            reasons = errors | dict.fromkeys(self.servers, "the server is a replica")
            details = "; ".join(f"{node}: {reason}" for node, reason in reasons.items())
            raise NotApplied(f"cannot find the source: {details}", PRIVILEGES)
        self.source_identity = self.servers[sources[0]].identity
        return sources[0]

    async def get(self, request: Request) -> str | None:
        if request.level == "source":
            request.node = self.source
        try:
            [[row]] = await self.query(request.node, SELECT, request.key)
        except MySQLError as error:
            if error.args[0] == ER.NO_SUCH_TABLE and self.deployment.discovery:
                return None
            raise
        self.endpoints[request.node].observe(row["identity"])
        if (server := self.servers.get(request.node)) and server.identity != row["identity"]:
            raise NotApplied(f"{row['identity']} answered instead of {server.identity}, as through a proxy")
        value: str | None = row["value"]
        return value

    async def put(self, request: Request) -> None:
        await self.replace(request, request.value)

    async def delete(self, request: Request) -> None:
        await self.replace(request, None)

    async def replace(self, request: Request, value: str | None) -> None:
        if not self.deployment.discovery:
            request.node = self.source
        await self.write(request.node, REPLACE, request.key, value)

    async def close(self) -> None:
        async def drop_table() -> None:
            await self.survey({*self.deployment.nodes, *self.endpoints}, SETUP_TIMEOUT_S)
            if not (source := self.follow_source()):
                raise NotApplied("no server is known to be the source")
            if self.servers[source].has_table:
                await self.write(source, DROP)

        if self.needs_cleanup:
            await retry(f"drop the table {self.deployment.namespace}", drop_table, seconds=15)

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        errors = await self.survey(known, timeout_s)
        source = self.follow_source()
        members = {node: Member(node, error=error) for node, error in errors.items() if node in known}
        reached = {server.id for server in self.servers.values() if server.channels or server.has_table}
        for node, server in self.servers.items():
            if node == source:
                members[node] = Member(node, "primary")
            elif server.channels:
                members[node] = describe_replica(node, server)
            elif server.has_table or node in known:
                members[node] = Member(node, error="the server is neither a replica nor the writable source")
            for id, address in server.replicas.items():
                if id in reached:
                    continue
                name = address if address in errors else f"server_id {id}"
                reason = errors.get(name, "the replica's address is unknown")
                members[name] = Member(name, error=f"{reason}; set its report_host, or add it to the URL")
        return list(members.values())

    async def survey(self, known: Iterable[str], timeout_s: float) -> dict[str, str]:
        """Updates `servers`, and returns the errors by address."""
        statuses, errors = await explore(known, self.examine, timeout_s)
        for node in self.endpoints.keys() - statuses.keys() - errors.keys():
            self.endpoints.pop(node).disconnect()
        first_address: dict[str, str] = {}
        for node, server in statuses.items():
            if self.endpoints[node].is_proxy():
                errors[node] = (
                    "the address is a proxy for several servers; list the servers in the URL instead"
                )
            else:
                first_address.setdefault(server.identity, node)
        self.servers = {node: statuses[node] for node in first_address.values()}
        return errors

    def follow_source(self) -> str | None:
        """Returns the current source. Only a server with the run's table and a replica can take over.

        Without these conditions, a server of another group or a detached replica would look like a source.
        """
        writable = {node: it for node, it in self.servers.items() if not it.channels and not it.read_only}
        current = next((node for node, it in writable.items() if it.identity == self.source_identity), None)
        followed = [node for node, it in writable.items() if it.has_table and it.replicas]
        if len(followed) != 1:
            return current
        self.source_identity = writable[followed[0]].identity
        return followed[0]

    async def examine(self, node: str) -> Status:
        async with self.connection(node) as connection:
            dialect = dialect_of(connection)
            statements = f"{DESCRIBE}; {dialect.show_channels}"
            [row], channels, *lists = await self.execute(
                connection,
                f"{statements}; {dialect.show_replicas}" if self.deployment.discovery else statements,
            )
        self.endpoints[node].observe(row["identity"])
        # The search follows the replicas only of servers that may belong to the run's replication group.
        in_group = row["has_table"] or (channels and self.needs_cleanup)
        replicas = {
            it["server_id"]: join_address(it["host"], it["port"]) if it["host"] else None
            for rows in lists
            for it in rows
            if in_group
        }
        # A replica may reach its source at an address that does not work for clients.
        reached = {server.id: address for address, server in self.servers.items()}
        neighbors = [
            reached.get(it["source_server_id"], join_address(it["source_host"], it["source_port"]))
            for it in channels
            if self.deployment.discovery
        ]
        neighbors += filter(None, replicas.values())
        return Status(**row, channels=channels, replicas=replicas, neighbors=neighbors)

    async def write(self, node: str, statement: str, *parameters: str | None) -> None:
        """Runs a statement, unless the server has stopped being the source.

        A replica may lack `read_only`, and that setting does not apply to administrators.
        """
        async with self.connection(node) as connection:
            if not self.deployment.managed:
                check = f"SELECT {IDENTITY}, @@read_only AS read_only; {dialect_of(connection).show_channels}"
                [row], channels = await self.execute(connection, check)
                if channels or row["read_only"] or row["identity"] != self.source_identity:
                    raise NotApplied(f"{node} is not the writable source")
            await self.execute(connection, statement, *parameters)

    async def query(self, node: str, statements: str, *parameters: object) -> list[list[Row]]:
        async with self.connection(node) as connection:
            return await self.execute(connection, statements, *parameters)

    async def execute(self, connection: Connection, statements: str, *parameters: object) -> list[list[Row]]:
        """Runs statements in one round trip. The results have MySQL's column names in lower case."""
        results: list[list[Row]] = []
        cursor = connection.cursor(DictCursor)
        # The server may have autocommit turned off.
        await cursor.execute(f"{statements}; COMMIT".format(table=self.deployment.namespace), parameters)
        while not results or await cursor.nextset():
            rows = await cursor.fetchall()
            results.append([{k.lower().replace("master", "source"): v for k, v in it.items()} for it in rows])
        return results[:-1]

    @asynccontextmanager
    async def connection(self, node: str) -> AsyncIterator[Connection]:
        endpoint = self.endpoints[node]
        connection = endpoint.idle.pop(0) if endpoint.idle else await self.connect(node)
        try:
            yield connection
        except BaseException as error:
            # A delayed replica may lack the table for hours, which is no reason to reconnect for each read.
            if isinstance(error, MySQLError) and error.args[0] == ER.NO_SUCH_TABLE:
                endpoint.idle.append(connection)
            else:
                connection.close()
                endpoint.disconnect()  # The other connections are likely to be broken too.
            raise
        endpoint.idle.append(connection)

    async def connect(self, node: str) -> Connection:
        url, address = self.deployment.url, urlsplit(f"//{self.deployment.address(node)}")
        try:
            return await connect(
                host=address.hostname,
                port=address.port or 3306,
                user=unquote(url.username or "root"),
                password=unquote(url.password or "").encode(),
                database=self.database,
                ssl=self.tls,
                allow_public_key_retrieval=True,
                autocommit=None,  # Keeps the server's setting.
            )
        except MySQLError as error:
            raise NotApplied(error) from error


def dialect_of(connection: Connection) -> Dialect:
    return MARIADB if "MariaDB" in connection.get_server_info() else MYSQL


def describe_replica(node: str, server: Status) -> Member:
    filters = [
        f"{name}={value}"
        for channel in server.channels
        for name, value in channel.items()
        if value and re.fullmatch("replicate_.*_(db|table)", name)
    ]
    if filters and not server.has_table:
        return Member(node, error=f"the replica lacks the run's table, and has filters: {' '.join(filters)}")
    lags = [channel["seconds_behind_source"] for channel in server.channels]
    return Member(node, "replica", reported_lag_s=None if None in lags else max(lags))


if __name__ == "__main__":
    serve(MySQL())
