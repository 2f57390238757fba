"""Runs unchanged applications against Redis and chinwag, and writes docs/reference/redis-applications.md.

Each case is a function in cases/ that returns its result, or raises an error. Every run has new servers.
The script fails, and writes nothing, if a case does not work on Redis, if a case fails on chinwag although
no command was refused, if `cluster status` omits a refused command, or if the cases that are silently wrong
are not those in EXPLAINED.
"""

import importlib.metadata
import json
import re
import subprocess
import sys
import sysconfig
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from urllib.request import urlopen

from .servers import RespCluster, argument_parser, start_reference, wait_until

HERE = Path(__file__).parent
PAGE = HERE.parents[2] / "docs/reference/redis-applications.md"
# run.sh installs all packages into the folder of the virtual environment.
TOOLS = Path(sys.prefix)
LIBRARIES = TOOLS / "usr/lib" / sysconfig.get_config_var("MULTIARCH")

PYTHON = [sys.executable, "-m", "resp.cases.cases"]
NODE = ["node", f"{HERE}/cases/cases.js"]
PHP = [
    "php8.2",
    "--no-php-ini",
    f"-dinclude_path={TOOLS}/usr/share/php:/usr/share/php",
    *(f"-dextension={TOOLS}/usr/lib/php/20220829/{name}.so" for name in ("igbinary", "mbstring", "redis")),
    f"{HERE}/cases/cases.php",
]
RUBY = [
    "env",
    f"LD_LIBRARY_PATH={LIBRARIES}",
    f"RUBYLIB={TOOLS}/usr/lib/ruby/vendor_ruby:{TOOLS}/usr/lib/ruby/3.1.0:{LIBRARIES}/ruby/3.1.0",
    f"GEM_PATH={TOOLS}/usr/share/rubygems-integration/all:{TOOLS}/usr/lib/ruby/gems/3.1.0:",
    "ruby3.1",
    f"{HERE}/cases/cases.rb",
]

WORKS, FAILS, WRONG = "works", "fails with an error", "**silently wrong**"


@dataclass(frozen=True)
class Application:
    name: str
    package: str
    program: list[str]


@dataclass(frozen=True)
class Case:
    application: Application
    function: str
    use: str
    expected: object


def version(package: str) -> str:
    """Returns the upstream version of an installed package from Debian, npm or PyPI."""
    for archive in TOOLS.glob(f"debs/{package}_*.deb"):
        return str(re.findall(r"_(?:\d+%3a)?([\d.]+)", archive.name)[0])
    if any(importlib.metadata.distributions(name=package)):
        return importlib.metadata.version(package)
    return str(json.loads((TOOLS / "node_modules" / package / "package.json").read_text())["version"])


DJANGO = Application("Django", "Django", PYTHON)
DJANGO_REDIS = Application("django-redis", "django-redis", PYTHON)
FLASK_CACHING = Application("Flask-Caching", "Flask-Caching", PYTHON)
FLASK_SESSION = Application("Flask-Session", "Flask-Session", PYTHON)
LAUNCHDARKLY = Application("LaunchDarkly Python SDK", "launchdarkly-server-sdk", PYTHON)
REDIS_PY = Application("redis-py", "redis", PYTHON)
LIMITS = Application("limits", "limits", PYTHON)
RQ = Application("RQ", "rq", PYTHON)
EXPORTER = Application("redis_exporter", "prometheus-redis-exporter", PYTHON)
KEYV = Application("Keyv", "keyv", NODE)
CONNECT_REDIS = Application("connect-redis", "connect-redis", NODE)
FLEXIBLE = Application("rate-limiter-flexible", "rate-limiter-flexible", NODE)
LARAVEL = Application(f"Laravel, with phpredis {version('php8.2-redis')}", "php-illuminate-cache", PHP)
RAILS = Application("Rails", "ruby-activesupport", RUBY)
RACK_ATTACK = Application("Rack::Attack", "ruby-rack-attack", RUBY)

