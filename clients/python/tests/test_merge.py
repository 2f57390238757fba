"""Tests of the CRDT laws for sets, maps and counters."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis.strategies import integers, lists, sampled_from, tuples

from chinwag import Counter, Map, Set


def change(value: Set | Map | Counter, name: str, text: str | None) -> None:
    if isinstance(value, Set):
        (value.discard if text is None else value.add)(name)
        assert (name in value) == (text is not None)
    elif isinstance(value, Map):
        value.pop(name, None) if text is None else value.update({name: text})
        assert value.get(name) == text
    else:
        before = value.value
        value.add(-2)
        assert value.value == before - 2


@pytest.mark.parametrize("kind", [Set, Map, Counter])
@settings(deadline=None)
@given(lists(tuples(integers(0, 2), integers(0, 2), sampled_from("ab"), sampled_from([None, "", "x"]))))
def test_merge_is_a_semilattice_join(kind: type[Set | Map | Counter], steps: list[Any]) -> None:
    def join(*siblings: bytes) -> bytes:
        return bytes(kind.of(siblings))

    replicas = [join()] * 3
    for target, source, name, text in steps:
        seen = join(replicas[target], replicas[source])
        change(value := kind.of([seen]), name, text)
        replicas[target] = bytes(value)
        assert join(replicas[target], seen) == replicas[target]
        a, b, c = replicas
        assert join(a, b) == join(b, a)
        assert join(join(a, b), c) == join(a, join(b, c))
        assert join(a, a) == join(a, join()) == a


def test_json_format_matches_rust_client_and_rejects_other_types() -> None:
    assert Set.of([b'{"set":{"a":1,"b":2}}']) | {"c"} == {"a", "c"}
    assert dict(Map.of([b'{"map":{"a":[1,""]}}', b'{"map":{"a":[1,null]}}'])) == {"a": ""}
    with pytest.raises(ValueError, match="counter"):
        Counter.of([b'{"set":{"a":1}}'])
