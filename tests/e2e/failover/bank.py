"""Accounts that are booked by transfers, workflows and messages. The arguments are the node's flags."""

import sys
from dataclasses import dataclass

import qmesh

ACCOUNTS = 12


@dataclass
class Statement:
    cents: int = 0
    bookings: int = 0


@dataclass
class Payment:
    payer: str
    payee: str
    cents: int


def payment(lane: int, number: int) -> Payment:
    """The operation of a lane with this number. The amounts differ, so a loss and a repeat do not cancel out."""
    return Payment(f"account-{lane}", f"account-{(lane + number) % ACCOUNTS}", number)


@qmesh.entity("bank.Account", indexes=["branch"])
@dataclass
class Account:
    cents: int = 0
    bookings: int = 0
    branch: str = "main"
    note: str = ""

    async def book(self, cents: int) -> None:
        self.cents += cents
        self.bookings += 1

    async def transfer(self, payee: str, cents: int) -> None:
        await self.book(-cents)
        qmesh.after_commit(qmesh.client(Account, key=payee).book, cents=cents)

    async def annotate(self, note: str) -> None:
        self.note = note

    @qmesh.reads
    @qmesh.idempotent
    async def statement(self) -> Statement:
        return Statement(self.cents, self.bookings)


@qmesh.workflow("bank.Pay")
async def pay(flow: qmesh.Flow, order: Payment) -> None:
    await flow.call("debit", qmesh.client(Account, key=order.payer).book, -order.cents)
    await flow.sleep("clearing", 0.1)
    await flow.call("credit", qmesh.client(Account, key=order.payee).book, order.cents)


def consumer(lane: int) -> object:
    @qmesh.mailbox(f"payments-{lane}", lease=5)
    async def take(message: qmesh.Message) -> None:
        order = message.json(Payment)
        await qmesh.client(Account, key=order.payer, idempotency_key=message.id).transfer(order.payee, order.cents)

    return take


#: The number of sequential callers of each kind. Each has its own account, mailbox or map.
LANES = {"transfer": 8, "workflow": 2, "message": 4, "map": 4}

if __name__ == "__main__":
    qmesh.run(Account, pay, *map(consumer, range(LANES["message"])), flags=sys.argv[1:])
