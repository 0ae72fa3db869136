"""Blocking calls from threads and forked children, as in Django under gunicorn or in Celery's prefork pool."""

import multiprocessing
from concurrent.futures import ThreadPoolExecutor

import qmesh
from worker import Counter


def add(_: int) -> int:
    return int(qmesh.blocking_client(Counter, key="forked").add())


counts = [add(0)]
with multiprocessing.get_context("fork").Pool(3) as pool:
    counts += pool.map(add, range(12), chunksize=1)
with ThreadPoolExecutor(4) as threads:
    counts += threads.map(add, range(12))
print(sorted(counts) == list(range(1, 26)))
