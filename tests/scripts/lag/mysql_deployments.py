"""MySQL and MariaDB with two asynchronous replicas, neither of which has `read_only`."""

import getpass
import shlex
import signal
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import pymysql

from checks import set_up_and_measure
from deployment import Deployment, Node
from lab import HOSTS, PATIENCE_SECONDS, Failure, Lab, run, wait_until
from runner import Runner

ADAPTERS = Path(__file__).resolve().parents[3] / "crates/adapters/python"
# The server answers this adapter as MariaDB 12 does, whose `read_only` is an enumeration.
TEXTUAL_READ_ONLY = f"""import sys
    sys.path.append({str(ADAPTERS)!r})
    from mysql_adapter import MySQL, serve
    execute, text = MySQL.execute, "IF(@@read_only, 'ON', 'OFF')"
    MySQL.execute = lambda self, to, sql, *rest: execute(self, to, sql.replace("@@read_only", text), *rest)
    serve(MySQL())"""


class MySql(Deployment):
    lag_metric = "Seconds_Behind_Source"
    errors = (pymysql.Error,)
    lists_stopped_replicas = False
    scheme, program = "mysql", "mysqld"
    options = "--gtid-mode=ON --enforce-gtid-consistency --mysqlx=OFF"
    read_level = "replica"
    position = "@@gtid_executed"
    change_source = """CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{0.host}', SOURCE_PORT = {0.port},
        SOURCE_USER = 'replica', SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1, SOURCE_CONNECT_RETRY = 1"""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.port, self.server_port = lab.port(), lab.port()
        self.primary, self.spare, self.target = nodes = [self.start(number) for number in range(3)]
        for node in nodes:
            self.relay_to(node, self.server_port)
            self.await_start(node)
        for statement in (
            "CREATE USER replica",
            "GRANT REPLICATION SLAVE ON *.* TO replica",
            "CREATE DATABASE app",
            "CREATE TABLE app.marker AS SELECT REPEAT(' ', 8) AS value",
            "CREATE TABLE app.orders AS SELECT 'lag' AS name",
            f"CREATE USER app IDENTIFIED BY '{lab.password}' REQUIRE SSL",
        ):
            self.admin(self.primary, statement)
        for node in self.replicas():
            self.follow(node)
        shared = set.intersection(*(set(self.admin(node, "SHOW GLOBAL VARIABLES")) for node in nodes))
        self.shared_settings = {name for name, _ in shared if not name.startswith("gtid")}
        self.version = f"{self.scheme} {self.admin(self.primary, 'SELECT @@version')[0][0]}"

    def start(self, number: int) -> Node:
        host, lab = HOSTS[number], self.lab
        directory = lab.directory / host
        directory.mkdir()
        common = f"--no-defaults --datadir={directory}/data --tmpdir={directory} --user={getpass.getuser()}"
        self.initialize(common.split())
        flags = f"""{common} {self.options} --server-id={number + 1} --socket={directory}/socket
            --bind-address={host} --port={self.server_port} --report-host={host} --report-port={self.port}
            --log-bin=binlog --relay-log=relay --sync-binlog=0 --innodb-flush-log-at-trx-commit=2
            --ssl-cert={lab.certificate} --ssl-key={lab.key} --skip-name-resolve"""
        return Node(host, self.port, lab.start(self.program, *flags.split(), stop_signal=signal.SIGTERM))

    def initialize(self, flags: list[str]) -> None:
        if "MariaDB" in run("mysqld", "--version"):
            raise Failure("the first mysqld on PATH belongs to MariaDB")
        run("mysqld", *flags, "--initialize-insecure")

    def await_start(self, node: Node) -> None:
        wait_until(f"{node.name} has started", partial(self.admin, node, "SELECT 1"), *self.errors)

    def admin(self, node: Node, statement: str, **options: Any) -> list[Any]:
        socket = f"{self.lab.directory}/{node.host}/socket"
        with pymysql.connect(unix_socket=socket, user="root", autocommit=True, **options) as client:
            cursor = client.cursor()
            cursor.execute(statement)
            return list(cursor.fetchall())

    def follow(self, node: Node) -> None:
        for statement in "STOP REPLICA", self.change_source.format(self.primary), "START REPLICA":
            self.admin(node, statement)

    def positions(self) -> set[frozenset[str]]:
        """Returns the distinct sets of transactions that the nodes have."""
        results = (self.admin(node, f"SELECT {self.position}") for node in (self.primary, *self.replicas()))
        return {frozenset(map(str.strip, position.split(","))) for [(position,)] in results}

    def url(self, *further_nodes: str) -> str:
        return f"{self.scheme}://{self.login}@{','.join([self.primary.name, *further_nodes])}/app"

    def write_marker(self, value: str) -> None:
        self.admin(self.primary, f"UPDATE app.marker SET value = '{value}'")

    def read_marker(self, node: Node) -> str | None:
        return next((value for (value,) in self.admin(node, "SELECT value FROM app.marker")), None)

    def fail_over(self) -> None:
        self.admin(self.primary, "SET GLOBAL read_only = ON")
        wait_until("all nodes have the same transactions", lambda: len(self.positions()) == 1)
        super().fail_over()

    def promote(self) -> None:
        self.admin(self.primary, "STOP REPLICA")
        self.admin(self.primary, "RESET REPLICA ALL")
        self.follow(self.target)

    def restart_spare(self) -> None:
        """A former primary is writable and has no source until this method returns."""
        super().restart_spare()
        self.await_start(self.spare)
        self.follow(self.spare)

    def end_logins(self) -> int:
        statement = "SELECT id FROM information_schema.processlist WHERE user = 'app'"
        ended = 0
        for node in (self.primary, *self.replicas()):
            for (id,) in self.admin(node, statement):
                with suppress(pymysql.OperationalError):  # The connection may have closed meanwhile.
                    self.admin(node, f"KILL {id}")
                    ended += 1
        return ended

    def follow_hint(self, hint: str) -> None:
        for statement in hint.splitlines()[1:]:
            self.admin(self.primary, statement)

    def schema_changes(self) -> int:
        counters = "SHOW GLOBAL STATUS WHERE variable_name RLIKE '^Com_(create|drop|alter|rename|truncate)'"
        return sum(int(count) for _, count in self.admin(self.primary, counters))

    def application_urls(self) -> list[str]:
        login = self.login.replace(":", "&password=")
        return [
            self.url().replace("://", "+pymysql://") + "?charset=utf8mb4",
            f"jdbc:{self.scheme}://{self.primary.name}/app?user={login}",
        ]

    def own_lag(self) -> float | None:
        [status] = self.admin(self.target, "SHOW REPLICA STATUS", cursorclass=pymysql.cursors.DictCursor)
        lag: float | None = status[self.lag_metric]
        return lag

    def bystander(self) -> dict[str, object]:
        settings = dict(self.admin(self.primary, "SHOW GLOBAL VARIABLES"))
        orders = self.admin(self.primary, "SELECT * FROM app.orders")
        return {name: settings[name] for name in self.shared_settings} | {"orders": orders}

    def run_data(self) -> dict[str, bool]:
        return {name: False for (name,) in self.admin(self.primary, "SELECT run FROM app.chinwag_data")}


