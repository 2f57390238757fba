"""Sends the same random pipelines to three chinwag nodes and to Valkey or Redis, and compares all replies.

Replies must have the same types and bytes, including the text of errors. Only the order of unordered
collections, random choices and remaining times are normalized.
"""

import random
import sys
from contextlib import ExitStack

from .servers import DATABASES, Connection, Reply, RespCluster, argument_parser, start_reference

# Each lowercase word of a template is replaced with one of these choices. A word with `?` is optional.
# No key expires during a run, except by a time in the past.
CHOICES = {
    "key": ["a", "b", "ab", "c\r\n\xff"],
    "field": ["x", "y", "z", "1", ""],
    "value": ["", "text", "\0\r\n", "0", "7", "-3", "007", "+1", " 1", "-0", str(2**63 - 2), str(1 - 2**63)],
    "number": ["0", "1", "2", "-1", "-2", "-9", "50", "1.5", str(2**63 - 1), str(-(2**63))],
    "count": ["0", "1", "2", "9", "-3", "x"],
    "ttl": ["10000000", "20000000", "0", "-1", "x"],
    "seconds": ["4000000000", "4100000000", "4200000000", "1"],
    "millis": ["4000000000000", "4100000000499", "4100000000500", "1"],
    "when": ["NX", "xx", "GT", "LT"],
    "if": ["NX", "xx", "GET"],
    "pattern": ["*", "a*", "?", "*b", "[a-x]*", "[^ax]", "\\a?"],
}
COMMON = """GET key, GET key key?, MGET key key key?, EXISTS key key?, STRLEN key, GETRANGE key number number,
    TYPE key, TTL key, PTTL key, EXPIRETIME key, PEXPIRETIME key, SET key value, DEL key key?, UNLINK key,
    PING value?, ECHO value"""
KEYSPACE = "KEYS pattern, DBSIZE, SCAN 0 MATCH pattern COUNT 1000, SCAN 0 TYPE SET COUNT 1000, FLUSHDB"
EXPIRING = """SET key value EX ttl, SET key value PXAT millis, SETEX key ttl value, PSETEX key ttl value,
    MSET key value key value?"""
COUNTING = """INCR key, DECR key, INCRBY key number, DECRBY key number, SET key value if if?, SETNX key value,
    GETSET key value, GETDEL key"""
CHANGING_EXPIRY = """EXPIRE key ttl, PEXPIRE key ttl NX?, EXPIREAT key seconds when? when?,
    PEXPIREAT key millis when?, PERSIST key, GETEX key PERSIST?, GETEX key EXAT seconds,
    SET key value KEEPTTL if?, SET key value if EXAT seconds"""
COLLECTIONS = """SADD key field, SADD key field field field?, SREM key field field?, SMEMBERS key, SCARD key,
    SISMEMBER key field, SMISMEMBER key field field, SRANDMEMBER key count?, SSCAN key 0 MATCH pattern,
    SUNION key key?, SINTER key key?, SDIFF key key?, HSET key field value, HSET key field value field value?,
    HMSET key field value, HGET key field, HMGET key field field, HGETALL key, HDEL key field field?,
    HEXISTS key field, HLEN key, HKEYS key, HVALS key, HSTRLEN key field, HINCRBY key field number,
    HSCAN key 0 MATCH pattern, HRANDFIELD key count?, HRANDFIELD key count WITHVALUES"""
VALKEY_ONLY = "SET key value IFEQ value GET?, DELIFEQ key value"


def random_commands(rng: random.Random, templates: str) -> list[list[str]]:
    """Returns a command on keys, a listing, or a transaction."""

    def command(templates: str, choices: dict[str, list[str]]) -> list[str]:
        words = rng.choice(templates.split(",")).split()
        words = [word.removesuffix("?") for word in words if not word.endswith("?") or rng.random() < 0.5]
        return [rng.choice(choices.get(word, [word])) for word in words]

    if rng.random() < 0.05:
        # Redis counts an expired key in DBSIZE until a command accesses that key.
        return [["EXISTS", *CHOICES["key"]], command(KEYSPACE, CHOICES)]
    if rng.random() < 0.9:
        return [command(templates, CHOICES)]
    has_one_key = rng.random() < 0.5
    choices = CHOICES | {"key": [rng.choice(CHOICES["key"])]} if has_one_key else CHOICES
    queued = [command(templates, choices) for _ in range(rng.randrange(7))]
    return [["MULTI"], *queued, ["EXEC" if rng.random() < 0.9 else "DISCARD"]]


