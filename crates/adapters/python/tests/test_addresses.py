"""Tests the URLs that adapters build from the addresses that servers report."""

from urllib.parse import urlsplit

import pytest

from chinwag_adapter import Deployment, NotApplied

DEPLOYMENT = Deployment([], [], {"a:1": "a:1"}, "run", False, urlsplit("postgres://app:x@a:1/db"))


@pytest.mark.parametrize("address", ["db-2.example.com:5432", "10.0.0.2:1", "[fe80::1%eth0]:1"])
def test_discovered_address_replaces_the_hosts(address: str) -> None:
    assert DEPLOYMENT.node_url(address, "postgres") == f"postgres://app:x@{address}/db"


@pytest.mark.parametrize(
    "address", ["b/other?sslmode=disable&x=:1", "user@b:1", "b,c:1", "%2Ftmp:1", "b:1\n"]
)
def test_discovered_address_cannot_change_the_rest_of_the_url(address: str) -> None:
    with pytest.raises(NotApplied):
        DEPLOYMENT.node_url(address, "postgres")
