#!/usr/bin/env python3
"""MySQL or MariaDB with asynchronous replicas."""

import asyncio
import re
import shlex
import ssl
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from chinwag_adapter import (
    SHARED_TABLE,
    Deployment,
    DiscoveringAdapter,
    Endpoints,
    Levels,
    LocalNode,
    ManagedAdapter,
    Member,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    endpoint_of,
    explore,
    find_program,
    is_pinned,
    join_address,
    requires,
    retry,
    serve,
    setup_hint,
)

with requires("asyncmy>=0.3", "cryptography"):
    import cryptography  # noqa: F401 (asyncmy needs it for MySQL's default login without TLS.)
    from asyncmy import Connection, MySQLError, connect
    from asyncmy.cursors import DictCursor

Row = dict[str, Any]
SETUP_TIMEOUT_S = 3
IDENTITY = "CONCAT('server_id ', @@server_id, ' on ', @@hostname, ':', @@port) AS identity"
# MariaDB 12 returns OFF, ON, NO_LOCK or NO_LOCK_NO_ADMIN, and other servers return 0 or 1.
READ_ONLY = "CONCAT(@@read_only) NOT IN ('0', 'OFF') AS read_only"
HAS_TABLE = """EXISTS (SELECT * FROM information_schema.tables
    WHERE table_schema = DATABASE() AND table_name = '{table}') AS has_table"""
# A statement keeps waiting for a lock after its client has left, so such statements could use up the server's
# connections. Each product reads one of these comments, which limits the wait for that statement only.
BOUNDED = "/*M! SET STATEMENT lock_wait_timeout = 5 FOR */ {} /*+ SET_VAR(lock_wait_timeout = 5) */ {}"
OWN_ROWS = "FROM {table} WHERE run = '{run}'"
SELECT = BOUNDED.format("SELECT", f"{IDENTITY}, (SELECT value {OWN_ROWS} AND name = %s) AS value")
SELECT_ANY = BOUNDED.format("SELECT", f"name {OWN_ROWS} LIMIT 1")
REPLACE = BOUNDED.format("REPLACE", "INTO {table} VALUES ('{run}', %s, %s)")
DELETE = BOUNDED.format("DELETE", OWN_ROWS)
CREATE = (
    "CREATE TABLE IF NOT EXISTS {table} "
    "(run VARBINARY(64), name VARBINARY(255), value LONGTEXT, PRIMARY KEY (run, name)) ENGINE = InnoDB"
)
# A local server runs these statements at each start, before it serves a client.
SETUP = """SET sql_log_bin = 0;
ALTER USER root@localhost IDENTIFIED BY '{password}';
CREATE DATABASE IF NOT EXISTS chinwag;
"""


@dataclass(frozen=True)
class Dialect:
    """The statements and arguments in which MySQL and MariaDB differ."""

    show_channels: str
    show_replicas: str
    id_names: tuple[str, str, str]
    """The variable that identifies a server, and its columns in the lists of channels and of replicas."""
    privileges: str
    replicate: str
    initialize: str
    options: str


MYSQL = Dialect(
    show_channels="SHOW REPLICA STATUS",
    show_replicas="SHOW REPLICAS",
    id_names=("server_uuid", "source_uuid", "replica_uuid"),
    privileges="REPLICATION CLIENT, REPLICATION SLAVE",
    replicate="""CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = %s,
        SOURCE_USER = 'root', SOURCE_PASSWORD = %s, GET_SOURCE_PUBLIC_KEY = 1, SOURCE_AUTO_POSITION = 1,
        SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 86400; START REPLICA""",
    initialize='"$0" "$@" --initialize-insecure',
    options="--gtid-mode=ON --enforce-gtid-consistency --mysqlx=OFF --performance-schema=OFF",
)
MARIADB = Dialect(
    show_channels="SHOW ALL REPLICAS STATUS",
    show_replicas="SHOW REPLICA HOSTS",
    id_names=("server_id", "source_server_id", "server_id"),
    privileges="REPLICA MONITOR, REPLICATION MASTER ADMIN",
    replicate="""CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = %s, MASTER_USER = 'root',
        MASTER_PASSWORD = %s, MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1; START REPLICA""",
    initialize='mariadb-install-db "$@" --auth-root-authentication-method=socket --skip-test-db',
    options="--binlog-format=ROW",
)