SESSION = "A session counts 6 requests."
LIMIT = "admits 5 of 60 requests."
ONE_WINNER = "has one winner for each of 50 contended keys."
COUNTER = "`incr` counts 300 concurrent increments."
STATISTICS = {"keys": 300, "expiring": 100, "hits": 50, "misses": 20, "uptime": True}

CASES = [
    Case(DJANGO, "django_set_many", "`set_many` stores 50 entries.", 50),
    Case(DJANGO, "django_incr", COUNTER, 300),
    Case(DJANGO, "django_add", f"`add` {ONE_WINNER}", 50),
    Case(DJANGO, "django_get_or_set", "`get_or_set` gives all workers the same value for 50 keys.", 50),
    Case(DJANGO, "django_sessions", SESSION, 6),
    Case(DJANGO_REDIS, "django_redis_incr", COUNTER, 300),
    Case(FLASK_CACHING, "flask_caching_memoize", "`memoize` computes 50 values for 150 calls.", 50),
    Case(FLASK_CACHING, "flask_caching_add", f"`add` {ONE_WINNER}", 50),
    Case(FLASK_SESSION, "flask_session", SESSION, 6),
    Case(LAUNCHDARKLY, "launchdarkly_reload", "During reloads, 0 of 300 reads miss a flag.", 0),
    Case(REDIS_PY, "redis_py_lock", "A lock protects 60 concurrent updates.", 60),
    Case(LIMITS, "limits_fixed_window", f"A fixed window {LIMIT}", 5),
    Case(RQ, "rq_jobs", "A worker runs 10 queued jobs.", 10),
    Case(KEYV, "keyv_set_many", "`setMany` stores 50 entries.", 50),
    Case(KEYV, "keyv_large_value", "`set` replaces 3 bytes with 1,200,000 bytes.", 1_200_000),
    Case(CONNECT_REDIS, "connect_redis", SESSION, 6),
    Case(FLEXIBLE, "rate_limiter_flexible", f"A limiter {LIMIT}", 5),
    Case(LARAVEL, "laravel_put_many", "`putMany` stores 50 entries.", 50),
    Case(LARAVEL, "laravel_rate_limiter", f"`RateLimiter` {LIMIT}", 5),
    Case(RAILS, "rails_write_multi", "`write_multi` stores 50 entries.", 50),
    Case(RAILS, "rails_unless_exist", f"`write` with `unless_exist` {ONE_WINNER}", 50),
    Case(RACK_ATTACK, "rack_attack", "A throttle admits 250 of 950 requests, 5 for each client.", 250),
    Case(
        EXPORTER,
        "redis_exporter",
        "Metrics show 300 keys, expiring keys, hits, misses and uptime.",
        STATISTICS,
    ),
]

# The cases that are silently wrong, each with the reason.
EXPLAINED = {
    "django_redis_incr": """If its script is refused, django-redis falls back to `GET` and `SET`, which
loses concurrent increments. Django's own Redis backend needs no script.""",
    "keyv_large_value": """The value exceeds `value_bytes_max`. By default, Keyv's `set` hides the error and
returns true, and the old value stays.""",
    "rails_unless_exist": """In a typed bucket, `write` turns the error into `false`, which also means that
the key exists. No worker wins.""",
    "rack_attack": """In a typed bucket, concurrent increments can return the same number, so the throttle
admits too many requests. No command is refused, so chinwag cannot warn you.""",
}

INTRODUCTION = """\
# Redis applications

<!-- Generated by tests/scripts/resp/applications.py. Do not edit this page. -->

This page shows how unchanged applications and libraries behave on three chinwag nodes. A case with several
clients spreads them over the nodes. Each case checks the application's result, and works on Redis {redis}.
The cases are a sample: other versions and other features may send other [commands](redis.md).

The column "typed" is for the default bucket. The column "register" is for the bucket that you get from the
command that the `WRONGKIND` error names:

```sh
chinwag {command}
```

A case is **silently wrong** if the application returns a wrong result and raises no error. If chinwag refused
commands during a case, the cell lists them. Each of those commands appeared both in the metric
`chinwag_resp_refused_commands_total` and in a warning of `chinwag cluster status`. The wrong numbers of
concurrent cases differ between runs.

To generate this page, run `tests/scripts/resp/run.sh applications target/release/chinwag`.

| application | version | use | typed | register |
|---|---|---|---|---|
"""


