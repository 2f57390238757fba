"""The clients of upgrade.py, which use all four kinds of bucket and check every response.

A case writes a new key and returns the contents that the key must have from then on. A case that ends with an
error leaves its key in an unknown state, and that key is not checked.
"""

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, TextIO

from networks import expect, wait_until

# The name of each bucket is its kind.
KINDS = ["siblings", "lww", "typed", "register"]
SHORT_TTL_SECONDS = 1
BOUND_SECONDS = 0.5
# The prefix and the number of the keys that devices mirror.
NOTES, NOTE_COUNT = "notes/", 300
Contents = list[bytes]
# The contents of keys, by the kind of their bucket and their name.
Snapshot = dict[tuple[str, str], Contents]


def contents(entry: Any) -> Contents:
    return sorted([*entry.values, *entry.members, *entry.fields.values()])


def apply_changes(mirror: dict[bytes, Contents], changes: Any) -> None:
    if changes.reset:
        mirror.clear()
    mirror.update((entry.key, contents(entry)) for entry in changes.entries)


@dataclass
class Key:
    """A key, and two clients of its bucket that use gateways of different versions."""

    name: str
    kind: str
    one: Any
    other: Any

    def read(self, expected: Contents) -> Any:
        entry = self.other.get(self.name)
        expect(contents(entry) == expected, f"{self.name} should be {expected!s:.99}: {entry!s:.400}")
        return entry


def overwrite(key: Key) -> Contents:
    # The storage engine and repairs treat large values differently.
    value = random.randbytes(random.choice([10, 10, 10, 100_000]))
    receipt = key.one.put(key.name, "first")
    key.other.put(key.name, "second", receipt.context)
    key.one.put(key.name, value, key.read([b"second"]).context)
    return [value]


def delete(key: Key) -> Contents:
    key.one.put(key.name, "deleted")
    key.one.delete(key.name, key.read([b"deleted"]).context)
    return []


def expire(key: Key) -> Contents:
    key.one.put(key.name, "expired", ttl=SHORT_TTL_SECONDS)
    return []


def expire_later(key: Key) -> Contents:
    key.one.put(key.name, "kept", ttl=7200)
    expect(7000 < key.read([b"kept"]).ttl <= 7205, f"{key.name} has lost its TTL")
    return [b"kept"]


def read_own_write(key: Key) -> Contents:
    writer = key.one.consistency("one").session()
    writer.put(key.name, "own")
    entry = key.other.consistency("one").session(writer.session_token).get(key.name)
    expect(entry.value == b"own", f"a session has missed its write of {key.name}")
    key.one.put(key.name, "own", entry.context)
    return [b"own"]


def read_within_bound(key: Key) -> Contents:
    key.one.put(key.name, "bounded")
    time.sleep(BOUND_SECONDS)
    entry = key.other.get(key.name, max_staleness=BOUND_SECONDS)
    expect(entry.exists, f"a read of {key.name} has exceeded its maximum staleness")
    return [b"bounded"]


def conflict(key: Key) -> Contents:
    key.one.put(key.name, "eggs")
    key.other.put(key.name, "milk")
    return [b"eggs", b"milk"]


def retry(key: Key) -> Contents:
    receipts = [client.put(key.name, "once", idempotency_key=key.name) for client in (key.one, key.other)]
    expect(receipts[0].version == receipts[1].version, f"{key.name} was written twice")
    key.one.put(key.name, "replaced", key.read([b"once"]).context)
    return [b"replaced"]


def count(key: Key) -> Contents:
    key.one.increment(key.name, 2)
    key.other.increment(key.name, 3)
    return [b"5"]


def change_set(key: Key) -> Contents:
    key.one.add_members(key.name, "kept", "removed")
    key.other.remove_members(key.name, "removed")
    return [b"kept"]


def change_hash(key: Key) -> Contents:
    key.one.set_fields(key.name, {"a": "kept", "b": "replaced"})
    key.other.set_fields(key.name, {"b": "new"})
    return [b"kept", b"new"]


Case = tuple[Callable[[Key], Contents], str]
CASES: list[Case] = [
    *itertools.product([overwrite, delete, expire, expire_later], KINDS),
    *itertools.product([count, change_set, change_hash], ["typed"]),
    *itertools.product([conflict, read_own_write, read_within_bound], ["siblings"]),
    *itertools.product([retry], ["siblings", "register"]),
]


def edit_note(client: Any) -> None:
    """Overwrites or deletes a random note, or gives the note a value that expires."""
    bucket = client.bucket(random.choice(KINDS))
    key = f"{NOTES}{random.randrange(NOTE_COUNT)}"
    entry = bucket.get(key)
    if entry.exists and random.random() < 0.3:
        bucket.delete(key, entry.context)
    else:
        ttl = random.choice([None, None, SHORT_TTL_SECONDS])
        bucket.put(key, random.randbytes(20), entry.context, ttl=ttl)


class Device:
    """Mirrors the notes of one bucket, and is offline for up to `absence_max` seconds after each sync."""

    def __init__(self, client: Any, absence_max: float) -> None:
        self._client, self._absence_max = client, absence_max
        self._notes: dict[bytes, Contents] = {}
        self._cursor = None
        self._offline_until = 0.0
        self._syncing = threading.Lock()

    def sync_if_online(self) -> None:
        if time.monotonic() >= self._offline_until:
            self._catch_up()
            self._offline_until = time.monotonic() + random.uniform(0, self._absence_max)

    def is_current(self) -> bool:
        """Catches up, and compares the mirror with all replicas."""
        self._catch_up()
        entries = (self._client.consistency("all").get(f"{NOTES}{it}") for it in range(NOTE_COUNT))
        return all(self._notes.get(entry.key, []) == contents(entry) for entry in entries)

    def _catch_up(self) -> None:
        is_caught_up = False
        with self._syncing:
            while not is_caught_up:
                changes = self._client.poll(prefix=NOTES, cursor=self._cursor, wait=0)
                apply_changes(self._notes, changes)
                self._cursor, is_caught_up = changes.cursor, changes.caught_up


