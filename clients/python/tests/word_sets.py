"""A merge function for `update`, whose result shows how many updates were applied."""

import secrets
from collections.abc import Sequence


def add_unique_word(siblings: Sequence[bytes]) -> bytes:
    return b" ".join({secrets.token_hex(8).encode(), *b" ".join(siblings).split()})


def count_words(siblings: Sequence[bytes]) -> int:
    return len(set(b" ".join(siblings).split()))
