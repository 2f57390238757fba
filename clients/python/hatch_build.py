"""Adds the program `chinwag` to the wheel, if deploy/release.sh asks for a platform wheel.

CHINWAG_WHEEL_BINARY is the program's path, and CHINWAG_WHEEL_PLATFORM is the platform tag that is true for
the program. Without these variables, the wheel contains only Python code.
"""

import os
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BinaryHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if binary := os.environ.get("CHINWAG_WHEEL_BINARY"):
            build_data["tag"] = f"py3-none-{os.environ['CHINWAG_WHEEL_PLATFORM']}"
            build_data["pure_python"] = False
            build_data["shared_scripts"][binary] = "chinwag"
            # The program contains Vega, which draws the charts of its reports.
            build_data["extra_metadata"]["../../crates/observer/vendor/LICENSES.txt"] = "LICENSE-VEGA"