class MariaDb(MySql):
    lag_metric = "Seconds_Behind_Master"
    scheme, program = "mariadb", "mariadbd"
    options = "--log-slave-updates --gtid-strict-mode"
    position = "@@gtid_binlog_state"
    change_source = """CHANGE MASTER TO MASTER_HOST = '{0.host}', MASTER_PORT = {0.port},
        MASTER_USER = 'replica', MASTER_USE_GTID = current_pos, MASTER_CONNECT_RETRY = 1"""

    def initialize(self, flags: list[str]) -> None:
        run("mariadb-install-db", *flags, "--auth-root-authentication-method=normal", "--skip-test-db")


def no_errant_transactions(runner: Runner) -> None:
    """A write to a replica would give that replica a transaction that the other nodes lack."""
    store = runner.store
    assert isinstance(store, MySql)
    store.settle()
    runner.expect("distinct sets of transactions on the nodes", len(store.positions()), 1)


def database_name(runner: Runner) -> None:
    store = runner.store
    assert isinstance(store, MySql)
    store.admin(store.primary, "CREATE DATABASE `a``; %s{}`")
    set_up_and_measure(runner, store.url().removesuffix("app") + "a%60%3B%20%25s%7B%7D")


def textual_read_only(runner: Runner) -> None:
    store = runner.store
    assert isinstance(store, MySql)
    adapter = store.lab.write("textual_read_only.py", TEXTUAL_READ_ONLY)
    target = "exec:" + shlex.join([sys.executable, "-B", adapter, store.url()])
    for value, code in ("ON", 2), ("OFF", 0):
        store.admin(store.primary, f"SET GLOBAL read_only = {value}")
        with runner.start("lag", target, "--duration", "2s", "--timeout", "30s") as run:
            runner.expect(
                f"`read_only` is the text {value}, exit code", run.process.wait(PATIENCE_SECONDS), code
            )
