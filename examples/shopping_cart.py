"""A shopping cart that two devices change concurrently, and that the application reconciles.

Usage: python examples/shopping_cart.py [URL], where URL is the HTTP address of a node.
"""

import json
import sys

import chinwag

KEY = "carts/bob"


class Cart:
    """Counts how often each item was added or removed."""

    def __init__(self, client: chinwag.Client) -> None:
        result = client.get(KEY)
        self.client = client
        self.context = result.context
        self.changes: dict[str, int] = {}
        for sibling in result.values:
            for item, count in json.loads(sibling).items():
                self.changes[item] = max(count, self.changes.get(item, 0))

    def items(self) -> list[str]:
        return sorted(item for item, count in self.changes.items() if count % 2 == 1)

    def set(self, item: str, wanted: bool) -> None:
        if (item in self.items()) != wanted:
            self.changes[item] = self.changes.get(item, 0) + 1

    def save(self) -> None:
        self.client.put(KEY, json.dumps(self.changes), self.context)


url = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8001"

with chinwag.Client(url) as client:
    cart = Cart(client)
    cart.set("milk", True)
    cart.save()

    # Both devices read the cart before either device writes.
    phone = Cart(client)
    laptop = Cart(client)
    phone.set("eggs", True)
    phone.save()
    laptop.set("milk", False)
    laptop.set("tea", True)
    laptop.save()
    print("siblings after the concurrent writes:", len(client.get(KEY).values))

    merged = Cart(client)
    print("merged cart:", ", ".join(merged.items()))
    merged.save()
    print("siblings after the merge:", len(client.get(KEY).values))
