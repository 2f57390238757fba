"""Tools for the tests of an application.

- `simulated` runs a pytest test against real nodes in virtual time, once for each seed.
- `Cluster`, and the pytest fixture `chinwag_cluster`, run three real nodes in real time.
- A `Device` of either cluster goes offline, loses responses, or reaches another node with each request.
- `check_merge` tests a merge function without a cluster.

See docs/how-to/simulate.md and docs/how-to/test-conflicts.md.
"""

from ._cluster import Cluster, ClusterError, Node
from ._devices import Device
from ._merge_check import Edit, check_merge
from ._simulation import BlockingSimulation, Simulation, simulated
from ._simulator import SimulationError

__all__ = [
    "BlockingSimulation",
    "Cluster",
    "ClusterError",
    "Device",
    "Edit",
    "Node",
    "Simulation",
    "SimulationError",
    "check_merge",
    "simulated",
]
