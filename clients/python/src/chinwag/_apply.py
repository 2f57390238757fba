"""`apply`, which sends a list of the operations in `ops`, and the methods that send one such operation."""

import inspect
import json
import uuid
from collections.abc import Callable, Sequence
from types import EllipsisType
from typing import Any, Concatenate, ParamSpec, cast, get_args

from . import ops
from ._encoding import Data, to_bytes
from ._errors import Error, Refused, UnknownOutcome, results_or_raise
from ._http import Response
from ._operations import version_condition
from ._requests import JSON_HEADERS, ApiCall, BaseClient, IdempotencyKey, Operation, T, send
from ._results import OperationResults
from .ops import KeyOperation

P = ParamSpec("P")


def apply(
    self: BaseClient,
    key: Data,
    *operations: KeyOperation[object],
    version: int | None | EllipsisType = ...,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[list[Any]]:
    """Applies 1 to 1,024 operations of `chinwag.ops` to one key atomically, and returns the result of each.

    The operations run in order. In a register bucket, the list is linearizable. In a typed bucket, the list
    acts on its coordinator's view of the key, and readers see all of its effects or none. Other buckets raise
    `Refused`. A failed operation does not stop the others, and `BatchError` then has all results.

    With `version`, a register must have that version, or be absent if `version` is None. Otherwise no
    operation is applied, and `Mismatch` is raised. By default, any version is accepted.

    Raises `UnknownOutcome` if a list that writes may or may not have been applied. Before that, the client
    repeats the list in a register bucket, which applies the list at most once. A register remembers only
    about 64 bytes of results, so the repeat of a list that writes and also gets a longer value stays unknown.
    `idempotency_key` is as in `put`, but only a register bucket accepts it.
    """
    results = yield from _send_list(self, key, operations, version, idempotency_key)
    return OperationResults(results_or_raise(results, "operation"))


def _send_list(
    client: BaseClient,
    key: Data,
    operations: Sequence[KeyOperation[T]],
    version: int | None | EllipsisType = ...,
    idempotency_key: str | uuid.UUID | None = None,
) -> Operation[list[T | Error]]:
    if not operations or not all(isinstance(operation, KeyOperation) for operation in operations):
        raise TypeError(
            "`apply` needs each operation as an argument, as in `apply(key, ops.increment(), ops.get())`"
        )

    def parse(response: Response) -> list[T | Error]:
        return [
            Refused(item["error"], code=item.get("code"))
            if "error" in item
            else operation._parse_result(item["result"])
            for operation, item in zip(operations, response.json()["results"], strict=True)
        ]

    headers = JSON_HEADERS | ({} if isinstance(version, EllipsisType) else version_condition(version))
    call = ApiCall("POST", "key", {"key": to_bytes(key, "key")}, headers)
    if not all(operation._is_read for operation in operations):
        call.idempotency_key = IdempotencyKey(idempotency_key)
    documents = [operation._document for operation in operations]
    try:
        return (yield from send(client, call, parse, json.dumps(documents).encode()))
    except UnknownOutcome as error:
        if idempotency_key is not None or all(document["op"] != "increment" for document in documents):
            raise
        hint = "If you repeat the increment, it may count twice."
        hinted = UnknownOutcome(*error.args, code=error.code, hint=hint)
        hinted.operation = error.operation
        raise hinted from None


def _single(
    create: Callable[P, KeyOperation[T]], *, needs_condition: bool = False
) -> Callable[Concatenate[BaseClient, Data, P], Operation[T]]:
    """Returns the method that applies one operation, with the arguments and the documentation of `create`."""
    name = f"{create.__name__}_if" if needs_condition else create.__name__

    def method(self: BaseClient, key: Data, *args: P.args, **kwargs: P.kwargs) -> Operation[T]:
        operation = create(*args, **kwargs)
        if needs_condition and not operation._has_condition:
            raise TypeError(f"`{name}` needs a condition, such as `if_value`")
        (result,) = yield from _send_list(self, key, [operation])
        if isinstance(result, Error):
            raise result
        return result

    signature = inspect.signature(create)
    self_and_key = list(inspect.signature(method).parameters.values())[:2]
    result_type = cast(Any, Operation)[get_args(signature.return_annotation)]
    vars(method)["__signature__"] = inspect.Signature(
        [*self_and_key, *signature.parameters.values()], return_annotation=result_type
    )
    method.__annotations__ = {"key": Data, **create.__annotations__, "return": result_type}
    method.__name__ = method.__qualname__ = name
    method.__doc__ = (
        f"{inspect.getdoc(create)}\n\n"
        f"This method applies `ops.{create.__name__}` to `key`, and returns the result."
        + (" The condition is required." if needs_condition else "")
        + "\nIt raises the errors of `apply`, but `Refused` in place of `BatchError`."
    )
    return cast("Callable[Concatenate[BaseClient, Data, P], Operation[T]]", method)


put_if = _single(ops.put, needs_condition=True)
delete_if = _single(ops.delete, needs_condition=True)
increment = _single(ops.increment)
expire = _single(ops.expire)
add_members = _single(ops.add_members)
remove_members = _single(ops.remove_members)
set_fields = _single(ops.set_fields)
remove_fields = _single(ops.remove_fields)
contains = _single(ops.contains)
count = _single(ops.count)