class Workload:
    """Threads that repeat actions. An error is accepted only if its action overlaps an injected fault."""

    def __init__(
        self, request_errors: tuple[type[Exception], ...], log: TextIO, pause_seconds: float
    ) -> None:
        self.expected: Snapshot = {}
        self.completed = Counter[str]()
        self.failed = 0
        self.unexpected_errors: list[str] = []
        """The errors outside the injected faults."""
        self._request_errors = request_errors
        self._log = log
        self._pause_seconds = pause_seconds
        self._problems: list[str] = []
        self._faults_until = 0.0
        self._stopping = threading.Event()
        self._threads: list[threading.Thread] = []
        self._numbers = itertools.count()
        self._tickets: list[int] = []
        self._mirrors: list[dict[bytes, Contents]] = []

    def new_key(self, case: str) -> str:
        return f"{case}-{next(self._numbers)}"

    def attempt(self, name: str, action: Callable[[], object]) -> bool:
        """Runs an action, and returns whether it has succeeded."""
        began = time.monotonic()
        try:
            action()
        except Exception as error:
            message = getattr(error, "stderr", error)
            description = f"{datetime.now(UTC):%T} {name}: {type(error).__name__}: {message}"
            self._log.write(f"{description}\n")
            self.failed += 1
            if not isinstance(error, self._request_errors):
                self._problems.append(description)
            elif began >= self._faults_until:
                self.unexpected_errors.append(description)
            return False
        self.completed[name] += 1
        return True

    def repeat(self, name: str, action: Callable[[], object]) -> None:
        def run() -> None:
            while not self._stopping.wait(self._pause_seconds):
                self.attempt(name, action)

        self._threads.append(threading.Thread(target=run, name=name))
        self._threads[-1].start()

    def run_cases(self, name: str, clients: tuple[Any, ...], cases: list[Case]) -> None:
        turns = itertools.cycle(cases)

        def run_case() -> None:
            case, kind = next(turns)
            one, other = (client.bucket(kind).consistency("quorum", strict=True) for client in clients)
            key = Key(self.new_key(case.__name__), kind, one, other)
            self.expected[kind, key.name] = case(key)

        self.repeat(name, run_case)

    def take_tickets(self, name: str, client: Any, mismatch: type[Exception]) -> None:
        """Increments one register with compare-and-set. No read is stale, and no number is taken twice."""
        register = client.bucket("register")

        def take_ticket() -> None:
            acknowledged = max(self._tickets, default=0)
            entry = register.get("tickets")
            ticket = int(entry.value or 0) + 1
            expect(ticket > acknowledged, f"read {entry} after ticket {acknowledged}")
            try:
                register.cas("tickets", entry.version, str(ticket))
            except mismatch:
                return
            self._tickets.append(ticket)
            expect(self._tickets.count(ticket) == 1, f"ticket {ticket} was taken twice")

        self.repeat(name, take_ticket)

    def watch(self, name: str, client: Any) -> None:
        """Mirrors the bucket `lww` with one cursor."""
        mirror: dict[bytes, Contents] = {}
        self._mirrors.append(mirror)
        cursor = None

        def poll() -> None:
            nonlocal cursor
            changes = client.bucket("lww").poll(prefix="", cursor=cursor, wait=1)
            apply_changes(mirror, changes)
            cursor = changes.cursor

        self.repeat(name, poll)

    @contextmanager
    def fault(self) -> Iterator[None]:
        self._faults_until = float("inf")
        yield
        self._faults_until = time.monotonic()

    def advance(self) -> None:
        """Waits until every thread has completed as many actions as there are cases."""
        before = self.completed.copy()

        def has_advanced() -> bool:
            self.check()
            progress = self.completed - before
            return all(progress[thread.name] >= len(CASES) for thread in self._threads)

        wait_until("every client has made progress", has_advanced, 300)

    def check(self) -> None:
        """Fails if a response was wrong."""
        expect(not self._problems, "\n".join(self._problems[:10]))

    def snapshot(self) -> Snapshot:
        """Returns the contents of all finished keys, after their short TTLs have ended."""
        expected = self.expected.copy()
        time.sleep(2 * SHORT_TTL_SECONDS)
        return expected

    def verify_watches(self, snapshot: Snapshot) -> None:
        expected = {key.encode(): value for (kind, key), value in snapshot.items() if kind == "lww"}
        wait_until(
            "the watches have every change",
            lambda: all(mirror.get(key, []) == expected[key] for mirror in self._mirrors for key in expected),
        )

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()


def verify(client: Any, expected: Snapshot) -> None:
    """Reads and lists the keys of a snapshot."""
    listed = {kind: set(client.bucket(kind).keys()) for kind in KINDS}
    for (kind, key), values in expected.items():
        entry = client.bucket(kind).get(key)
        expect(contents(entry) == values, f"{kind} has {entry!s:.400}")
        expect((entry.key in listed[kind]) == entry.exists, f"the listing of {kind} is wrong about {key}")
