"""This file makes pytest add the adapters' directory to the path from which the tests import."""