def shape(reply: Reply) -> Reply:
    marker, contents = reply
    return marker, [shape(item) for item in contents] if marker == "*" else None


def normalize(name: str, reply: Reply, queued: list[str]) -> Reply:
    marker, contents = reply
    if marker in "+-":
        return reply
    match name:
        case "EXEC":
            return marker, [normalize(name, item, []) for name, item in zip(queued, contents, strict=True)]
        case "KEYS" | "SMEMBERS" | "SUNION" | "SINTER" | "SDIFF" | "HKEYS" | "HVALS":
            return marker, sorted(contents)
        case "HGETALL":
            return marker, sorted(zip(contents[::2], contents[1::2], strict=True))
        case "SCAN" | "SSCAN" | "HSCAN":
            return marker, [contents[0], normalize("HGETALL" if name == "HSCAN" else "KEYS", contents[1], [])]
        case "SRANDMEMBER" | "HRANDFIELD":
            return shape(reply)
        case "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME":
            units_per_second = 1000 if name.startswith("P") else 1
            seconds = int(contents) / units_per_second
            # The absolute times in CHOICES are exact. All other times depend on when a command ran.
            return reply if seconds < 0 or seconds >= 4e9 else (marker, ApproximateSeconds(seconds))
    return reply


class ApproximateSeconds(float):
    def __eq__(self, other: object) -> bool:
        return isinstance(other, float) and abs(self - other) < 10


def compare(ports: list[int], kind: str, templates: str, seed: int, count: int) -> int:
    """Runs one sequence, and returns its length. Exits at the first difference."""
    rng = random.Random(seed)
    connections = [Connection(port) for port in ports]
    for connection in connections:
        connection.call("HELLO", str(2 + seed % 2))
        connection.call("SELECT", str(DATABASES[kind]))
        connection.call("FLUSHDB")
    history: list[str] = []
    queued: list[str] = []
    while len(history) < count:
        commands = [command for _ in range(rng.randint(1, 12)) for command in random_commands(rng, templates)]
        replies = [connection.pipeline(commands) for connection in connections]
        for command, actual, expected in zip(commands, *replies, strict=True):
            history.append(f"{command} -> {expected}")
            name = command[0]
            if normalize(name, actual, queued) != normalize(name, expected, queued):
                sys.exit(
                    "\n".join([*history[-30:], f"{kind}, seed {seed}: chinwag's last reply was {actual}"])
                )
            queued = [*queued, name] if expected == ("+", "QUEUED") else []
    return len(history)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--server", default="valkey-server", help="the reference server's executable")
    parser.add_argument("--seeds", type=int, default=20, help="sequences for each kind; odd seeds use RESP3")
    parser.add_argument("--commands", type=int, default=2000, help="commands in each sequence")
    options = parser.parse_args()
    templates = {
        "typed": [COMMON, EXPIRING, COUNTING, *[CHANGING_EXPIRY, COLLECTIONS] * 2],
        "lww": [COMMON, EXPIRING],
        "register": [
            COMMON,
            EXPIRING,
            COUNTING,
            CHANGING_EXPIRY,
            "APPEND key value",
            *([VALKEY_ONLY] if "valkey" in options.server else []),
        ],
    }
    with ExitStack() as cleanup:
        cluster = RespCluster(options.binary, cleanup)
        cluster.create_databases("--loose-conditions")
        reference = start_reference(options.server, cleanup)
        for kind, groups in templates.items():
            total = sum(
                compare([cluster.ports[seed % 3], reference], kind, ",".join(groups), seed, options.commands)
                for seed in range(options.seeds)
            )
            print(f"{kind}: {total} commands got the same replies as from {options.server}", flush=True)


if __name__ == "__main__":
    main()
