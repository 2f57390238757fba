"""Python's part in the rolling restart of tests/it/rolling.rs, which checks what is stored afterwards.

A writer for each URL goes on until the key `stop` has a value. Any error ends the program.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from chinwag import Client, Counter

URLS = sys.argv[1:]


def write(writer: int) -> int:
    with Client(URLS[writer:] + URLS[:writer], timeout=20) as client:
        rounds = 0
        while not client.get("stop").values:
            client.put(f"put/python{writer}/{rounds}", "v")
            client.update(f"counter{rounds // 50}", Counter.changing(Counter.add))
            client.bucket("register").update(f"python{writer}", lambda held: b"".join(held) + b"|")
            rounds += 1
        return rounds


with ThreadPoolExecutor(len(URLS)) as pool:
    print(*pool.map(write, range(len(URLS))))
