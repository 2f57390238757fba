#!/usr/bin/env python3
"""PostgreSQL with streaming standbys. A write level is a value of `synchronous_commit`."""

import asyncio
import hashlib
import hmac
import os
import select
import shlex
import time
from base64 import b64encode
from collections import defaultdict
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from glob import glob
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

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
    Tls,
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

with requires("psycopg[binary]"):
    from psycopg import AsyncClientCursor, AsyncConnection, OperationalError, errors, pq, sql

NOBODY = 65534
SETUP_TIMEOUT_S = 5
CANCEL_TIMEOUT_S = 5
UPSTREAMS_TTL_S = 60
PGPOOL = "Pgpool-II chooses the server of each read, so no replica can be read on its own"
# The removal of old row versions, and a vacuum, can stall a standby's replay and cancel its queries.
# `chinwag lag` therefore only inserts rows, and deletes them while no standby has an old snapshot. With these
# parameters, only such a deletion causes a vacuum.
CREATE = (
    "CREATE TABLE IF NOT EXISTS {table} (run text, key text, value text, PRIMARY KEY (run, key)) WITH ("
    "vacuum_truncate = off, autovacuum_vacuum_insert_threshold = -1, autovacuum_analyze_threshold = 2e9)"
)
APPENDS_PER_DELETE = 10_000
HAS_OLD_SNAPSHOT = """SELECT current_setting('hot_standby_feedback') = 'off' AND EXISTS (
    SELECT FROM pg_stat_activity WHERE datname = current_database() AND backend_xmin IS NOT NULL
        AND (xact_start IS NULL OR xact_start < now() - interval '1 s'))"""
FIND_PUBLICATION = f"""SELECT pubname FROM pg_publication WHERE puballtables
    UNION SELECT pubname FROM pg_publication_tables WHERE tablename = '{SHARED_TABLE}'"""
SELECT = "SELECT value FROM {table} WHERE run = {run} AND key = {}"
SELECT_NEWEST = "SELECT value FROM {table} WHERE run = {run} ORDER BY key DESC LIMIT 1"
INSERT = "INSERT INTO {table} VALUES ({run}, {}, {})"
UPSERT = f"{INSERT} ON CONFLICT (run, key) DO UPDATE SET value = excluded.value"
DELETE = "DELETE FROM {table} WHERE run = {run}"
# The start time tells the servers of a cluster apart, whatever address or pooler leads to them.
IDENTITY = "extract(epoch FROM pg_postmaster_start_time())::text"
STATUS = f"""SELECT json_build_object(
    'identity', {IDENTITY},
    'system', (SELECT system_identifier FROM pg_control_system()),
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'database', current_database(),
    'name', current_setting('cluster_name'),
    'host', host(inet_server_addr()),
    'port', current_setting('port'),
    'is_streaming', EXISTS (SELECT FROM pg_stat_wal_receiver),
    'received_timeline', (SELECT upper(lpad(to_hex(received_tli), 8, '0')) FROM pg_stat_wal_receiver),
    'slot', (SELECT slot_name FROM pg_stat_wal_receiver),
    'upstream', (SELECT json_build_array(sender_host, sender_port) FROM pg_stat_wal_receiver
        WHERE sender_host NOT LIKE '/%'),
    'links', ARRAY(
        SELECT json_build_object(
            'name', application_name, 'host', coalesce(client_hostname, host(client_addr)), 'slot', slot_name,
            'is_logical', slot_type = 'logical', 'is_visible', state IS NOT NULL,
            'lag_s', extract(epoch FROM replay_lag))
        FROM pg_stat_replication FULL JOIN pg_replication_slots ON active_pid = pid
        -- Backups and archivers replay nothing, and an idle logical slot has no subscriber to name.
        WHERE (state IS NULL OR replay_lsn IS NOT NULL OR slot_type = 'logical')
            AND (pid IS NOT NULL OR slot_type = 'physical')))"""


