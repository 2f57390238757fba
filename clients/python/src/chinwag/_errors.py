"""The client's exceptions. Only after `UnknownOutcome` and `BatchError` may something have changed."""

from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

T = TypeVar("T")


class Error(Exception):
    """The base class of the errors of requests and of experiments."""

    code: str | None = None
    """The gateway's error code, such as `no-bucket`; None if the error did not come from a gateway."""
    hint: str | None = None
    """A suggested remedy, if one is known. Tracebacks show it below the message."""

    def __init__(self, *args: object, code: str | None = None, hint: str | None = None) -> None:
        super().__init__(*args)
        self.code = code
        self.hint = hint
        if hint:
            self.add_note(f"hint: {hint}")


class Refused(Error):
    """The request is invalid or not authorized, or a put would leave the key with too many siblings.

    Repeating the same request does not help. After too many siblings, read the key again and write a merged
    value, as `update` does.
    """


class Mismatch(Error):
    """A compare-and-set failed, because the register does not have the expected version."""


class Conflict(Error, ValueError):
    """The key has concurrent versions, and the caller has not said how to reconcile them."""


class Unavailable(Error):
    """Too few nodes were reachable before the timeout. A retry is safe."""

    # Whether waiting is useless, because the client was closed or its URLs appear to be wrong.
    _is_permanent = False


class Incomplete(Unavailable):
    """Too few replicas responded to guarantee a complete listing."""


class Overloaded(Unavailable):
    """A node has reached a limit on its requests or queued writes. Retry after a delay."""


class DiskFull(Unavailable):
    """Too few replicas accept the write, and at least one of them has a full disk."""


class UnknownOutcome(Error):
    """A write may have been applied, or may still be. A repeat may apply the write a second time."""

    operation: str | None = None
    """The operation id of a register change, for `chinwag register resolve`."""


class BatchError(Error):
    """Some items of `get_many` or `put_many`, or some operations of `apply`, have failed.

    The others have succeeded. `code` and `hint` are those of the first failure.
    """

    results: Sequence[Any] = ()
    """The result or the `Error` of every item or operation, in the order of the request."""

    @property
    def errors(self) -> Mapping[int, Error]:
        """The errors among `results`, by their index."""
        return {index: result for index, result in enumerate(self.results) if isinstance(result, Error)}


def results_or_raise(results: Sequence[T | Error], noun: str) -> list[T]:
    """Returns `results`, or raises `BatchError` if any of them is an error. `noun` names one item."""
    successes = [result for result in results if not isinstance(result, Error)]
    for index, first in enumerate(results):
        if isinstance(first, Error):
            summary = f"{len(results) - len(successes)} of {len(results)} {noun}s failed"
            message = f"{summary}; {noun} {index} with {type(first).__name__}: {first}"
            error = BatchError(message, code=first.code, hint=first.hint)
            error.results = results
            raise error
    return successes


class BinaryError(Error):
    """The program `chinwag` is missing, or its major or minor version differs from that of this package.

    `chinwag.testing` and `chinwag.experiments` run the program that the environment variable CHINWAG_BINARY
    names. Without that variable, they look in the Python environment's scripts directory, and then on the
    PATH.
    """


# The gateway's hints for these codes refer to HTTP headers, which users of this client never see.
_HINTS = {
    "context-required": "Call `get` first, and pass the `context` of its result to `delete`.",
    "mismatch": "Another write came first. Call `get`, and decide whether to retry with its `version`.",
    "not-idempotent": (
        "Omit `idempotency_key`, or use a siblings or register bucket. `apply` accepts the argument only in "
        "a register bucket."
    ),
    "unknown": "Repeat the write only with its `idempotency_key`, or if applying it twice is harmless.",
}
# Replaces the hint of `wrong-kind` that names headers. The other hints of that code suit this client.
_WRONG_HEADER_HINT = (
    "Use `context` only in a siblings bucket, and `cas` or `version` only in a register bucket."
)


def error_from_problem(problem: dict[str, Any]) -> Error:
    error_types = {412: Mismatch, 408: Unavailable, 429: Unavailable, 503: Unavailable, 504: UnknownOutcome}
    code = problem["code"]
    hint = _HINTS.get(code, problem["hint"])
    if code == "wrong-kind" and "If-Match" in (hint or ""):
        hint = _WRONG_HEADER_HINT
    special_types = {"overloaded": Overloaded, "disk-full": DiskFull}
    error_type = special_types.get(code) or error_types.get(problem["status"], Refused)
    error = error_type(problem["detail"], code=code, hint=hint)
    if isinstance(error, UnknownOutcome):
        error.operation = problem.get("operation")
    return error
