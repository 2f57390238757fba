"""The pytest plugin. Only pytest imports this module, through the package's entry point."""

from collections.abc import Iterator

import pytest

from .testing import Cluster


@pytest.fixture
def chinwag_cluster() -> Iterator[Cluster]:
    """A new `chinwag.testing.Cluster` for each test: three nodes whose network the test controls."""
    with Cluster() as cluster:
        yield cluster
