#!/usr/bin/env python3
"""PostgreSQL with streaming standbys. A write level is a value of `synchronous_commit`."""

import asyncio
import os
import select
import shlex
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from glob import glob
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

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

with requires("psycopg[binary]"):
    from psycopg import AsyncClientCursor, AsyncConnection, OperationalError, errors, pq, sql

NOBODY = 65534
SETUP_TIMEOUT_S = 5
CANCEL_TIMEOUT_S = 5
UPSTREAMS_TTL_S = 60
PGPOOL = "Pgpool-II chooses the server of each read, so no replica can be read on its own"
CREATE = "CREATE TABLE {table} (key text PRIMARY KEY, value text)"
# The removal of old row versions, and a vacuum, can stall a standby's replay and cancel its queries. The
# sequence numbers of `chinwag lag` are therefore only inserted, and the table is emptied when it is large.
CREATE_LOG = "CREATE TABLE {table} (sequence bigint PRIMARY KEY) WITH (autovacuum_enabled = false)"
APPEND = "INSERT INTO {table} VALUES (%s)"
SELECT_NEWEST = "SELECT max(sequence)::text FROM {table}"
LOG_ROWS = 100_000
FIND_PUBLICATION = "SELECT pubname FROM pg_publication_tables WHERE tablename = {name}"
IS_LOCKED = "SELECT EXISTS (SELECT FROM pg_locks WHERE relation = to_regclass({name}))"
SELECT = "SELECT value FROM {table} WHERE key = %s"
UPSERT = "INSERT INTO {table} VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"
# The start time tells the servers of a cluster apart, whatever address or pooler leads to them.
IDENTITY = "extract(epoch FROM pg_postmaster_start_time())::text"
HAS_TABLE = "to_regclass({name}) IS NOT NULL"
STATUS = f"""SELECT json_build_object(
    'identity', {IDENTITY},
    'system', (SELECT system_identifier FROM pg_control_system()),
    'timeline', CASE WHEN NOT pg_is_in_recovery() THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
    'database', current_database(),
    'has_table', {HAS_TABLE},
    'name', current_setting('cluster_name'),
    'host', host(inet_server_addr()),
    'port', current_setting('port'),
    'is_streaming', EXISTS (SELECT FROM pg_stat_wal_receiver),
    'slot', (SELECT slot_name FROM pg_stat_wal_receiver),
    'upstream', (SELECT json_build_array(sender_host, sender_port) FROM pg_stat_wal_receiver
        WHERE sender_host NOT LIKE '/%%'),
    'links', ARRAY(
        SELECT json_build_object(
            'name', application_name, 'host', coalesce(client_hostname, host(client_addr)), 'slot', slot_name,
            'is_logical', slot_type = 'logical', 'is_visible', state IS NOT NULL,
            'lag_s', extract(epoch FROM replay_lag))
        FROM pg_stat_replication FULL JOIN pg_replication_slots ON active_pid = pid
        -- Backups and archivers replay nothing, and an idle logical slot has no subscriber to name.
        WHERE (state IS NULL OR replay_lsn IS NOT NULL) AND (pid IS NOT NULL OR slot_type = 'physical')))"""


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
        name = f"standby `{self.name}`" + (f" ({self.slot or self.host})" if self.slot or self.host else "")
        remedy = "list its address in the URL, as in postgres://USER@PRIMARY,STANDBY:PORT/DATABASE"
        if self.name is None:
            return Member(f"slot {self.slot}", error="the slot is inactive, so its standby is disconnected")
        if self.is_logical:
            return Member(name, error="logical subscribers do not receive new tables")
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
    has_table: bool
    name: str
    host: str | None
    is_streaming: bool
    slot: str | None
    upstream: str | None
    links: list[Link]
    neighbors: list[str] = field(default_factory=list)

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

    def __init__(self) -> None:
        self.idle: defaultdict[str, list[AsyncConnection]] = defaultdict(list)
        self.needs_cleanup = False
        self.servers: dict[str, Status] = {}
        self.appends = 0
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
                initialize = "initdb -D data -U postgres -A trust -E UTF8 --no-locale --no-sync"
            else:
                settings["primary_conninfo"] = f"host=127.0.0.1 port={node.peers[primary.name]} user=postgres"
                source = f"-h 127.0.0.1 -p {primary.port} -U postgres"
                initialize = f"""until pg_isready -q {source}; do sleep 0.2; done
                    pg_basebackup {source} -D data -R -c fast --no-sync"""
            script = f"""PATH={shlex.quote(str(programs))}:$PATH
                if [ ! -d data ]; then {initialize}; fi
                exec postgres -D data {shlex.join(f"--{name}={value}" for name, value in settings.items())}"""
            command = ["sh", "-ec", script]
            if os.geteuid() == 0:  # PostgreSQL cannot run as root.
                os.chown(node.directory, NOBODY, NOBODY)
                setpriv = find_program("setpriv", install="util-linux")
                command = [setpriv, f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", *command]
            servers.append(Server(command, node.port))
        return servers

    async def open(self, deployment: Deployment) -> str:
        self.deployment = deployment
        self.tls_options = tls_options(deployment)
        if deployment.managed:
            for node in deployment.nodes:
                await retry(f"connect to {node}", partial(self.query, node, "SELECT 1"))
        self.primary = await self.find_primary()
        await self.create_table(self.primary)
        if deployment.discovery:
            return self.primary
        self.version = await self.query(self.primary, "SHOW server_version")
        self.settings = {
            name: await self.query(self.primary, f"SHOW {name}")
            for name in ("synchronous_standby_names", "fsync")
        }
        for node in deployment.nodes:
            await retry(f"read the new table on {node}", partial(self.query, node, SELECT, ""))
        return self.primary

    async def create_table(self, primary: str) -> None:
        create = CREATE_LOG if self.deployment.discovery else CREATE
        try:
            publication = await self.query(primary, f"BEGIN; {create}; {FIND_PUBLICATION}; ROLLBACK")
        except (errors.InsufficientPrivilege, errors.InvalidSchemaName) as error:
            hint = "grant the login CREATE on a schema in its search_path"
            raise NotApplied(f"cannot create a table: {error.diag.message_primary}", hint) from error
        if publication:
            raise NotApplied(
                f"the publication {publication} would include a new table, which would stop its subscribers",
                "name another database in the URL; standbys receive all databases",
            )
        self.needs_cleanup = not self.deployment.managed
        await self.query(primary, create, commit="local")

    async def get(self, request: Request) -> str | None:
        if self.deployment.discovery:
            return await self.get_at_standby(request)
        if request.level == "primary":
            request.node = self.primary
        value: str | None = await self.query(request.node, SELECT, request.key)
        return value

    async def get_at_standby(self, request: Request) -> str | None:
        server = self.servers[request.node]
        # A query of a missing table would write an error to the standby's log.
        server.has_table = server.has_table or await self.query(request.node, f"SELECT {HAS_TABLE}")
        if not server.has_table:
            return None
        identity, value = await self.query(request.node, f"SELECT ARRAY[{IDENTITY}, ({SELECT_NEWEST})]")
        if identity != server.identity:
            raise NotApplied("the server has restarted, or a proxy sends reads to several servers")
        return None if value is None else str(value)

    async def put(self, request: Request) -> None:
        await self.write(request, request.value)

    async def delete(self, request: Request) -> None:
        # A DELETE that finds no row does not wait for the standbys, so a delete writes a tombstone.
        await self.write(request, None)

    async def write(self, request: Request, value: str | None) -> None:
        if self.deployment.discovery:
            self.appends += 1
            is_emptied = self.appends % LOG_ROWS == 0 and not await self.find_lock()
            await self.query(request.node, f"TRUNCATE {{table}}; {APPEND}" if is_emptied else APPEND, value)
        else:
            request.node = self.primary
            await self.query(self.primary, UPSERT, request.key, value, commit=request.level)

    async def close(self) -> None:
        async def drop_table() -> None:
            await self.find_primary()
            if node := await self.find_lock():
                raise NotApplied(f"another session, such as pg_dump, has locked the table on {node}")
            # After a promotion, the former primary may still be running, with its own copy of the table.
            for node in [node for node, server in self.servers.items() if server.timeline]:
                await self.query(node, "DROP TABLE IF EXISTS {table}", commit="local")

        if self.needs_cleanup:
            await retry(f"drop the table {self.deployment.namespace}", drop_table, seconds=15)

    async def find_lock(self) -> str | None:
        """Returns a server on which the table is locked.

        A standby that must replay a DROP or a TRUNCATE of a locked table stalls, and then ends the session.
        """
        for node in list(self.servers):
            if await self.query(node, IS_LOCKED):
                return node
        return None

    async def discover(self, known: list[str], timeout_s: float) -> list[Member]:
        members = await self.survey([*known, *self.servers], timeout_s)
        for member in members:
            if member.role == "primary" and not self.servers[member.name].has_table:
                # A standby that had not received the table was promoted. If this fails, so do the writes.
                with suppress(Exception):
                    await asyncio.wait_for(self.create_table(member.name), timeout_s)
        return members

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
        statuses, failures = await explore(known, self.examine, timeout_s)
        for address in filter(None, (status.upstream for status in statuses.values())):
            self.upstreams.setdefault(address, statuses[address].identity if address in statuses else None)
        for node in self.idle.keys() - statuses.keys():
            for connection in self.idle.pop(node):
                await connection.close()
        for node, status in list(statuses.items()):
            if self.reference and status.system != self.reference.system:
                failures[node] = "the server belongs to another cluster"
                del statuses[node]
        # A server with several addresses keeps the first.
        first_address = {status.identity: node for node, status in reversed(statuses.items())}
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

    async def examine(self, node: str) -> Status:
        await self.reject_pgpool(node)
        status = Status.parse(await self.query(node, STATUS))
        if node == next(iter(self.deployment.nodes)) or not self.reference:
            self.reference = status
        if self.deployment.discovery:
            addresses = [link.address for link in status.links if not link.is_logical]
            addresses += [] if status.upstream in self.upstreams else [status.upstream]
            status.neighbors = list(filter(None, addresses))
        return status

    async def reject_pgpool(self, node: str) -> None:
        # A real server logs an error for the query, so only the URL's addresses are checked, and only once.
        if node in self.checked_for_pgpool or node not in self.deployment.nodes:
            return
        with suppress(errors.UndefinedObject):
            await self.query(node, "SHOW pool_version")
            raise NotApplied(PGPOOL, "put the addresses of the PostgreSQL servers into the URL")
        self.checked_for_pgpool.add(node)

    async def query(
        self, node: str, statement: str, *parameters: str | None, commit: str | None = None
    ) -> Any:
        """Runs one transaction, and returns the first value of its first result.

        A write passes its `synchronous_commit` level as `commit`. The level ends with the transaction,
        because a pooler may give the server connection to another application afterwards.
        """
        if commit:
            # The statements of one simple query form one transaction, and take one round trip.
            statement = f"SET LOCAL synchronous_commit = %s; {statement}"
            parameters = (commit, *parameters)
        namespace = self.deployment.namespace
        query = sql.SQL(statement).format(table=sql.Identifier(namespace), name=namespace)
        task = asyncio.create_task(self.execute(node, query, parameters))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            # psycopg cancels the statement, which ends a wait for standbys and frees the row lock. It then
            # waits for the server, which must not delay the caller. Another cancellation ends that wait.
            task.cancel()
            asyncio.get_running_loop().call_later(CANCEL_TIMEOUT_S, task.cancel)
            raise

    async def execute(self, node: str, query: sql.Composed, parameters: tuple[str | None, ...]) -> Any:
        connection = await self.connect(node)
        warnings: list[str] = []

        def record_warning(notice: errors.Diagnostic) -> None:
            if notice.severity_nonlocalized == "WARNING":
                warnings.append(str(notice.message_primary))

        connection.add_notice_handler(record_warning)
        try:
            cursor = await connection.execute(query, parameters)
            while not cursor.description and cursor.nextset():
                pass
            row = await cursor.fetchone() if cursor.description else None
        except (errors.ReadOnlySqlTransaction, errors.LockNotAvailable) as error:
            raise NotApplied(error) from error
        finally:
            connection.remove_notice_handler(record_warning)
            if connection.info.transaction_status == pq.TransactionStatus.IDLE:
                self.idle[node].append(connection)
            else:
                await connection.close()
        # A commit whose wait for standbys was canceled reports success with a warning.
        if warnings:
            raise OperationalError(*warnings)
        return row[0] if row else None

    async def connect(self, node: str) -> AsyncConnection:
        """Returns an idle connection, or else a new one."""
        while self.idle[node]:
            connection = self.idle[node].pop()
            # An idle connection has input only if the server has ended the session.
            poller = select.poll()
            poller.register(connection, select.POLLIN)
            if not poller.poll(0):
                return connection
            await connection.close()
        # A pooler may know the database under another name than the servers do.
        database = self.reference.database if self.reference and node not in self.deployment.nodes else None
        try:
            return await AsyncConnection.connect(
                self.deployment.node_url(node, "postgres"),
                user="postgres" if self.deployment.managed else None,
                dbname=database,
                target_session_attrs="any",  # An application's URL may ask for the primary.
                autocommit=True,
                connect_timeout=5,
                cursor_factory=AsyncClientCursor,  # Sends simple queries, and never prepares a statement.
                **self.tls_options,
            )
        except OperationalError as error:
            raise NotApplied(str(error).splitlines()[0].split("failed: ")[-1]) from error


def tls_options(deployment: Deployment) -> dict[str, Any]:
    """Returns the libpq parameters for `--tls-ca`. Of the URL's modes, only `verify-ca` still applies."""
    if not (tls := deployment.tls):
        return {}
    is_name_ignored = parse_qs(deployment.url.query).get("sslmode") == ["verify-ca"]
    mode = "verify-ca" if is_name_ignored else "verify-full"
    return {"sslmode": mode, "sslrootcert": tls.ca, "sslcert": tls.cert, "sslkey": tls.key}


if __name__ == "__main__":
    serve(Postgres())
