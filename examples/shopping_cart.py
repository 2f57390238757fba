"""A shopping cart that several devices change, with or without a network.

Usage: python examples/shopping_cart.py [URL], where URL is the HTTP address of a node.

The cart is an observed-remove set (Shapiro et al., "A comprehensive study of Convergent and Commutative
Replicated Data Types", 2011). The key is never deleted, so a device may be offline for any time.
"""

import json
import sqlite3
import sys
import uuid
from contextlib import suppress

import chinwag

KEY = "carts/bob"
# A cart maps the unique tag of each add to its item, or to null once that add was removed.
EMPTY = "{}"


def encode(tags):
    return json.dumps(tags, sort_keys=True)


def items_of(cart):
    return sorted(set(json.loads(cart).values()) - {None})


def with_item(cart, item, tag):
    return encode({**json.loads(cart), tag: item})


def without_item(cart, item):
    return encode({tag: None if added == item else added for tag, added in json.loads(cart).items()})


def merge(carts):
    """Keeps the tags of all carts. A tag that any cart has removed stays removed."""
    tags = [pair for cart in carts for pair in json.loads(cart).items()]
    return encode(dict(tags) | {tag: None for tag, item in tags if item is None})


class Cart:
    """The cart on one device. All state is in the SQLite `database`, which several windows may share."""

    def __init__(self, client, database):
        self.client = client
        self.database = database
        with database:
            database.execute("CREATE TABLE IF NOT EXISTS cart (key PRIMARY KEY, value, outbox)")
            database.execute("INSERT OR IGNORE INTO cart VALUES (?, ?, NULL)", [KEY, EMPTY])

    def items(self):
        return items_of(self.load("value"))

    def add(self, item):
        self.edit(lambda cart: with_item(cart, item, tag=uuid.uuid4().hex))

    def remove(self, item):
        self.edit(lambda cart: without_item(cart, item))

    def sync(self):
        """Exchanges edits with the cluster. After a `chinwag.Error`, call this method again later."""
        # A cluster that was restored from a backup refuses the context of an old put.
        with suppress(chinwag.Refused):
            self.send_outbox()
        self.receive()
        self.send_outbox()

    def receive(self):
        """Merges the siblings into this cart, and prepares the put that replaces them."""
        entry = self.client.get(KEY)
        value = self.edit(lambda cart: merge([cart, *entry.values]))
        put = {"value": value, "context": entry.context, "idempotency_key": str(uuid.uuid4())}
        self.store("outbox", None if entry.values == [value.encode()] else json.dumps(put))

    def send_outbox(self):
        """Sends the prepared put. Every attempt has the same value, context and idempotency key."""
        if outbox := self.load("outbox"):
            self.client.put(KEY, **json.loads(outbox))
            # Another window may have prepared the next put meanwhile.
            with self.database:
                self.database.execute("UPDATE cart SET outbox = NULL WHERE outbox = ?", [outbox])

    def edit(self, change):
        """Changes the stored cart in one transaction, and returns the result."""
        with self.database:
            self.database.execute("BEGIN IMMEDIATE")
            self.store("value", value := change(self.load("value")))
        return value

    def load(self, column):
        return self.database.execute(f"SELECT {column} FROM cart WHERE key = ?", [KEY]).fetchone()[0]

    def store(self, column, value):
        with self.database:
            self.database.execute(f"UPDATE cart SET {column} = ? WHERE key = ?", [value, KEY])


def main(client):
    phone = Cart(client, sqlite3.connect(":memory:"))
    laptop = Cart(client, sqlite3.connect(":memory:"))
    laptop.add("milk")
    laptop.sync()

    phone.add("eggs")
    laptop.remove("milk")
    laptop.add("tea")
    # Both devices read the cart before either device writes.
    phone.receive()
    laptop.receive()
    phone.send_outbox()
    laptop.send_outbox()
    print("siblings after the concurrent writes:", len(client.get(KEY).values))

    phone.sync()
    print("merged cart:", ", ".join(phone.items()))
    print("siblings after the merge:", len(client.get(KEY).values))


if __name__ == "__main__":
    with chinwag.Client(*sys.argv[1:2]) as client:
        main(client)
