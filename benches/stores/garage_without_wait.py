"""The adapter for Garage, except that a run does not wait ten minutes for the replicas to converge."""

import sys

from runs import ROOT

sys.path.append(str(ROOT / "crates/adapters/python"))

from chinwag_adapter import serve
from garage_adapter import Garage


class GarageWithoutWait(Garage):
    convergence_timeout_s = 1


serve(GarageWithoutWait())