@dataclass(frozen=True)
class Status:
    identity: str
    id: int | str
    read_only: bool
    has_table: bool
    has_rows: bool
    """Whether the server has rows of this run."""
    channels: list[Row]
    """One row for each source from which the server is configured to replicate."""
    sources: set[int | str]
    replicas: dict[int | str, str | None]
    """The address of each connected replica by server ID, if the replica reports one."""
    neighbors: list[str]


class MySQL(ManagedAdapter, DiscoveringAdapter):
    name = "mysql"
    read_levels = [ReadLevel("replica", pinned=True), ReadLevel("source")]
    write_levels = ["default"]
    # A replica notices a dead connection only after `replica_net_timeout`, which is 60 s by default.
    convergence_timeout_s = 120
    supports_tls = True
    lag_metric = "Seconds_Behind_Source"
    endpoints: Endpoints[Connection]

    def __init__(self) -> None:
        self.idle: defaultdict[str, list[Connection]] = defaultdict(list)
        self.source_identity: str | None = None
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
            setup.write_text(SETUP.format(password=self.password))
            script = f"""if [ ! -d data ]; then {dialect.initialize}; fi
                exec "$0" "$@" {dialect.options} --init-file={shlex.quote(str(setup))} --server-id={number} \
                    --bind-address=127.0.0.1 --port={node.port} --socket=socket --max-connections=500 \
                    --log-bin=binlog --relay-log=relay --relay-log-recovery --user="$(id -un)" """
            common = ["--no-defaults", f"--datadir={directory}/data"]
            # A starting server deletes all temporary tables in TMPDIR. With --tmpdir or --user,
            # mariadb-install-db would split a path at its spaces.
            command = ["env", f"TMPDIR={directory}", "sh", "-ec", script, program, *common]
            servers.append(Server(command, node.port))
        return servers

    async def open(self, deployment: Deployment) -> str | None:
        self.deployment = deployment
        self.database = "chinwag" if deployment.managed else unquote(deployment.url.path.strip("/"))
        if not self.database:
            raise NotApplied("the URL names no database", "use mysql://USER:PASSWORD@HOST:PORT/DATABASE")
        self.parameters = dict(parse_qsl(deployment.url.query))
        if deployment.managed:
            self.parameters["password"] = self.password
        self.endpoints = Endpoints(deployment.nodes, self.connect, self.identify, Connection.close)
        tls_values = {
            value.lower() for name, value in self.parameters.items() if re.search("(?i)ssl|tls", name)
        }
        if deployment.tls:
            self.tls = deployment.tls.context()
        elif tls_values - {"false", "disabled"}:
            raise NotApplied("the adapter does not support TLS options in the URL", "use --tls-ca instead")
        if deployment.managed:
            for node in deployment.nodes:
                await retry(f"connect to {node}", partial(self.query, node, "SELECT 1"))
            for node, port in self.source_ports.items():
                async with self.connection(node) as connection:
                    await self.execute(connection, dialect_of(connection).replicate, port, self.password)
        self.source = await self.find_first_source()
        [[row]] = await self.query(self.source, "SELECT @@version AS version, @@binlog_format AS format")
        self.version, self.settings = row["version"], {"binlog_format": row["format"]}
        if deployment.managed:
            await self.write(self.source, CREATE)
        try:
            await self.query(self.source, f"{SELECT}; EXPLAIN REPLACE INTO {{table}} VALUES ('', '', '')", "")
        except MySQLError as error:
            raise NotApplied(f"cannot use the table: {error}", await self.setup_hint(self.source)) from error
        if deployment.discovery:
            return None
        for node in deployment.nodes:
            await retry(f"read the table on {node}", partial(self.query, node, SELECT, ""))
        return self.source

    async def setup_hint(self, node: str) -> str:
        with closing(await self.connect(node, use_database=False)) as connection:
            [[row]] = await self.execute(connection, "SELECT CURRENT_USER() AS user")
        name, _, host = row["user"].rpartition("@")
        user, table = f"{quote_name(name)}@{quote_name(host)}", f"{quote_name(self.database)}.{SHARED_TABLE}"
        return setup_hint(
            "on the source",
            CREATE.format(table=table) + ";",
            f"GRANT SELECT, INSERT, DELETE ON {table} TO {user};",
            f"GRANT {dialect_of(connection).privileges} ON *.* TO {user};",
        )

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
            hint = "check the URL's login, and list the source in the URL"
            # If a node that could not be examined accepts the login, a privilege is missing.
            for node in errors.keys() & self.deployment.nodes:
                with suppress(NotApplied, MySQLError, TimeoutError):
                    hint = await asyncio.wait_for(self.setup_hint(node), SETUP_TIMEOUT_S)
            raise NotApplied(f"cannot find the source: {details}", hint)
        # Unlike MySQL's UUIDs, MariaDB's numeric IDs are often the same in unrelated deployments.
        if (
            isinstance(self.servers[sources[0]].id, int)
            and endpoint_of(sources[0]) not in self.deployment.nodes
        ):
            raise NotApplied(f"cannot verify that {sources[0]} is the source", "list the source in the URL")
        self.source_identity = self.servers[sources[0]].identity
        return sources[0]

    async def get(self, request: Request) -> str | None:
        if request.level == "source":
            request.node = self.source
        server = self.servers.get(request.node)
        # A delayed replica may not have received the table yet.
        if self.deployment.discovery and server and not server.has_table:
            [[row]] = await self.query(request.node, f"SELECT {HAS_TABLE}")
            if not row["has_table"]:
                return None
        [[row]] = await self.query(request.node, SELECT, request.key)
        if server and server.identity != row["identity"]:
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
        self.needs_cleanup = not self.deployment.managed
        await self.write(request.node, REPLACE, request.key, value)

    async def close(self) -> None:
        async def delete_rows() -> None:
            await self.survey([*self.deployment.nodes, *self.servers, *self.idle], SETUP_TIMEOUT_S)
            if not (source := self.follow_source()):
                raise NotApplied("no server is known to be the source")
            await self.write(source, DELETE)

        if self.needs_cleanup:
            await retry(f"delete the run's rows from {SHARED_TABLE}", delete_rows, seconds=15)

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        errors = await self.survey(known, timeout_s)
        source = self.follow_source()
        members = {node: Member(node, error=error) for node, error in errors.items() if node in known}
        reached = {server.id for server in self.servers.values() if server.channels or server.has_rows}
        for node, server in self.servers.items():
            if node == source:
                members[node] = Member(node, "primary")
            elif server.channels:
                members[node] = describe_replica(node, server)
            elif server.has_rows or node in known:
                members[node] = Member(node, error="the server is neither a replica nor the writable source")
            for id, address in server.replicas.items():
                if id in reached:
                    continue
                name = address if address in errors else f"replica {id}"
                reason = errors.get(name, "the replica's own address is unknown")
                members[name] = Member(name, error=f"{reason}; set its report_host, or add it to the URL")
        return list(members.values())

    async def survey(self, known: Iterable[str], timeout_s: float) -> dict[str, str]:
        """Updates `servers`, and returns the errors by address."""
        statuses, errors = await explore(self.endpoints.expand(known), self.examine, timeout_s)
        for node in self.idle.keys() - statuses.keys() - errors.keys():
            self.disconnect(node)
        # An address may lead to another deployment, so a server counts only if a member names its ID.
        group = [
            it for node, it in statuses.items() if endpoint_of(node) in self.deployment.nodes or it.has_rows
        ]
        for member in group:
            named = {member.id, *member.sources, *member.replicas}
            group += [it for it in statuses.values() if it.id in named and it not in group]
        first_address: dict[str, str] = {}
        for node in sorted(statuses, key=is_pinned):
            if statuses[node] in group:
                first_address.setdefault(statuses[node].identity, node)
            else:
                errors[node] = "the server does not belong to the replication group of the URL"
        self.servers = {node: statuses[node] for node in first_address.values()}
        return errors

    def follow_source(self) -> str | None:
        """Returns the current source. Only a server with the run's rows and a replica can take over.

        Without these conditions, a server of another group or a detached replica would look like a source.
        """
        writable = {node: it for node, it in self.servers.items() if not it.channels and not it.read_only}
        current = next((node for node, it in writable.items() if it.identity == self.source_identity), None)
        followed = [node for node, it in writable.items() if it.has_rows and it.replicas]
        if len(followed) != 1:
            return current
        self.source_identity = writable[followed[0]].identity
        return followed[0]

    async def examine(self, node: str) -> Status:
        async with self.connection(node) as connection:
            dialect = dialect_of(connection)
            own_id, source_id, replica_id = dialect.id_names
            columns = f"{IDENTITY}, @@{own_id} AS id, {READ_ONLY}, {HAS_TABLE}"
            statements = f"SELECT {columns}; {dialect.show_channels}"
            [row], channels, *lists = await self.execute(
                connection,
                f"{statements}; {dialect.show_replicas}" if self.deployment.discovery else statements,
            )
            may_have_rows = self.needs_cleanup and row["has_table"]
            row["has_rows"] = may_have_rows and any(await self.execute(connection, SELECT_ANY))
        # The search follows the replicas only of servers that may belong to the run's replication group.
        in_group = (
            row["has_rows"] or row["identity"] == self.source_identity or (channels and self.source_identity)
        )
        replicas = {
            it[replica_id]: join_address(it["host"], it["port"]) if it["host"] else None
            for rows in lists
            for it in rows
            if in_group
        }
        # A replica may reach its source at an address that does not work for clients.
        reached = {server.id: address for address, server in self.servers.items()}
        neighbors = [
            reached.get(it[source_id], join_address(it["source_host"], it["source_port"]))
            for it in channels
            if self.deployment.discovery
        ]
        neighbors += filter(None, replicas.values())
        sources, neighbors = {it[source_id] for it in channels}, self.endpoints.expand(neighbors)
        return Status(**row, channels=channels, sources=sources, replicas=replicas, neighbors=neighbors)

    async def identify(self, connection: Connection) -> str:
        return str(await self.execute(connection, f"SELECT {IDENTITY}"))

    async def write(self, node: str, statement: str, *parameters: str | None) -> None:
        """Runs a statement, unless the server has stopped being the source.

        A replica may lack `read_only`, and that setting does not apply to administrators.
        """
        async with self.connection(node) as connection:
            if not self.deployment.managed:
                check = f"SELECT {IDENTITY}, {READ_ONLY}; {dialect_of(connection).show_channels}"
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
        await cursor.execute(
            f"{statements}; COMMIT".format(table=SHARED_TABLE, run=self.deployment.namespace), parameters
        )
        while not results or await cursor.nextset():
            rows = await cursor.fetchall()
            results.append([{k.lower().replace("master", "source"): v for k, v in it.items()} for it in rows])
        return results[:-1]

    def connection(self, node: str) -> AbstractAsyncContextManager[Connection]:
        return self.endpoints.connection(node) if is_pinned(node) else self.pooled(node)

    @asynccontextmanager
    async def pooled(self, node: str) -> AsyncIterator[Connection]:
        connection = self.idle[node].pop(0) if self.idle[node] else await self.connect(node)
        try:
            yield connection
        except BaseException:
            connection.close()
            self.disconnect(node)  # The other connections are likely to be broken too.
            raise
        self.idle[node].append(connection)

    def disconnect(self, node: str) -> None:
        for connection in self.idle.pop(node, []):
            connection.close()

    async def connect(self, node: str, use_database: bool = True) -> Connection:
        url, address = self.deployment.url, urlsplit(f"//{self.deployment.address(node)}")
        try:
            return await connect(
                host=address.hostname,
                port=address.port or 3306,
                user=self.parameters.get("user", unquote(url.username or "root")),
                password=self.parameters.get("password", unquote(url.password or "")).encode(),
                database=self.database if use_database else None,
                ssl=self.tls,
                allow_public_key_retrieval=True,
                autocommit=None,  # Keeps the server's setting.
            )
        except MySQLError as error:
            raise NotApplied(error) from error


def dialect_of(connection: Connection) -> Dialect:
    return MARIADB if "MariaDB" in connection.get_server_info() else MYSQL


def quote_name(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


def describe_replica(node: str, server: Status) -> Member:
    filters = [
        f"{name}={value}"
        for channel in server.channels
        for name, value in channel.items()
        if value and re.fullmatch("replicate_.*_(db|table)", name)
    ]
    if filters and not server.has_table:
        return Member(node, error=f"the replica lacks {SHARED_TABLE}, and has filters: {' '.join(filters)}")
    lags = [channel["seconds_behind_source"] for channel in server.channels]
    return Member(node, "replica", reported_lag_s=None if None in lags else max(lags))


if __name__ == "__main__":
    serve(MySQL())
