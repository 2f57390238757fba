"""Replaces the monotonic clocks and `sleep` of the module `time` for the rest of the process.

Libraries such as cachetools keep these functions from the moment of their import, so a replacement that lasts
for one simulation would come too late. Outside a simulation, each replacement calls the real function.
"""

import gc
import sys
import time
from collections.abc import Callable
from types import FunctionType, ModuleType

# The threads and timeouts of these packages need the real time.
_REAL_TIME_PACKAGES = sys.stdlib_module_names | {"_pytest"}


class SwitchableFunction:
    """Calls `target`. Like a built-in function, it can be pickled, and never becomes a method."""

    def __init__(self, name: str) -> None:
        self.__module__, self.__name__ = "time", name
        self.target: Callable[..., object] = getattr(time, name)

    def __call__(self, *args: object) -> object:
        return self.target(*args)

    def __reduce__(self) -> str:
        return self.__name__


CLOCKS = {
    name: SwitchableFunction(name)
    for name in ("monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns", "sleep")
}


def install_clocks() -> None:
    """Replaces the functions in `time`, and in the globals and default arguments of the imported code."""
    replacements = {id(clock.target): clock for clock in CLOCKS.values()}
    vars(time).update(CLOCKS)
    for item in gc.get_objects():
        if type(item) is ModuleType and _uses_virtual_time(vars(item)):
            found = {name: id(value) for name, value in vars(item).items() if id(value) in replacements}
            vars(item).update({name: replacements[real] for name, real in found.items()})
        elif type(item) is FunctionType and item.__defaults__ and _uses_virtual_time(item.__globals__):
            item.__defaults__ = tuple(replacements.get(id(value), value) for value in item.__defaults__)


def _uses_virtual_time(module_globals: dict[str, object]) -> bool:
    return str(module_globals.get("__name__")).partition(".")[0] not in _REAL_TIME_PACKAGES
