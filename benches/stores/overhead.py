#!/usr/bin/env python3
"""Measures Redis through the built-in driver and through the Python adapter.

Exits with 1 if the confidence intervals of the two stale-read rates do not overlap.
"""

import sys

from runs import WORKLOAD, Chinwag, adapter, argument_parser, version


def main() -> None:
    arguments = argument_parser(__doc__).parse_args()
    chinwag = Chinwag(arguments.binary, arguments.out)
    print(f"redis-server {version('redis-server')}")
    intervals, medians = [], []
    for name, store in (("built-in", "redis"), ("exec", adapter("redis"))):
        run = chinwag.run(store, "slow-replica", "one", "one", f"{WORKLOAD} --rate 200")
        low, high = run.stale_interval()
        median = run.summary["service_time"]["all"]["p50_ms"]
        rate = run.summary["stale"]["rate"]
        print(f"{name:8} {rate:.1%} stale ({low:.1%} to {high:.1%}), median service time {median:.2f} ms")
        intervals.append((low, high))
        medians.append(median)
    print(f"added latency: {medians[1] - medians[0]:.2f} ms")
    if max(low for low, _ in intervals) > min(high for _, high in intervals):
        sys.exit("the confidence intervals do not overlap")


if __name__ == "__main__":
    main()
