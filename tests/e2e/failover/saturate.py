"""Writes each account once, with an idempotency key. Then rewrites random ones for a time, and prints the calls per second.

    python -m e2e.failover.saturate ACCOUNTS NOTE_BYTES [SECONDS]
"""

import asyncio
import os
import random
import sys
import time

import qmesh

from e2e.failover.bank import Account

CALLERS = 64
WARM_UP_SECONDS = 3


async def annotate(number: int, note_bytes: int, idempotency_key: str | None = None) -> None:
    account = qmesh.client(Account, key=f"account-{number:012}", timeout=30, idempotency_key=idempotency_key)
    await account.annotate(os.urandom(note_bytes // 2).hex())


async def main(accounts: int, note_bytes: int, seconds: int = 0) -> None:
    # No two callers share an account, because its calls would share a commit.
    shares = [range(first, accounts, CALLERS) for first in range(CALLERS)]

    async def create(share: range) -> None:
        for number in share:
            await annotate(number, note_bytes, f"note-{number:012}")

    async def rewrite(share: range, start: float) -> int:
        calls = 0
        while time.monotonic() < start + seconds:
            await annotate(random.choice(share), note_bytes)
            calls += start <= time.monotonic() < start + seconds
        return calls

    await asyncio.gather(*map(create, shares))
    if seconds:
        start = time.monotonic() + WARM_UP_SECONDS
        print(sum(await asyncio.gather(*(rewrite(share, start) for share in shares))) / seconds)


asyncio.run(main(*map(int, sys.argv[1:])))
