"""Blocking calls from greenlets, as under `gunicorn -k gevent` or `celery -P gevent`. With `preload`, qmesh is imported before gevent's patches."""

import importlib
import os
import sys

if sys.argv[1] == "preload":
    importlib.import_module("qmesh")
importlib.import_module("gevent.monkey").patch_all()

import asyncio  # noqa: E402

import gevent  # noqa: E402
import qmesh  # noqa: E402


def publish() -> None:
    for _ in range(3):
        # Django refuses its ORM to code that sees a running loop.
        assert asyncio._get_running_loop() is None
        qmesh.wait(qmesh.publish("green", ""))
        gevent.sleep(0.001)


def publish_concurrently() -> None:
    gevent.joinall([gevent.spawn(publish) for _ in range(20)], raise_error=True)


publish_concurrently()
child = os.fork()
for _ in range(5):
    publish_concurrently()
if child:
    print("child", os.waitpid(child, 0)[1])
    print(asyncio.run(asyncio.sleep(0, "own loop")))
