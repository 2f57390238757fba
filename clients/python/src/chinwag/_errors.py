"""Why a request failed. After all of them but `UnknownOutcome` nothing was changed."""

from typing import Any


class Error(Exception):
    """A request was not answered with what it asked for."""

    code: str | None = None
    """The gateway's word for it, such as `no-bucket`; None if no gateway answered."""


class Refused(Error):
    """The request is wrong, or not allowed. Repeating it gives the same answer."""


class Mismatch(Error):
    """The register has another version than was expected."""


class Unavailable(Error):
    """Too few members could be reached until the timeout. It is safe to try again."""


class Incomplete(Unavailable):
    """Too few members answered to be sure of a listing."""


class UnknownOutcome(Error):
    """A write may have been applied, or may be yet. Get the key before you repeat it."""

    operation: str | None = None
    """Of a register's change, for `chinwag resolve`."""


def of_problem(problem: dict[str, Any]) -> Error:
    kinds = {412: Mismatch, 408: Unavailable, 429: Unavailable, 503: Unavailable, 504: UnknownOutcome}
    error = kinds.get(problem["status"], Refused)(f"{problem['detail']}. {problem['hint']}")
    error.code = problem["code"]
    if isinstance(error, UnknownOutcome):
        error.operation = problem.get("operation")
    return error
