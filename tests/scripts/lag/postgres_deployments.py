"""PostgreSQL with two streaming standbys: directly, behind PgBouncer, and behind Pgpool-II."""

import signal
from functools import partial
from typing import Any
from urllib.parse import quote

import psycopg

from checks import await_measurement, measure, set_up_and_measure
from deployment import Deployment, Node
from lab import HOSTS, PATIENCE_SECONDS, UNPRIVILEGED, Lab, run, wait_until
from relay import Address, Delay, Route
from runner import Runner

# A sequence also counts the statements that are rolled back.
COUNT_DDL = """CREATE SEQUENCE ddl;
    CREATE FUNCTION count_ddl() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql
        AS $$BEGIN PERFORM nextval('ddl'); END$$;
    CREATE EVENT TRIGGER count_ddl ON ddl_command_start EXECUTE FUNCTION count_ddl()"""
BYSTANDER = """SELECT name, setting FROM pg_settings WHERE source <> 'default'
    UNION ALL SELECT 'prepared ' || name, statement FROM pg_prepared_statements
    UNION ALL SELECT 'role settings', setconfig::text FROM pg_db_role_setting
    UNION ALL SELECT 'orders', array_agg(orders)::text FROM orders"""


def query(connection: str, statement: str, **options: Any) -> list[tuple[Any, ...]]:
    with psycopg.connect(connection, autocommit=True, client_encoding="UTF8", **options) as client:
        cursor = client.execute(statement)
        return cursor.fetchall() if cursor.description else []


class Postgres(Deployment):
    lag_metric = "replay_lag in s"
    read_level = "standby"
    errors = (psycopg.Error,)
    lists_stopped_replicas = False

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.port, self.link_port = lab.port(), lab.port()
        # The C locale selects the encoding SQL_ASCII. Experiments cover UTF8 with their own servers.
        flags = f"-D {HOSTS[0]} -U postgres --no-sync --locale=C"
        run("initdb", *flags.split(), cwd=lab.directory, **UNPRIVILEGED)
        lab.write(
            f"{HOSTS[0]}/pg_hba.conf",
            """local all,replication postgres trust
            host replication postgres 127.0.0.0/8 trust
            hostssl postgres app 127.0.0.0/8 scram-sha-256""",
        )
        self.primary = self.start(HOSTS[0], listen=HOSTS[0])
        wait_until("the primary has started", partial(self.admin, self.primary, "SELECT 1"), *self.errors)
        self.admin(
            self.primary,
            f"""CREATE ROLE app LOGIN PASSWORD '{lab.password}'; {COUNT_DDL};
            CREATE TABLE marker AS SELECT '' AS value;
            CREATE TABLE orders AS SELECT 'lag' AS key; GRANT ALL ON orders TO app""",
        )
        for host in HOSTS[1:3]:
            self.copy_primary(host)
        self.spare = self.start(HOSTS[1], listen=HOSTS[1])
        self.target = self.start(HOSTS[2], listen=HOSTS[3])
        self.target_server = HOSTS[3], self.port
        lab.relay((HOSTS[2], self.port), self.route_to_target)
        for host in HOSTS[:3]:
            lab.relay((host, self.link_port), partial(self.replication_route, host))
        self.version = f"PostgreSQL {self.admin(self.primary, 'SHOW server_version')[0][0].split()[0]}"
        self.entry: Address = self.primary.host, self.port

    def copy_primary(self, directory: str) -> None:
        flags = f"-h @{self.primary.host} -p {self.port} -U postgres -D {directory} -c fast --no-sync -R"
        run("pg_basebackup", *flags.split(), "--no-manifest", cwd=self.lab.directory, **UNPRIVILEGED)

    def start(self, host: str, listen: str) -> Node:
        settings = {
            "listen_addresses": listen,
            "port": self.port,
            "unix_socket_directories": f"@{host}",
            "primary_conninfo": f"host={host} port={self.link_port} user=postgres",
            "cluster_name": host,
            "wal_level": "logical",
            "wal_keep_size": "256MB",
            "wal_retrieve_retry_interval": "200ms",
            "fsync": "off",
            "ssl": "on",
            "ssl_cert_file": self.lab.certificate,
            "ssl_key_file": self.lab.key,
        }
        flags = (f"--{name}={value}" for name, value in settings.items())
        # After a fast shutdown, both standbys have the whole log, so that no node needs pg_rewind.
        server = self.lab.start("postgres", "-D", host, *flags, stop_signal=signal.SIGINT, **UNPRIVILEGED)
        return Node(host, self.port, server)

    def replication_route(self, standby: str, client: Address) -> Route:
        if route := self.misleading_route(client):
            return route
        delay = self.link if standby == self.target.host else Delay()
        return Route((self.primary.host, self.port), delay, source_host=standby)

    def admin(self, node: Node, statement: str) -> list[tuple[Any, ...]]:
        return query(f"host=@{node.host} port={self.port} user=postgres", statement)

    def url(self, *further_nodes: str) -> str:
        return (
            f"postgres://{self.login}@{','.join([':'.join(map(str, self.entry)), *further_nodes])}/postgres"
        )

    def write_marker(self, value: str) -> None:
        self.admin(self.primary, f"UPDATE marker SET value = '{value}'")

    def read_marker(self, node: Node) -> str | None:
        return str(self.admin(node, "SELECT value FROM marker")[0][0])

    def promote(self) -> None:
        self.admin(self.primary, "SELECT pg_promote()")
        self.redirect_clients()

    def redirect_clients(self) -> None:
        self.entry = self.primary.host, self.port

    def restart_spare(self) -> None:
        self.lab.write(f"{self.spare.host}/standby.signal", "")
        super().restart_spare()

    def end_logins(self) -> int:
        statement = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'"
        return sum(len(self.admin(node, statement)) for node in (self.primary, *self.replicas()))

    def own_lag(self) -> float | None:
        statement = f"SELECT replay_lag FROM pg_stat_replication WHERE client_addr = '{self.target.host}'"
        return next((lag.total_seconds() for (lag,) in self.admin(self.primary, statement) if lag), None)

    def bystander(self) -> dict[str, object]:
        view = dict(query(self.url(), BYSTANDER, sslmode="verify-full", sslrootcert=self.lab.ca))
        return {name: view[name] for name in view.keys() - {"listen_addresses", "cluster_name"}}

    def run_data(self) -> dict[str, bool]:
        return dict(self.admin(self.primary, "SELECT run, false FROM chinwag_data"))

    def follow_hint(self, hint: str) -> None:
        self.admin(self.primary, hint.partition("\n")[2])

    def schema_changes(self) -> int:
        return int(self.admin(self.primary, "SELECT last_value FROM ddl")[0][0])

    def add_member_without_reads(self) -> list[str]:
        flags = (
            f"-h @{self.primary.host} -p {self.port} -U postgres -d postgres -S changes --create-slot --start"
        )
        self.lab.start("pg_recvlogical", *flags.split(), "-f", "-")
        streaming = "SELECT 1 FROM pg_replication_slots WHERE active AND confirmed_flush_lsn IS NOT NULL"
        wait_until("the consumer streams", partial(self.admin, self.primary, streaming))
        return []

    def application_urls(self) -> list[str]:
        login = self.login.replace(":", "&password=")
        return [
            f"{self.url()}?schema=public&connection_limit=5",
            self.url().replace("postgres://", "postgresql+psycopg://"),
            f"jdbc:postgresql://{self.primary_name()}/postgres?user={login}&ssl=true&currentSchema=public",
        ]


