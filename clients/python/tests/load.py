"""The Python load for the rolling restart in tests/it/rolling.rs, which checks the stored data afterwards.

One writer for each URL runs until the key `stop` has a value. Any error ends the program.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from word_sets import add_unique_word

from chinwag import Client

URLS = sys.argv[1:]


def write(writer: int) -> int:
    with Client(URLS[writer:] + URLS[:writer], timeout=20) as client:
        rounds = 0
        while not client.get("stop").values:
            client.put(f"put/python{writer}/{rounds}", "v")
            client.update(f"counter{rounds // 50}", add_unique_word)
            client.bucket("register").update(f"python{writer}", lambda values: b"".join(values) + b"|")
            rounds += 1
        return rounds


with ThreadPoolExecutor(len(URLS)) as pool:
    print(*pool.map(write, range(len(URLS))))
