"""Publishes its argument as the first thing that it does, and ends."""

import asyncio
import sys

import qmesh

asyncio.run(qmesh.publish("news.python", sys.argv[1]))
