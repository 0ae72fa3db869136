"""Calls the bank at a low rate until SIGTERM, and prints `[time, kind, lane, number]` for each confirmed operation.

A lane repeats its operation until it is confirmed, so none has an unknown outcome at the end.
"""

import asyncio
import itertools
import json
import signal
import sys
import time

import qmesh

from e2e.failover.bank import LANES, Account, pay, payment

PAUSE_SECONDS = 0.4
SECONDS_MAX = 900


async def operate(kind: str, lane: int, number: int) -> None:
    order, name = payment(lane, number), f"{kind}-{lane}-{number}"
    match kind:
        case "transfer":
            await qmesh.client(Account, key=order.payer, idempotency_key=name).transfer(order.payee, order.cents)
        case "workflow":
            await (await pay.start(name, order)).result()
        case "message":
            await qmesh.send(f"payments-{lane}", order, id=name)
        case "map":
            await qmesh.Map(f"map-{lane}", int).set(str(number), number)


async def drive(kind: str, lane: int, stop: asyncio.Event) -> None:
    for number in itertools.count(1):
        while True:
            try:
                await operate(kind, lane, number)
                break
            except qmesh.CallError as error:
                print(f"{time.strftime('%T')} {kind}-{lane}-{number}: {error!r}", file=sys.stderr)
                await asyncio.sleep(PAUSE_SECONDS)
        print(json.dumps([time.monotonic(), kind, lane, number]), flush=True)
        await asyncio.sleep(PAUSE_SECONDS)
        if stop.is_set():
            return


async def main() -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with asyncio.timeout(SECONDS_MAX):
        await asyncio.gather(*(drive(kind, lane, stop) for kind, lanes in LANES.items() for lane in range(lanes)))


asyncio.run(main())
