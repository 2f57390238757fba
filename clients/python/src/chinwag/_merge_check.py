"""Tests a merge function on the versions that three devices can produce, without a cluster."""

import itertools
import sys
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, TypeVar

if TYPE_CHECKING:
    from hypothesis.strategies import SearchStrategy

V = TypeVar("V")

_DEVICES = ("phone", "laptop", "tablet")
_STEPS_MAX = 12
_NOT_DETERMINISTIC = (
    "a law is violated only in some runs; use `edit.number` in place of random tags and times"
)


@dataclass(frozen=True)
class Edit:
    """One change that a device makes during `check_merge`."""

    action: Any
    """One of the `actions` of `check_merge`."""
    device: str
    number: int
    """The edit's position among the edits of all devices, from 1. Use it as a unique tag or as a time."""
    _past: frozenset[int] = field(repr=False)

    def has_seen(self, other: "Edit") -> bool:
        """Returns whether the version that this edit changed already contained `other`."""
        return other.number in self._past


def check_merge(
    merge: Callable[[Sequence[V]], V],
    *,
    initial: V,
    actions: "Sequence[Any] | SearchStrategy[Any]",
    apply: Callable[[V, Edit], V],
    contents: Callable[[V], object] = lambda value: value,
    expected: Callable[[Sequence[Edit]], object] | None = None,
    examples: int = 500,
) -> None:
    """Checks that `merge` is idempotent, commutative and associative, and that an edit beats its ancestors.

    These are the conditions for a state-based CRDT (Shapiro et al., "Conflict-free Replicated Data Types",
    2011). Hypothesis generates histories in which three devices edit and merge, and shrinks a failing one.

    Args:
        merge: Merges a list of siblings into one value.
        initial: The value with which all devices start.
        actions: The things that a user can do, as a list or as a Hypothesis strategy.
        apply: Returns the value after an edit.
        contents: Returns what the user sees of a value. The laws compare these results.
        expected: Returns the right contents of a version that contains exactly the given edits. The laws
            alone accept a merge that always discards one of two concurrent edits.
        examples: The number of histories.

    Raises:
        AssertionError: A law is violated. The message has the shortest history that was found.
        ModuleNotFoundError: Hypothesis is not installed.

    Example:
        check_merge(max, initial=0, actions=[1, 2], apply=lambda value, edit: value + edit.action)
    """
    __tracebackhide__ = True
    try:
        import hypothesis
        from hypothesis import strategies
    except ModuleNotFoundError as error:
        error.add_note(f"hint: run `{sys.executable} -m pip install hypothesis`.")
        raise

    devices = strategies.sampled_from(_DEVICES)
    action = actions if isinstance(actions, strategies.SearchStrategy) else strategies.sampled_from(actions)
    edits = strategies.tuples(strategies.just(_History.edit), devices, action)
    merges = strategies.tuples(strategies.just(_History.receive), devices, devices)

    def find_violation(steps: Sequence[tuple[Any, str, object]]) -> Exception | None:
        __tracebackhide__ = True
        history = _History(merge, apply, contents, expected, initial)
        try:
            for step, device, argument in steps:
                step(history, device, argument)
            for other in _DEVICES[1:]:
                history.receive(_DEVICES[0], other)
        except Exception as error:
            error.add_note("\n  ".join(["The history:", *history.story]))
            return error
        return None

    try:
        steps = hypothesis.find(
            strategies.lists(edits | merges, max_size=_STEPS_MAX),
            lambda steps: find_violation(steps) is not None,
            settings=hypothesis.settings(
                max_examples=examples, derandomize=True, database=None, deadline=None
            ),
        )
    except hypothesis.errors.NoSuchExample:
        return
    except hypothesis.errors.Flaky:
        raise AssertionError(_NOT_DETERMINISTIC) from None
    raise find_violation(steps) or AssertionError(_NOT_DETERMINISTIC)


@dataclass(frozen=True, eq=False)
class _Version(Generic[V]):
    name: str
    value: V
    edits: frozenset[int]


@dataclass
class _History(Generic[V]):
    """The versions that the devices have created. Each new version is checked against the earlier ones."""

    merge: Callable[[Sequence[V]], V]
    apply: Callable[[V, Edit], V]
    contents: Callable[[V], object]
    expected: Callable[[Sequence[Edit]], object] | None
    initial: V

    def __post_init__(self) -> None:
        self.story = [f"v0 = {self.contents(self.initial)!r}"]
        self._edits: list[Edit] = []
        self._versions = [_Version("v0", self.initial, frozenset())]
        self._latest = dict.fromkeys(_DEVICES, self._versions[0])

    def edit(self, device: str, action: object) -> None:
        __tracebackhide__ = True
        parent = self._latest[device]
        self._edits.append(edit := Edit(action, device, len(self._edits) + 1, parent.edits))
        self.story.append(f"the {device} applies {action!r} to {parent.name}")
        self._add(device, self.apply(deepcopy(parent.value), edit), parent.edits | {edit.number})

    def receive(self, device: str, sender: str) -> None:
        __tracebackhide__ = True
        own, other = self._latest[device], self._latest[sender]
        if not other.edits <= own.edits:
            self.story.append(f"the {device} merges {own.name} and {other.name}")
            merged = self._merged(own, other)
            self._add(device, merged.value, merged.edits)

    def _add(self, device: str, value: V, edits: frozenset[int]) -> None:
        __tracebackhide__ = True
        new = self._latest[device] = _Version(f"v{len(self._versions)}", value, edits)
        self.story[-1] += f": {new.name} = {self.contents(value)!r}"
        merged = self._merged
        self._require("the merge changes a single value", merged(new), new)
        self._require("the merge is not idempotent", merged(new, new), new)
        for old in self._versions:
            self._require("the merge is not commutative", merged(new, old), merged(old, new))
            if old.edits <= new.edits:
                self._require("a version does not beat its ancestor", merged(new, old), new)
        latest = self._latest.values()
        for first, second, third in itertools.permutations(latest):
            self._require(
                "the merge is not associative", merged(merged(first, second), third), merged(*latest)
            )
        if self.expected:
            expected = self.expected([edit for edit in self._edits if edit.number in edits])
            if (found := self.contents(value)) != expected:
                raise AssertionError(f"{new.name} = {found!r}, but the expected contents are {expected!r}")
        self._versions.append(new)

    def _merged(self, *versions: _Version[V]) -> _Version[V]:
        return _Version(
            f"merge({', '.join(version.name for version in versions)})",
            self.merge([deepcopy(version.value) for version in versions]),
            frozenset[int]().union(*(version.edits for version in versions)),
        )

    def _require(self, violation: str, one: _Version[V], other: _Version[V]) -> None:
        __tracebackhide__ = True
        left, right = self.contents(one.value), self.contents(other.value)
        if left != right:
            raise AssertionError(f"{violation}: {one.name} = {left!r}, but {other.name} = {right!r}")
