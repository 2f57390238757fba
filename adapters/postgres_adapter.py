#!/usr/bin/env python3
"""PostgreSQL with streaming standbys. A write level is a value of `synchronous_commit`."""

import os
import shlex
from collections import defaultdict
from functools import partial
from glob import glob
from pathlib import Path
from typing import Any

from chinwag_adapter import (
    Deployment,
    Levels,
    LocalNode,
    ManagedAdapter,
    NotApplied,
    ReadLevel,
    Request,
    Server,
    find_program,
    requires,
    retry,
    serve,
)

with requires("psycopg[binary]"):
    from psycopg import AsyncClientCursor, AsyncConnection, OperationalError, errors, sql

NOBODY = 65534
SELECT = "SELECT value FROM {table} WHERE key = %s"
UPSERT = "INSERT INTO {table} VALUES (%s, %s) ON CONFLICT (key) DO UPDATE SET value = excluded.value"


class Postgres(ManagedAdapter):
    name = "postgres"
    read_levels = [ReadLevel("standby", pinned=True), ReadLevel("primary")]
    write_levels = ["on", "off", "local", "remote_write", "remote_apply"]

    def __init__(self) -> None:
        self.idle: defaultdict[str, list[AsyncConnection]] = defaultdict(list)
        self.needs_cleanup = False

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
        if deployment.managed:
            for node in deployment.nodes:
                await retry(f"connect to {node}", partial(self.query, node, "SELECT 1"))
        self.primary = await self.find_primary()
        self.version = await self.query(self.primary, "SHOW server_version")
        self.settings = {
            name: await self.query(self.primary, f"SHOW {name}")
            for name in ("synchronous_standby_names", "fsync")
        }
        await self.query(
            self.primary, "CREATE TABLE {table} (key text PRIMARY KEY, value text)", commit="local"
        )
        self.needs_cleanup = not deployment.managed
        for node in deployment.nodes:
            await retry(f"read the new table on {node}", partial(self.query, node, SELECT, ""))
        return self.primary

    async def get(self, request: Request) -> str | None:
        if request.level == "primary":
            request.node = self.primary
        value: str | None = await self.query(request.node, SELECT, request.key)
        return value

    async def put(self, request: Request) -> None:
        request.node = self.primary
        await self.query(self.primary, UPSERT, request.key, request.value, commit=request.level)

    async def delete(self, request: Request) -> None:
        # A DELETE that finds no row does not wait for the standbys, so a delete writes a tombstone.
        request.node = self.primary
        await self.query(self.primary, UPSERT, request.key, None, commit=request.level)

    async def close(self) -> None:
        async def drop_table() -> None:
            await self.query(await self.find_primary(), "DROP TABLE IF EXISTS {table}", commit="local")

        if self.needs_cleanup:
            await retry(f"drop the table {self.deployment.namespace}", drop_table, seconds=15)

    async def find_primary(self) -> str:
        reasons = []
        for node in self.deployment.nodes:
            try:
                if not await self.query(node, "SELECT pg_is_in_recovery()"):
                    return node
                reasons.append(f"{node} is a standby")
            except NotApplied as error:
                reasons.append(str(error))
        raise NotApplied(f"cannot find the primary: {'; '.join(reasons)}", "check the URL's hosts and login")

    async def query(
        self, node: str, statement: str, *parameters: str | None, commit: str | None = None
    ) -> Any:
        """Runs one statement, and returns the first value of its result.

        A write passes its `synchronous_commit` level as `commit`. The level ends with the transaction,
        because a pooler may give the server connection to another application afterwards.

        On a timeout, psycopg cancels the statement, which ends a wait for standbys and frees the row lock.
        """
        if commit:
            # The statements of one simple query form one transaction, and take one round trip.
            statement = f"SET LOCAL synchronous_commit = %s; {statement}"
            parameters = (commit, *parameters)
        idle = self.idle[node]
        connection = idle.pop() if idle else await self.connect(node)
        warnings: list[str] = []

        def record_warning(notice: errors.Diagnostic) -> None:
            if notice.severity_nonlocalized == "WARNING":
                warnings.append(str(notice.message_primary))

        connection.add_notice_handler(record_warning)
        try:
            table = sql.Identifier(self.deployment.namespace)
            cursor = await connection.execute(sql.SQL(statement).format(table=table), parameters)
            row = await cursor.fetchone() if cursor.description else None
        except BaseException as error:
            await connection.close()
            if isinstance(error, errors.ReadOnlySqlTransaction | errors.LockNotAvailable):
                raise NotApplied(error) from error
            raise
        connection.remove_notice_handler(record_warning)
        idle.append(connection)
        # A commit whose wait for standbys was canceled reports success with a warning.
        if warnings:
            raise OperationalError(*warnings)
        return row[0] if row else None

    async def connect(self, node: str) -> AsyncConnection:
        try:
            return await AsyncConnection.connect(
                self.deployment.node_url(node, "postgres"),
                user="postgres" if self.deployment.managed else None,
                autocommit=True,
                connect_timeout=5,
                cursor_factory=AsyncClientCursor,  # Sends simple queries, and never prepares a statement.
            )
        except OperationalError as error:
            raise NotApplied(error) from error


if __name__ == "__main__":
    serve(Postgres())
