"""Tests the conversion of a gateway's error responses to exceptions."""

import pytest

from chinwag import DiskFull, Error, Overloaded, Unavailable
from chinwag._errors import error_from_problem


@pytest.mark.parametrize(
    ("code", "expected"), [("overloaded", Overloaded), ("disk-full", DiskFull), ("unavailable", Unavailable)]
)
def test_the_code_selects_the_exception(code: str, expected: type[Error]) -> None:
    error = error_from_problem({"status": 503, "code": code, "detail": "the cause", "hint": "The remedy."})
    assert type(error) is expected
    assert isinstance(error, Unavailable)
    assert (str(error), error.code, error.hint) == ("the cause", code, "The remedy.")
