"""Tests the shopping cart. Usage: pytest examples/test_shopping_cart.py"""

import asyncio
import sqlite3
import time
from contextlib import suppress

from shopping_cart import EMPTY, KEY, Cart, items_of, merge, with_item, without_item

import chinwag
from chinwag.testing import check_merge, simulated


def new_cart(device, consistency="quorum"):
    client = chinwag.Client(device.urls).consistency(consistency)
    return Cart(client, sqlite3.connect(":memory:", check_same_thread=False))


def test_merge():
    def apply(cart, edit):
        verb, item = edit.action
        return with_item(cart, item, str(edit.number)) if verb == "add" else without_item(cart, item)

    def expected(edits):
        """An item is in the cart if it has an add that no removal has seen."""

        def is_removed(add):
            return any(edit.action == ("remove", add.action[1]) and edit.has_seen(add) for edit in edits)

        return sorted({edit.action[1] for edit in edits if edit.action[0] == "add" and not is_removed(edit)})

    actions = [(verb, item) for verb in ("add", "remove") for item in ("milk", "tea")]
    check_merge(merge, initial=EMPTY, actions=actions, apply=apply, contents=items_of, expected=expected)


def test_removal_spares_a_concurrent_add(chinwag_cluster):
    phone = new_cart(chinwag_cluster.device("phone", "a"), consistency="one")
    laptop = new_cart(chinwag_cluster.device("laptop", "b"))

    chinwag_cluster.partition("a", "b c")
    phone.add("milk")
    phone.remove("milk")
    phone.sync()
    laptop.add("milk")
    laptop.sync()
    chinwag_cluster.heal()
    chinwag_cluster.settle()

    assert len(phone.client.get(KEY).siblings) == 2
    phone.sync()
    assert phone.items() == ["milk"]


@simulated(seeds=20, faults=True)
async def test_three_devices_lose_no_edit(sim):
    wanted = set()

    def shop(device):
        cart, choices = new_cart(device), sim.random(device.name)
        for number in range(20):
            if cart.items() and choices.random() < 0.4:
                cart.remove(item := choices.choice(cart.items()))
                wanted.discard(item)
            else:
                cart.add(item := f"{device.name} {number}")
                wanted.add(item)
            with suppress(chinwag.Unavailable, chinwag.UnknownOutcome):
                cart.sync()
            time.sleep(choices.uniform(0, 2))
            cart = Cart(cart.client, cart.database)  # The application restarts.
        return cart

    devices = [sim.device(name) for name in ("phone", "laptop", "tablet")]
    carts = await asyncio.gather(*(asyncio.to_thread(shop, device) for device in devices))
    await sim.recover()
    for cart in carts:
        await asyncio.to_thread(cart.sync)

    stored = await chinwag.AsyncClient(devices[0].urls).get(KEY)
    assert [items_of(value) for value in stored.values] == [sorted(wanted)]


@simulated(seeds=1)
def test_old_outbox_revives_no_item(sim):
    phone_device = sim.device("phone")
    phone, laptop = new_cart(phone_device), new_cart(sim.device("laptop"))
    phone.add("milk")
    phone.receive()
    phone_device.lose_responses(1)
    with suppress(chinwag.UnknownOutcome):
        phone.send_outbox()

    laptop.sync()
    laptop.remove("milk")
    laptop.sync()
    sim.skip(days=7)
    sim.recover()
    phone.sync()
    assert phone.items() == []


@simulated(seeds=1)
def test_saves_replace_each_other(sim):
    cart = new_cart(sim.device("phone"))
    for number in range(101):
        cart.add(f"item {number}")
        cart.sync()
    assert len(cart.client.get(KEY).siblings) == 1


@simulated(seeds=1, check_replay=False)
def test_two_windows_lose_no_add(sim, tmp_path):
    left, right = (Cart(sim.client(), sqlite3.connect(tmp_path / "cart.db")) for _ in range(2))
    left.add("milk")
    right.add("tea")
    right.sync()
    assert left.items() == items_of(left.client.get(KEY).value) == ["milk", "tea"]


@simulated(seeds=1, check_replay=False)
def test_edit_outlasts_a_refused_context(sim):
    cart = new_cart(sim.device("phone"))
    cart.add("milk")
    cart.receive()
    sim.command("bucket restored")
    cart.client = cart.client.bucket("restored")
    cart.sync()
    assert items_of(cart.client.get(KEY).value) == ["milk"]
