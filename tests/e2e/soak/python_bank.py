"""A Python program with accounts and a workflow, both on shards, and a service that fills its node's log."""

import asyncio
import logging
import os
from dataclasses import dataclass
from datetime import timedelta

import qmesh

from e2e.soak.cluster import RETENTION_MINUTES
from e2e.soak.ledger import record

HOST = os.environ["QMESH_NAME"][-1]
FILLER_BYTES = 3500

logger = logging.getLogger("soak")
logger.setLevel(logging.INFO)
# The node gets only the records that a handler accepts.
logger.addHandler(logging.FileHandler(os.devnull))


@dataclass
class Statement:
    cents: int
    bookings: int
    transfers: int


@dataclass
class Payment:
    payer: str
    payee: str
    cents: int
    is_declined: bool


@qmesh.entity("soak.Account")
@dataclass
class Account:
    cents: int = 0
    bookings: int = 0
    transfers: int = 0

    async def book(self, cents: int) -> None:
        self.cents += cents
        self.bookings += 1

    async def transfer(self, payee: str) -> int:
        """The n-th transfer moves n cents, so a loss and a repeat do not cancel out. Returns n."""
        self.transfers += 1
        await self.book(-self.transfers)
        qmesh.after_commit(qmesh.client(Account, key=payee).book, cents=self.transfers)
        return self.transfers

    @qmesh.reads
    async def statement(self) -> Statement:
        return Statement(self.cents, self.bookings, self.transfers)


async def authorize(run: str, is_declined: bool) -> None:
    record("step", "payments", [run, qmesh.attempt().id])
    if is_declined:
        raise qmesh.Error(qmesh.Code.FAILED_PRECONDITION, "declined")


@qmesh.workflow("soak.Pay", retention=timedelta(minutes=RETENTION_MINUTES))
async def pay(flow: qmesh.Flow, payment: Payment) -> None:
    payer = qmesh.client(Account, key=payment.payer)
    payee = qmesh.client(Account, key=payment.payee)
    await flow.call("debit", payer.book, -payment.cents)
    flow.undo("refund", payer.book, payment.cents)
    await flow.sleep("clearing", 1)
    await flow.step("authorize", authorize, flow.id, payment.is_declined)
    await flow.call("credit", payee.book, payment.cents)


@qmesh.service(f"soak.Diary{HOST.upper()}")
class Diary:
    async def write(self, label: str, lines: int) -> None:
        """Logs one rare record, and then many of one kind."""
        logger.warning("rare-%s.", label)
        for line in range(lines):
            logger.info("filler-%s.%d. %s", label, line, "x" * FILLER_BYTES)
            if line % 10 == 0:
                await asyncio.sleep(0.025)


qmesh.run(Account, pay, Diary())