class PgBouncer(Postgres):
    """The pool has one server connection, so that every client sees what another client has left there."""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.entry = HOSTS[4], lab.port()
        self.pooler = lab.start("pgbouncer", self.configure(), **UNPRIVILEGED)
        wait_until("PgBouncer has started", self.bystander, *self.errors)

    def configure(self) -> str:
        users = self.lab.write("users.txt", f'"app" "{self.lab.password}"')
        return self.lab.write(
            "pgbouncer.ini",
            f"""[databases]
            postgres = host={self.primary.host} port={self.port}
            [pgbouncer]
            listen_addr = {self.entry[0]}
            listen_port = {self.entry[1]}
            unix_socket_dir =
            auth_type = scram-sha-256
            auth_file = {users}
            pool_mode = transaction
            default_pool_size = 1
            server_login_retry = 1
            server_tls_sslmode = require
            client_tls_sslmode = require
            client_tls_cert_file = {self.lab.certificate}
            client_tls_key_file = {self.lab.key}""",
        )

    def primary_name(self) -> str:
        return f"{self.entry[0]}:{self.entry[1]}"

    def redirect_clients(self) -> None:
        self.configure()
        self.pooler.process.send_signal(signal.SIGHUP)
        wait_until("PgBouncer reaches the new primary", self.bystander, *self.errors)


class Pgpool(Postgres):
    needs_setup = False

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.settle()
        self.entry = HOSTS[4], lab.port()
        settings = {
            "backend_clustering_mode": "streaming_replication",
            "listen_addresses": self.entry[0],
            "port": self.entry[1],
            "pcp_listen_addresses": "",
            "num_init_children": 8,
            "pool_passwd": lab.write("pool_passwd", f"app:TEXT{lab.password}"),
            "sr_check_user": "app",
            "sr_check_password": lab.password,
            "ssl": "on",
            "ssl_cert": lab.certificate,
            "ssl_key": lab.key,
            "pid_file_name": lab.directory / "pgpool.pid",
        } | dict.fromkeys(("socket_dir", "pcp_socket_dir", "logdir"), lab.directory)
        for number, node in enumerate((self.primary, *self.replicas())):
            backend = {"hostname": node.host, "port": node.port, "weight": 1}
            settings |= {f"backend_{name}{number}": value for name, value in backend.items()}
        file = lab.write("pgpool.conf", "\n".join(f"{name} = '{value}'" for name, value in settings.items()))
        lab.start("pgpool", "-n", "-f", file, "-F", lab.write("pcp.conf", ""), stop_signal=signal.SIGINT)
        wait_until("Pgpool-II has started", self.bystander, *self.errors)

    def bystander(self) -> dict[str, object]:
        """Omits the settings, because they differ between the nodes that may answer."""
        return {"orders": super().bystander()["orders"]}


