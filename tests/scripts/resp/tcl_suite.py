"""Runs the tests of Redis 7.0.15 for strings, sets, hashes, expiry and keys against three chinwag nodes.

A test applies if it passes on a Valkey server whose access list allows only the commands of a typed bucket.
The script fails if chinwag fails an applicable test that EXPLAINED does not list.
"""

import os
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from .servers import Connection, RespCluster, argument_parser, start_reference

UNITS = ["type/incr", "type/string", "type/set", "type/hash", "expire", "keyspace", "scan"]
TAGS = "-needs:debug -needs:repl -needs:config-maxmemory -needs:config-resetstat -needs:save -slow"
# The commands that only a register bucket serves, and one that Valkey has only in Sentinel mode.
EXCLUDED_COMMANDS = {"append", "delex", "delifeq", "sentinel"}
PASSES_MIN = 230

# The applicable tests that do not pass, each with the reason.
EXPLAINED = {
    "Very big payload in GET/SET": "The value has 4 MB, and no bucket accepts more than 2 MiB.",
    "trim on SET with big value": "The suite runs this test only if the server uses jemalloc.",
    "Non existing command": "chinwag answers REFUSED, because a Redis module may have the command.",
}


def passing_tests(port: int, unit: str, server: str) -> Counter[str]:
    """Runs one file of the suite, and saves the output next to the suite."""
    suite = Path(os.environ["RESP_TOOLS"], "suite")
    command = f"""tclsh tests/test_helper.tcl --host 127.0.0.1 --port {port} --single unit/{unit} --clients 1
        --singledb --durable --ignore-encoding --ignore-digest --tags""".split()
    environment = os.environ | {"TERM": "dumb"}
    output = subprocess.run(
        [*command, TAGS], cwd=suite, env=environment, stdout=subprocess.PIPE, check=False
    ).stdout
    (suite / f"{server}-{Path(unit).name}.log").write_bytes(output)
    return Counter(re.findall(r"^\[ok\]: (.*?)(?: \(\d+ ms\))?$", output.decode("latin-1"), re.MULTILINE))


def main() -> None:
    options = argument_parser(__doc__).parse_args()
    applicable: Counter[str] = Counter()
    failed: Counter[str] = Counter()
    with ExitStack() as cleanup:
        cluster = RespCluster(options.binary, cleanup)
        cluster.create_databases("--loose-conditions --siblings-max 16384")
        commands = {
            name for _, name in Connection(cluster.ports[0]).call("COMMAND", "LIST")
        } - EXCLUDED_COMMANDS
        reference = start_reference("valkey-server", cleanup)
        Connection(reference).call("ACL", "SETUSER", "default", "-@all", *(f"+{name}" for name in commands))
        for unit in UNITS:
            expected = passing_tests(reference, unit, "valkey")
            passed = expected & passing_tests(cluster.ports[0], unit, "chinwag")
            print(f"unit/{unit}: {passed.total()} of {expected.total()}", flush=True)
            applicable += expected
            failed += expected - passed
    for name in failed:
        print(f"not passed: {name}\n  {EXPLAINED.get(name, 'UNEXPLAINED')}")
    passes = applicable.total() - failed.total()
    print(f"{passes} of {applicable.total()} applicable tests pass")
    if passes < PASSES_MIN or failed.keys() - EXPLAINED.keys():
        sys.exit(f"the suite failed; its logs are in {os.environ['RESP_TOOLS']}/suite")


if __name__ == "__main__":
    main()
