"""Tests a merge function against a real conflict. Usage: pytest examples/test_merge.py"""


def merge(carts):
    return b" ".join(sorted({item for cart in carts for item in cart.split()}))


def test_merge_keeps_the_items_of_both_sides(chinwag_cluster):
    phone = chinwag_cluster.client("a").consistency("one")
    laptop = chinwag_cluster.client("b")

    chinwag_cluster.partition("a", "b c")
    phone.update("cart", lambda carts: merge([*carts, b"eggs"]))
    laptop.update("cart", lambda carts: merge([*carts, b"tea"]))
    chinwag_cluster.heal()
    chinwag_cluster.settle()

    assert len(laptop.get("cart").siblings) == 2
    assert laptop.update("cart", merge) == b"eggs tea"