def refusal(runner: Runner) -> None:
    with runner.start("lag", runner.store.url()) as run:
        runner.expect("exit code", run.process.wait(PATIENCE_SECONDS), 2)
    runner.expect("error", run.output().strip(), "names Pgpool-II", "Pgpool-II" in run.output())


def pooled_experiment(runner: Runner) -> None:
    """Runs an experiment whose write level must apply to its own writes, but not stay on the connection."""
    store = runner.store
    assert isinstance(store, Postgres)

    def require_standby(name: str) -> None:
        store.admin(store.primary, f"ALTER SYSTEM SET synchronous_standby_names = '{name}'")
        store.admin(store.primary, "SELECT pg_reload_conf()")
        wait_until("the setting applies", lambda: store.bystander()["synchronous_standby_names"] == name)
        runner.before["synchronous_standby_names"] = name

    # This standby never connects, so a write succeeds only if the level `local` applies to it.
    require_standby("absent")
    flags = "--out run --duration 2s --rate 40 --records 4 --clients 4"
    flags += " --consistency primary --write-consistency local --fail-if stale.n<10"
    run = runner.run("experiment", "run", "--store", store.url(), *flags.split())
    runner.expect("experiment with the write level `local`, exit code", run.process.returncode, 0)
    require_standby("")


def schema_name(runner: Runner) -> None:
    store, name = runner.store, "%s{}'\"; é"
    assert isinstance(store, Postgres)
    store.admin(
        store.primary, psycopg.sql.SQL("CREATE SCHEMA {}").format(psycopg.sql.Identifier(name)).as_string()
    )
    # Only the `@` of a password must be escaped.
    set_up_and_measure(runner, store.url().replace("%2F", "/") + f"?schema={quote(name)}")


def standby_url(runner: Runner) -> None:
    store = runner.store
    run = runner.run("lag", f"postgres://{store.login}@{store.spare.name}/postgres", "--duration", "1s")
    expected = sorted(node.name for node in store.replicas())
    runner.expect("replicas found from the URL of a standby", sorted(run.replicas()), expected)


def backup_on_standby(runner: Runner) -> None:
    """Holds a snapshot on a standby as pg_dump does. The removal of rows could cancel that transaction."""
    store = runner.store
    assert isinstance(store, Postgres)
    with (
        runner.start("lag", store.url(), "--listen", "127.0.0.1:0") as run,
        psycopg.connect(f"host=@{store.spare.host} port={store.port} user=postgres") as backup,
    ):
        await_measurement(runner, run, store.replicas())
        [name] = store.run_data()
        backup.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        is_old = "SELECT clock_timestamp() - now() > '1 s'"
        wait_until("the snapshot is old", lambda: backup.execute(is_old).fetchone() == (True,))
        run.process.terminate()
        runner.finish(run)
        runner.expect("rows that a backup can see stay", name in store.run_data(), True)
        runner.expect("  the warning names the run", name in run.output(), True)
    store.admin(store.primary, "DELETE FROM chinwag_data")


def restored_copy(runner: Runner) -> None:
    """Makes the target's address lead to a promoted copy, which has the cluster's system identifier."""
    store = runner.store
    assert isinstance(store, Postgres)
    store.copy_primary(HOSTS[5])
    copy = store.start(HOSTS[5], listen=HOSTS[5])
    wait_until("the copy is promoted", partial(store.admin, copy, "SELECT pg_promote()"), *store.errors)
    with store.redirected((copy.host, copy.port)):
        run = measure(runner)
        with runner.start("lag", f"postgres://{store.login}@{store.spare.name}/postgres") as from_standby:
            code = from_standby.process.wait(PATIENCE_SECONDS)
            runner.expect("standby whose upstream address leads to a copy, exit code", code, 2)
    copy.server.stop()
    runner.expect("primaries beside a restored copy", run.report()["primaries"], [store.primary.name])


def publication(runner: Runner) -> None:
    store = runner.store
    assert isinstance(store, Postgres)
    store.admin(store.primary, "CREATE PUBLICATION everything FOR ALL TABLES")
    run = runner.run("lag", store.url())
    store.admin(store.primary, "DROP PUBLICATION everything")
    found = run.process.returncode, "everything" in run.output(), list(store.run_data())
    runner.expect("with a publication: exit code, named in the error, data", found, (2, True, []))
