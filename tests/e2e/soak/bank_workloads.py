"""The load on the Python bank, whose entities and workflow runs are on shards."""

from e2e.soak.client import REPEAT_SECONDS, Client
from e2e.soak.ledger import Ledger, output
from e2e.soak.workloads import KEYS, Entities, Workload
from e2e.support.hosts import wait
from e2e.support.waiting import wait_for_value


def statement(client: Client, account: str) -> dict[str, int]:
    return {name: int(value) for name, value in client.repeat("soak.Account/Statement", account).items()}


class Transfers(Entities):
    """Each account of a ring pays the next one through its outbox, and counts its transfers."""

    interval = 1.5

    def add(self, key: str, id: str) -> int:
        payee = str((int(key) + 1) % KEYS)
        return int(self.repeat("soak.Account/Transfer", key, id, payee=payee))

    def audit(self) -> None:
        super().audit()
        self.await_exact_balances()

    def await_exact_balances(self) -> None:
        def read() -> list[dict[str, int]]:
            return [statement(self, str(key)) for key in range(KEYS)]

        def is_exact(ring: list[dict[str, int]]) -> bool:
            paid = [sum(range(account["transfers"] + 1)) for account in ring]
            return all(ring[key]["cents"] == paid[key - 1] - paid[key] for key in range(KEYS))

        wait_for_value("the balances are exact", read, is_exact, interval=1)


class Payments(Workload):
    """Runs of a Python workflow. Every third is declined and compensated.

    A step may run again, but only with the same idempotency key, so each key counts as an effect.
    """

    interval = 4

    def __init__(self, workload: str, host: str) -> None:
        super().__init__(workload, host)
        self.payer = f"payer-{host}"
        self.payee = f"payee-{host}"
        self.completed: list[int] = []
        self.declined: list[int] = []

    def step(self, number: int, id: str) -> None:
        is_declined = number % 3 == 0
        payment = {"payer": self.payer, "payee": self.payee, "cents": number, "is_declined": is_declined}
        self.repeat("soak.Pay/Start", id, input=payment)
        (self.declined if is_declined else self.completed).append(number)
        wait(f"the run {id} ends", lambda: self.status(id) in ("completed", "failed"), seconds=REPEAT_SECONDS)
        self.record("confirmed", id)
        status = self.status(id)
        assert status == ("failed" if is_declined else "completed"), f"the run {id} has {status}"

    def status(self, id: str) -> str:
        return str(self.repeat("soak.Pay/Status", id)["status"])

    def audit(self) -> None:
        steps = {tuple(entry.value) for entry in Ledger(output()).select("step", self.workload)}
        for run, _ in steps:
            if run.startswith(self.host):
                self.record("effect", run)
        cents = sum(self.completed)
        expected = {
            self.payer: (-cents, len(self.completed) + 2 * len(self.declined)),
            self.payee: (cents, len(self.completed)),
        }
        for account, amounts in expected.items():
            found = statement(self, account)
            assert (found["cents"], found["bookings"]) == amounts, f"{account} has {found}, not {amounts}"