@dataclass(frozen=True, eq=False)
class Link:
    """A server's record of one of its standbys: a WAL sender, or an inactive replication slot."""

    name: str | None
    """The standby's `application_name`, or `None` for an inactive slot."""
    host: str | None
    slot: str | None
    is_logical: bool | None
    is_visible: bool
    """Whether the login may see the sender's address and lag."""
    lag_s: float | None
    address: str | None
    """The standby's address, if that standby uses the same port as this server."""

    def to_member(self, errors: dict[str, str]) -> Member:
        """Explains why the standby cannot be measured."""
        kind = "consumer" if self.is_logical else "standby"
        name = f"{kind} `{self.name}`" + (f" ({self.slot or self.host})" if self.slot or self.host else "")
        remedy = "list its address in the URL, as in postgres://USER@PRIMARY,STANDBY:PORT/DATABASE"
        if self.name is None:
            return Member(f"slot {self.slot}", error="the slot is inactive, so its standby is disconnected")
        if self.is_logical:
            return Member(name, error="a logical consumer receives only published tables", excluded=True)
        if not self.is_visible:
            return Member(name, error=f"{remedy}, or grant pg_read_all_stats if it uses the primary's port")
        if self.address in errors:
            error = f"{errors[self.address]}; if the standby is elsewhere, {remedy}"
            return Member(self.address, error=error, reported_lag_s=self.lag_s)
        return Member(name, error=f"its port is unknown; {remedy}", reported_lag_s=self.lag_s)


@dataclass(eq=False)
class Status:
    """The result of the query `STATUS`."""

    identity: str
    system: int
    timeline: str | None
    """`None` for a standby."""
    database: str
    name: str
    host: str | None
    is_streaming: bool
    received_timeline: str | None
    slot: str | None
    upstream: str | None
    links: list[Link]
    neighbors: list[str] = field(default_factory=list)
    has_rows: bool = False
    """Whether the server is a primary that the URL does not list, and has rows of this run."""

    @classmethod
    def parse(cls, fields: dict[str, Any]) -> "Status":
        port = fields.pop("port")
        fields["upstream"] = fields["upstream"] and join_address(*fields["upstream"])
        fields["links"] = [
            Link(**link, address=join_address(link["host"], port) if link["host"] else None)
            for link in fields["links"]
        ]
        return cls(**fields)


def match_links(
    servers: list[Status], statuses: dict[str, Status], upstreams: dict[str, str | None]
) -> dict[Status, Link]:
    """Pairs each standby with its link, by the most reliable attribute that is unique on both sides."""

    def candidates(standby: Status) -> list[Link]:
        known = [server for server in servers if server.identity == upstreams.get(standby.upstream or "")]
        links = [link for server in known or servers if server is not standby for link in server.links]
        return [link for link in links if link.name is not None and not link.is_logical]

    criteria: list[Callable[[Link, Status], bool]] = [
        lambda link, standby: link.slot is not None and link.slot == standby.slot,
        lambda link, standby: (
            link.address in statuses and statuses[link.address].identity == standby.identity
        ),
        lambda link, standby: link.name == standby.name,
        lambda link, standby: link.host is not None and link.host == standby.host,
    ]
    matched: dict[Status, Link] = {}
    for matches in criteria:
        pairs = [
            (standby, link)
            for standby in servers
            if standby.is_streaming and standby not in matched
            for link in candidates(standby)
            if link not in matched.values() and matches(link, standby)
        ]
        for standby, link in pairs:
            if sum(standby is other or link is other_link for other, other_link in pairs) == 1:
                matched[standby] = link
    return matched