def run(case: Case, ports: list[int]) -> tuple[str, str]:
    """Returns the verdict, and the result or the error."""
    command = [*case.application.program, case.function, *(f"redis://127.0.0.1:{port}" for port in ports)]
    process = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    if process.returncode != 0:
        return FAILS, (process.stderr or process.stdout).strip().rpartition("\n")[2]
    return WORKS if json.loads(process.stdout) == case.expected else WRONG, process.stdout.strip()


def refused_commands(cluster: RespCluster) -> list[str]:
    """Returns the commands that the metric counts, once `cluster status` names them too."""
    metrics = "".join(urlopen(f"{url}/metrics").read().decode() for url in cluster.http_urls)
    counted = re.findall(
        r'^chinwag_resp_refused_commands_total\{command="(.+?)"\} [1-9]', metrics, re.MULTILINE
    )
    commands = sorted({command.upper() for command in counted})

    def are_in_status() -> bool:
        warnings = " ".join(json.loads(cluster.administer("cluster status --json", (0, 5)))["warnings"])
        return all(re.search(rf"\b{command}\b", warnings) for command in commands)

    wait_until(f"`cluster status` warns of {commands}", are_in_status)
    return commands


def cell(case: Case, cluster: RespCluster, kind: str, problems: list[str]) -> str:
    verdict, detail = run(case, cluster.ports)
    refused = refused_commands(cluster)
    report = f"{case.function}, {kind}: {verdict.strip('*')}: {detail}; refused: {refused}"
    print(report, flush=True)
    if (verdict == FAILS and not refused) or (verdict == WRONG and case.function not in EXPLAINED):
        problems.append(report)
    text = f"{verdict}: {detail}" if verdict == WRONG else verdict
    return text + (f" (refused: {', '.join(f'`{command}`' for command in refused)})" if refused else "")


def main() -> None:
    parser = argument_parser(__doc__)
    functions = [case.function for case in CASES]
    parser.add_argument(
        "--only", nargs="+", choices=functions, metavar="CASE", help="run these cases, and write nothing"
    )
    options = parser.parse_args()
    with ExitStack() as cleanup:
        command = RespCluster(options.binary, cleanup).suggested_command()
    rows: list[str] = []
    notes: list[str] = []
    problems: list[str] = []
    for case in (case for case in CASES if case.function in (options.only or functions)):
        with ExitStack() as cleanup:
            verdict, detail = run(case, [start_reference("redis-server", cleanup)] * 3)
        if verdict != WORKS:
            sys.exit(f"{case.function} does not work on Redis: {detail}")
        cells = [case.application.name, version(case.application.package), case.use]
        for kind in ("typed", "register"):
            with ExitStack() as cleanup:
                cluster = RespCluster(options.binary, cleanup)
                if kind == "register":
                    cluster.replace_default_database(command)
                cells.append(cell(case, cluster, kind, problems))
        rows.append(f"| {' | '.join(cells)} |\n")
        if case.function in EXPLAINED:
            if WRONG not in rows[-1]:
                problems.append(f"{case.function} was correct; a busy machine may have hidden its race")
            explanation = EXPLAINED[case.function].replace("\n", "\n  ")
            notes.append(f"- **{case.application.name}.** {explanation}\n")
    if problems:
        sys.exit("\n".join(["unexplained results:", *problems]))
    if not options.only:
        redis = re.findall(r"v=(\S+)", subprocess.check_output(["redis-server", "--version"], text=True))[0]
        introduction = INTRODUCTION.format(redis=redis, command=command)
        PAGE.write_text("".join([introduction, *rows, "\n## Silently wrong results\n\n", *notes]))


if __name__ == "__main__":
    main()
