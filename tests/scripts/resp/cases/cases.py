"""The Python cases of applications.py. Usage: python3 -m resp.cases.cases CASE URL URL URL"""

import json
import re
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

import redis

from ..servers import free_port, wait_until_listening

T = TypeVar("T")
URLS = sys.argv[2:]
WORKERS = 6
KEYS = [f"key{index}" for index in range(50)]


def concurrently(work: Callable[[str], T]) -> list[T]:
    """Runs the workers, and gives each the URL of one node."""
    with ThreadPoolExecutor(WORKERS) as pool:
        return list(pool.map(work, URLS * (WORKERS // len(URLS))))


def keys_with_one_winner(connect: Callable[[str], Any]) -> int:
    caches = concurrently(connect)
    with ThreadPoolExecutor(WORKERS) as pool:
        return sum(
            sum(pool.map(lambda cache, key: cache.add(key, 1, 60), caches, [key] * WORKERS)) == 1
            for key in KEYS
        )


def django_cache(url: str, backend: str = "django.core.cache.backends.redis.RedisCache") -> Any:
    from django.utils.module_loading import import_string

    return import_string(backend)(url, {})


def django_set_many() -> int:
    django_cache(URLS[0]).set_many({key: key for key in KEYS}, 60)
    return sum(key == value for key, value in django_cache(URLS[1]).get_many(KEYS).items())


def django_add() -> int:
    return keys_with_one_winner(django_cache)


def django_get_or_set() -> int:
    def work(url: str) -> list[int]:
        cache = django_cache(url)
        return [cache.get_or_set(key, threading.get_ident, 60) for key in KEYS]

    return sum(len(set(values)) == 1 for values in zip(*concurrently(work), strict=True))


def count_to_300(connect: Callable[[str], Any]) -> Any:
    def work(url: str) -> None:
        cache = connect(url)
        for _ in range(300 // WORKERS):
            cache.incr("counter")

    connect(URLS[0]).set("counter", 0, 600)
    concurrently(work)
    return connect(URLS[1]).get("counter")


def django_incr() -> Any:
    return count_to_300(django_cache)


def django_redis_incr() -> Any:
    from django.conf import settings

    settings.configure()
    return count_to_300(lambda url: django_cache(url, "django_redis.cache.RedisCache"))


def django_sessions() -> Any:
    from django.conf import settings
    from django.contrib.sessions.backends.cache import SessionStore

    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(
        SECRET_KEY="secret", CACHES={url: {"BACKEND": backend, "LOCATION": url} for url in URLS}
    )
    session_key = None
    for url in URLS * 2:
        settings.SESSION_CACHE_ALIAS = url
        session = SessionStore(session_key)
        session["visits"] = session.get("visits", 0) + 1
        session.save()
        session_key = session.session_key
    return session["visits"]


def flask_cache(url: str) -> Any:
    import flask
    from flask_caching import Cache

    return Cache(flask.Flask(__name__), config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})


def flask_caching_memoize() -> int:
    calls = []

    def compute(key: str) -> str:
        calls.append(key)
        return key

    for url in URLS:
        memoized = flask_cache(url).memoize(60)(compute)
        for key in KEYS:
            memoized(key)
    return len(calls)


def flask_caching_add() -> int:
    return keys_with_one_winner(flask_cache)


def flask_session() -> int:
    import flask
    from flask_session import Session

    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    cookie = ""
    for url in URLS * 2:
        app = flask.Flask(__name__)
        app.config.update(TESTING=True, SESSION_TYPE="redis", SESSION_REDIS=redis.from_url(url))
        Session(app)
        app.add_url_rule("/", view_func=visit)
        response = app.test_client(use_cookies=False).get("/", headers={"Cookie": cookie})
        cookie = response.headers["Set-Cookie"].partition(";")[0]
    return int(response.text)


def launchdarkly_reload() -> int:
    from ldclient.feature_store import CacheConfig
    from ldclient.integrations import Redis
    from ldclient.versioned_data_kind import FEATURES

    def store(url: str) -> Any:
        return Redis.new_feature_store(url, caching=CacheConfig.disabled())

    def misses(url: str) -> int:
        reader = store(url)
        return sum(reader.get(FEATURES, KEYS[-1]) is None for _ in range(300 // WORKERS))

    writer, flags = store(URLS[0]), {FEATURES: {key: {"key": key, "version": 1} for key in KEYS}}
    writer.init(flags)
    with ThreadPoolExecutor() as pool:
        readers = pool.submit(concurrently, misses)
        while not readers.done():
            writer.init(flags)
    return sum(readers.result())


def redis_py_lock() -> int:
    def work(url: str) -> None:
        client = redis.from_url(url)
        for _ in range(60 // WORKERS):
            with client.lock("lock", timeout=2, sleep=0.01):
                client.set("counter", int(client.get("counter") or 0) + 1)

    concurrently(work)
    return int(redis.from_url(URLS[0]).get("counter") or 0)


def limits_fixed_window() -> int:
    from limits import parse, storage, strategies

    def admitted(url: str) -> int:
        limiter = strategies.FixedWindowRateLimiter(storage.RedisStorage(url))
        return sum(limiter.hit(parse("5/hour"), "client") for _ in range(60 // WORKERS))

    return sum(concurrently(admitted))


def rq_jobs() -> int:
    from rq import Queue, SimpleWorker

    jobs = [Queue(connection=redis.from_url(URLS[0])).enqueue(abs, -1) for _ in range(10)]
    SimpleWorker(["default"], connection=redis.from_url(URLS[1])).work(burst=True, logging_level="ERROR")
    return sum(job.return_value() == 1 for job in jobs)


def redis_exporter() -> dict[str, float | None]:
    def scrape() -> dict[str, float]:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            samples = re.findall(r"^redis_(\S+) (\S+)$", response.read().decode(), re.MULTILINE)
        return {name: float(value) for name, value in samples}

    client = redis.from_url(URLS[0])
    for index in range(300):
        client.set(f"key{index}", "value", ex=600 if index < 100 else None)
    for key in [*KEYS, *["missing"] * 20]:
        client.get(key)
    port = free_port()
    command = [
        "prometheus-redis-exporter",
        "-redis.addr",
        URLS[0],
        "-web.listen-address",
        f"127.0.0.1:{port}",
    ]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as exporter:
        try:
            wait_until_listening(port)
            first, start = scrape(), time.monotonic()
            # The uptime has a resolution of one second.
            time.sleep(3)
            last, elapsed = scrape(), time.monotonic() - start
        finally:
            exporter.kill()
    return {
        "keys": last.get('db_keys{db="db0"}'),
        "expiring": last.get('db_keys_expiring{db="db0"}'),
        "hits": last.get("keyspace_hits_total"),
        "misses": last.get("keyspace_misses_total"),
        "uptime": abs(last.get("uptime_in_seconds", 0) - first.get("uptime_in_seconds", 0) - elapsed) < 1.5,
    }


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]]()))