class Postgres(ManagedAdapter, DiscoveringAdapter):
    name = "postgres"
    read_levels = [ReadLevel("standby", pinned=True), ReadLevel("primary")]
    write_levels = ["on", "off", "local", "remote_write", "remote_apply"]
    supports_tls = True
    lag_metric = "replay_lag"
    endpoints: Endpoints[AsyncConnection]

    def __init__(self) -> None:
        self.idle: defaultdict[str, list[AsyncConnection]] = defaultdict(list)
        self.needs_cleanup = False
        self.servers: dict[str, Status] = {}
        self.appends = 0
        self.with_table: set[str] = set()
        """The identities of the servers that are known to have the table."""
        self.upstreams: dict[str, str | None] = {}
        """The identity of the server at each address from which a standby streams, if it responded."""
        self.upstreams_expiry = 0.0
        self.checked_for_pgpool: set[str] = set()
        self.reference: Status | None = None
        """The latest status of a server in the URL, which determines the cluster and the database."""

    def configure(self, nodes: list[LocalNode], levels: Levels) -> list[Server]:
        debian_paths = sorted(glob("/usr/lib/postgresql/*/bin/postgres"), reverse=True)
        programs = (
            Path(find_program("postgres", *debian_paths, install="the PostgreSQL server")).resolve().parent
        )
        primary, *standbys = nodes
        names = ", ".join(f'"{node.name}"' for node in standbys)
        servers = []
        for node in nodes:
            settings = {
                "listen_addresses": "127.0.0.1",
                "port": node.port,
                "unix_socket_directories": "",
                "cluster_name": node.name,
                "max_connections": 300,
                "fsync": "off",
                "dynamic_shared_memory_type": "mmap",  # A killed server would leave files in /dev/shm.
                "wal_keep_size": "1GB",
            }
            if node is primary:
                settings["synchronous_standby_names"] = f"ANY {len(standbys)} ({names})" if standbys else ""
                initialize = "initdb -D data -U postgres -A scram-sha-256 --pwfile=verifier"
                initialize += " -E UTF8 --no-locale --no-sync"
            else:
                settings["primary_conninfo"] = f"host=127.0.0.1 port={node.peers[primary.name]} user=postgres"
                source = f"-h 127.0.0.1 -p {primary.port} -U postgres"
                initialize = f"""until pg_isready -q {source}; do sleep 0.2; done
                    pg_basebackup {source} -D data -R -c fast --no-sync"""
            Path(node.directory, "password").write_text(self.password)
            Path(node.directory, "verifier").write_text(scram_verifier(self.password))
            script = f"""PATH={shlex.quote(str(programs))}:$PATH
                export PGPASSWORD="$(cat password)"
                if [ ! -d data ]; then {initialize}; fi
                exec postgres -D data {shlex.join(f"--{name}={value}" for name, value in settings.items())}"""
            command = ["sh", "-ec", script]
            if os.geteuid() == 0:  # PostgreSQL cannot run as root.
                for path in Path(node.directory), *Path(node.directory).iterdir():
                    os.chown(path, NOBODY, NOBODY)
                setpriv = find_program("setpriv", install="util-linux")
                command = [setpriv, f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", *command]
            servers.append(Server(command, node.port))
        return servers

    async def open(self, deployment: Deployment) -> str:
        self.deployment = deployment
        # Unlike a form, a URL of libpq does not encode a space as a plus sign.
        parameters = dict(parse_qsl(deployment.url.query.replace("+", "%2B")))
        self.options = libpq_options(parameters, deployment.tls)
        self.schema = (parameters.get("schema") or parameters.get("currentSchema", "")).partition(",")[0]
        self.table = sql.Identifier(*filter(None, [self.schema, SHARED_TABLE]))
        self.endpoints = Endpoints(deployment.nodes, self.connect, identify, lambda it: it.pgconn.finish())
        if deployment.managed:
            for node in deployment.nodes:
                await retry(f"connect to {node}", partial(self.query, node, "SELECT 1"))
        self.primary = await self.find_primary()
        if deployment.managed:
            await self.query(self.primary, CREATE, commit="local")
        else:
            await self.check_setup()
        if deployment.discovery:
            return self.primary
        self.version = await self.query(self.primary, "SHOW server_version")
        self.settings = {
            name: await self.query(self.primary, f"SHOW {name}")
            for name in ("synchronous_standby_names", "fsync")
        }
        for node in deployment.nodes:
            await retry(f"read the table on {node}", partial(self.query, node, SELECT, ""))
        return self.primary

    async def check_setup(self) -> None:
        if publication := await self.query(self.primary, FIND_PUBLICATION):
            raise NotApplied(
                f"the publication {publication} covers {SHARED_TABLE}, whose rows could stop its subscribers",
                "name another database in the URL; standbys receive all databases",
            )
        try:
            await self.query(self.primary, f"EXPLAIN {UPSERT}; EXPLAIN {DELETE}", "", "")
        except (errors.UndefinedTable, errors.InsufficientPrivilege) as error:
            names = """SELECT ARRAY[current_database()::text, quote_ident(current_user),
                quote_ident(coalesce({}, current_schema(), 'public'))]"""
            database, user, schema = await self.query(self.primary, names, self.schema or None)
            hint = setup_hint(
                f"in the database {database}",
                CREATE.format(table=f"{schema}.{SHARED_TABLE}") + ";",
                f"GRANT USAGE ON SCHEMA {schema} TO {user};",
                f"GRANT SELECT, INSERT, UPDATE, DELETE ON {schema}.{SHARED_TABLE} TO {user};",
                f"GRANT pg_read_all_stats TO {user};",
            )
            raise NotApplied(f"cannot use the table: {error.diag.message_primary}", hint) from error

    async def get(self, request: Request) -> str | None:
        if self.deployment.discovery:
            return await self.get_newest(request.node, self.servers[request.node])
        if request.level == "primary":
            request.node = self.primary
        value: str | None = await self.query(request.node, SELECT, request.key)
        return value

    async def get_newest(self, node: str, server: Status) -> str | None:
        # A query of a missing table would write an error to the server's log.
        if server.identity not in self.with_table:
            if not await self.query(node, "SELECT to_regclass({})", self.table.as_string()):
                return None
            self.with_table.add(server.identity)
        identity, value = await self.query(node, f"SELECT ARRAY[{IDENTITY}, ({SELECT_NEWEST})]")
        if identity != server.identity:
            raise NotApplied("the server has restarted, or a proxy sends reads to several servers")
        return None if value is None else str(value)

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        # A DELETE that finds no row does not wait for the standbys, so a delete writes a tombstone.
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        self.needs_cleanup = not self.deployment.managed
        if self.deployment.discovery:
            self.appends += 1
            is_emptied = self.appends % APPENDS_PER_DELETE == 0 and not await self.find_old_snapshot()
            statement = f"{DELETE}; {INSERT}" if is_emptied else INSERT
            await self.query(request.node, statement, f"{self.appends:020}", value)
        else:
            request.node = self.primary
            await self.query(self.primary, UPSERT, request.key, value, commit=request.level)

    async def close(self) -> None:
        async def delete_rows() -> None:
            primary = await self.find_primary()
            if self.deployment.discovery and (node := await self.find_old_snapshot()):
                raise NotApplied(f"the deletion could cancel a long transaction, such as pg_dump, on {node}")
            await self.query(primary, DELETE, commit="local")

        if self.needs_cleanup:
            await retry(f"delete the run's rows from {SHARED_TABLE}", delete_rows, seconds=15)

    async def find_old_snapshot(self) -> str | None:
        """Returns a standby with a transaction that would conflict with the removal of rows."""
        for node, server in list(self.servers.items()):
            if server.timeline is None and await self.query(node, HAS_OLD_SNAPSHOT):
                return node
        return None

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        return await self.survey([*known, *self.servers], timeout_s)

    async def find_primary(self) -> str:
        members = await self.survey([*self.deployment.nodes, *self.servers], SETUP_TIMEOUT_S)
        for member in members:
            if member.error == PGPOOL:
                await self.reject_pgpool(member.name)
        for member in members:
            if member.role == "primary":
                return member.name
        reasons = "".join(f"\n  {member.name}: {member.error or 'is a standby'}" for member in members)
        raise NotApplied(f"no primary was found:{reasons}", "check the URL's addresses and login")

    async def survey(self, known: list[str], timeout_s: float) -> list[Member]:
        # An upstream address may not respond to clients, so it is examined rarely while there is a primary.
        if time.monotonic() > self.upstreams_expiry or not any(it.timeline for it in self.servers.values()):
            self.upstreams, self.upstreams_expiry = {}, time.monotonic() + UPSTREAMS_TTL_S
        known = self.endpoints.expand(known)
        statuses, failures = await explore(known, self.examine, timeout_s)
        for address in filter(None, (status.upstream for status in statuses.values())):
            self.upstreams.setdefault(address, statuses[address].identity if address in statuses else None)
        for node in self.idle.keys() - statuses.keys():
            for connection in self.idle.pop(node):
                await connection.close()
        lineage = self.find_lineage(statuses)
        for node, status in list(statuses.items()):
            # A primary that was restored from a backup has the same system identifier, and a higher timeline.
            is_copy = status.timeline and not status.has_rows and status.identity not in lineage
            if is_copy or (self.reference and status.system != self.reference.system):
                failures[node] = "the server belongs to another cluster"
                del statuses[node]
        # A server with several addresses keeps the first, and prefers an address of its own.
        first_address = {statuses[node].identity: node for node in reversed(sorted(statuses, key=is_pinned))}
        self.servers = {node: it for node, it in statuses.items() if first_address[it.identity] == node}

        matched = match_links(list(self.servers.values()), statuses, self.upstreams)
        # A promotion starts a higher timeline.
        primary = max(self.servers.values(), key=lambda server: server.timeline or "", default=None)
        members = []
        for node, server in self.servers.items():
            if server.timeline is None:
                lag_s = matched[server].lag_s if server in matched else None
                members.append(Member(node, "replica", reported_lag_s=lag_s))
            elif server is primary:
                members.append(Member(node, "primary"))
            else:
                members.append(Member(node, error="the server is a former primary that was not demoted"))

        has_primary = any(member.role == "primary" for member in members)
        unreachable = [node for node in failures if node in known or not has_primary]
        members += [Member(node, error=failures[node]) for node in unreachable]
        unmatched = [it for it in self.servers.values() if it.timeline is None and it not in matched]
        links = [link for server in self.servers.values() for link in server.links]
        links = [link for link in links if link not in matched.values() and link.address not in unreachable]
        others = [link for link in links if link.is_logical]
        # The senders may belong to the streaming standbys that have no match, and the inactive slots to the
        # other standbys. If there are more links than such standbys, at least one standby is missing.
        for is_active in (True, False):
            group = [link for link in links if not link.is_logical and (link.name is not None) == is_active]
            if len(group) > sum(it.is_streaming == is_active for it in unmatched) + len(unreachable):
                others += group
        return members + [link.to_member(failures) for link in others]

    def find_lineage(self, statuses: dict[str, Status]) -> set[str]:
        """Returns the identities of the URL's servers and, if none is a primary, of all their upstreams."""
        servers = [it for node, it in statuses.items() if endpoint_of(node) in self.deployment.nodes]
        if not any(server.timeline for server in servers):
            for server in servers:
                upstream = self.upstreams.get(server.upstream or "")
                for other in statuses.values():
                    # A restored copy at the upstream's address has another timeline, or no standbys.
                    is_sender = other.links and other.timeline in (None, server.received_timeline)
                    if other.identity == upstream and is_sender and other not in servers:
                        servers.append(other)
        return {server.identity for server in servers}

    async def examine(self, node: str) -> Status:
        await self.reject_pgpool(node)
        status = Status.parse(await self.query(node, STATUS))
        if endpoint_of(node) == next(iter(self.deployment.nodes)) or not self.reference:
            self.reference = status
        if self.deployment.discovery:
            addresses = [link.address for link in status.links if not link.is_logical]
            addresses += [] if status.upstream in self.upstreams else [status.upstream]
            status.neighbors = self.endpoints.expand(filter(None, addresses))
            if self.appends and status.timeline and node not in self.deployment.nodes:
                status.has_rows = await self.get_newest(node, status) is not None
        return status

    async def reject_pgpool(self, node: str) -> None:
        # A real server logs an error for the query, so only the URL's addresses are checked, and only once.
        if node in self.checked_for_pgpool or not self.deployment.is_in_url(node):
            return
        with suppress(errors.UndefinedObject):
            await self.query(node, "SHOW pool_version")
            raise NotApplied(PGPOOL, "put the addresses of the PostgreSQL servers into the URL")
        self.checked_for_pgpool.add(node)

    async def query(
        self, node: str, statement: str, *parameters: str | None, commit: str | None = None
    ) -> Any:
        """Runs one transaction, and returns the first value of its first result. Each `{}` is a parameter.

        A write passes its `synchronous_commit` level as `commit`. The level ends with the transaction,
        because a pooler may give the server connection to another application afterwards.
        """
        if commit:
            # The statements of one simple query form one transaction, and take one round trip.
            statement = f"SET LOCAL synchronous_commit = {{}}; {statement}"
            parameters = (commit, *parameters)
        # With separate parameters, psycopg would take a `%` in the schema's name for a placeholder.
        query = sql.SQL(statement).format(*parameters, table=self.table, run=self.deployment.namespace)
        task = asyncio.create_task(self.execute(node, query))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # psycopg cancels the statement, which ends a wait for standbys and frees the row lock. It then
            # waits for the server, which must not delay the caller. Another cancellation ends that wait.
            task.cancel()
            asyncio.get_running_loop().call_later(CANCEL_TIMEOUT_S, task.cancel)
            raise

    async def execute(self, node: str, query: sql.Composed) -> Any:
        warnings: list[str] = []

        def record_warning(notice: errors.Diagnostic) -> None:
            if notice.severity_nonlocalized == "WARNING":
                warnings.append(str(notice.message_primary))

        async with self.endpoints.connection(node) if is_pinned(node) else self.pooled(node) as connection:
            connection.add_notice_handler(record_warning)
            try:
                cursor = await connection.execute(query)
                while not cursor.description and cursor.nextset():
                    pass
                row = await cursor.fetchone() if cursor.description else None
            except (errors.ReadOnlySqlTransaction, errors.LockNotAvailable) as error:
                raise NotApplied(error) from error
            finally:
                connection.remove_notice_handler(record_warning)
        # A commit whose wait for standbys was canceled reports success with a warning.
        if warnings:
            raise OperationalError(*warnings)
        return row[0] if row else None

    @asynccontextmanager
    async def pooled(self, node: str) -> AsyncIterator[AsyncConnection]:
        connection = await self.take_idle(node) or await self.connect(node)
        try:
            yield connection
        finally:
            if connection.info.transaction_status == pq.TransactionStatus.IDLE:
                self.idle[node].append(connection)
            else:
                await connection.close()

    async def take_idle(self, node: str) -> AsyncConnection | None:
        while self.idle[node]:
            connection = self.idle[node].pop()
            # An idle connection has input only if the server has ended the session.
            poller = select.poll()
            poller.register(connection, select.POLLIN)
            if not poller.poll(0):
                return connection
            await connection.close()
        return None

    async def connect(self, node: str) -> AsyncConnection:
        options = dict(self.options)
        if self.deployment.managed:
            options |= {"user": "postgres", "password": self.password}
        # A pooler may know the database under another name than the servers do.
        if self.reference and not self.deployment.is_in_url(node):
            options["dbname"] = self.reference.database
        try:
            return await AsyncConnection.connect(
                self.deployment.node_url(node, "postgres").removesuffix(f"?{self.deployment.url.query}"),
                autocommit=True,
                cursor_factory=AsyncClientCursor,  # Sends simple queries, and never prepares a statement.
                **options,
            )
        except OperationalError as error:
            raise NotApplied(str(error).splitlines()[0].split("failed: ")[-1]) from error


async def identify(connection: AsyncConnection) -> str:
    return str(await (await connection.execute(f"SELECT {IDENTITY}")).fetchone())


def scram_verifier(password: str) -> str:
    """Returns the stored form of a random password (RFC 5803), with one iteration instead of 4,096.

    Further iterations protect only guessable passwords, and would delay each request that opens a connection.
    """
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 1)
    client_key, server_key = (hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key"))
    parts = salt, hashlib.sha256(client_key).digest(), server_key
    return "SCRAM-SHA-256$1:{}${}:{}".format(*(b64encode(part).decode() for part in parts))


def libpq_options(parameters: dict[str, str], tls: Tls | None) -> dict[str, Any]:
    """Selects the URL's parameters that libpq knows. The others belong to the application's driver."""
    keywords = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    options: dict[str, Any] = {name: value for name, value in parameters.items() if name in keywords}
    if mode := parameters.get("ssl"):
        options.setdefault("sslmode", {"true": "require", "false": "disable"}.get(mode, mode))
    if tls:
        # Of the URL's modes, only `verify-ca` still applies.
        mode = "verify-ca" if options.get("sslmode") == "verify-ca" else "verify-full"
        options |= {"sslmode": mode, "sslrootcert": tls.ca, "sslcert": tls.cert, "sslkey": tls.key}
    elif unknown := [name for name in parameters.keys() - keywords - {"ssl"} if name.startswith("ssl")]:
        raise NotApplied(f"the adapter does not support the TLS option {unknown[0]}", "use --tls-ca instead")
    # An application's URL may ask for the primary. In the encoding SQL_ASCII, psycopg would return bytes.
    return options | {"target_session_attrs": "any", "client_encoding": "UTF8", "connect_timeout": 5}


if __name__ == "__main__":
    serve(Postgres())
