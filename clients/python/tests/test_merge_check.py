"""Each law of `check_merge` rejects a merge function that is known to violate it."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from chinwag.testing import Edit, check_merge


def add_or_remove(items: list[str], edit: Edit) -> list[str]:
    return sorted(set(items) ^ {edit.action})


def union(carts: Sequence[list[str]]) -> list[str]:
    return sorted({item for cart in carts for item in cart})


@pytest.mark.parametrize(
    ("merge", "violation"),
    [
        (max, "does not beat its ancestor"),
        (union, "does not beat its ancestor"),
        (lambda carts: sum(carts, []), "not idempotent"),
        (lambda carts: carts[0], "not commutative"),
    ],
)
def test_wrong_merge_is_rejected_with_a_short_history(merge: Callable[[Any], Any], violation: str) -> None:
    with pytest.raises(AssertionError, match=violation) as failure:
        check_merge(merge, initial=list[str](), actions=["milk", "tea"], apply=add_or_remove)
    assert 1 <= failure.value.__notes__[0].count(" applies ") <= 2


def test_merge_that_ignores_a_third_sibling_is_rejected() -> None:
    with pytest.raises(AssertionError, match="not associative"):
        check_merge(lambda totals: max(totals[:2]), initial=0, actions=[1], apply=lambda total, _: total + 1)


def test_only_the_expected_contents_reveal_a_lost_concurrent_edit() -> None:
    counter: dict[str, Any] = {"initial": 0, "actions": [1], "apply": lambda total, edit: total + edit.action}
    check_merge(max, **counter, examples=50)
    with pytest.raises(AssertionError, match="= 1, but the expected contents are 2"):
        check_merge(max, **counter, expected=len)
