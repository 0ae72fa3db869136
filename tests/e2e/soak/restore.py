"""Restores the last backup on a host of its own, into files, and compares it with the ledger."""

import os
import shutil
import sys

from e2e.soak import backups
from e2e.soak.bank_workloads import Transfers, statement
from e2e.soak.cluster import GATEWAY_PORT, POLICY
from e2e.soak.ledger import Ledger, output
from e2e.soak.workloads import KEYS, Entities, Maps
from e2e.support.hosts import FOLDER, Host, enter, wait
from e2e.support.ports import accepts
from e2e.support.processes import spawn
from e2e.support.waiting import wait_for_value

STORES = {
    "post": "qmesh mailbox serve --owner *=*",
    "orders": "env ORDERS=1 durable-node",
    "maps": "qmesh map serve",
    "bank": f"{sys.executable} -m e2e.soak.python_bank",
    "worker": f"{sys.executable} -m e2e.soak.python_worker",
}
GATEWAY = f"qmesh gateway {GATEWAY_PORT} --without-proof soak --gateway-allow *"
COUNTERS = {"entities": Entities, "maps": Maps, "transfers": Transfers}
# The ledger's subject for the calls to the restored mesh, which are not judged as a workload.
SUBJECT = "restored"


def restore() -> None:
    """Follows docs/operate/backup.md. It leaves the calling thread on the new host."""
    host = Host("r", "10.0.8")
    shutil.copytree(FOLDER / "a/.qmesh/authority", FOLDER / "r/.qmesh/authority")
    for kind, command in STORES.items():
        start(host, kind, command, QMESH_AWAIT_RESTORE="true")
    wanted = {"mailbox.Mailbox", *(f"state.{service}" for service in backups.SERVICES)}

    def serves_all() -> bool:
        listed = host.attempt("qmesh services -o json").stdout
        return all(f'"{service}"' in listed for service in wanted)

    wait("the new nodes serve", serves_all)
    host.ask(f"restore {backups.latest()}")
    host.run(f"qmesh policy diff {POLICY}")
    start(host, "front", GATEWAY)
    enter(host.name)
    wait("the new gateway listens", lambda: accepts(GATEWAY_PORT))
    check_counters(Ledger(output()))
    check_books()


def start(host: Host, kind: str, command: str, **settings: str) -> None:
    name = f"{kind}-{host.name}"
    environment = os.environ | settings | {"QMESH_NAME": name}
    spawn(output() / f"{name}.log", *host.command(command), env=environment)


def check_counters(ledger: Ledger) -> None:
    """Each has all that was confirmed before the backup, and nothing that was sent after it."""
    backup = ledger.select("backup", "written")[-1]
    began = backup.time - backup.value["seconds"]
    for workload, kind in COUNTERS.items():
        for key in map(str, range(KEYS)):
            least = highest_confirmed(ledger, workload, key, began)
            # Each client may have one increment under way.
            most = highest_confirmed(ledger, workload, key, backup.time) + len(kind.hosts)
            found = kind(SUBJECT, "r").add(key, SUBJECT) - 1
            assert least <= found <= most, f"{workload}: {key} is {found}, not {least} to {most}"


def highest_confirmed(ledger: Ledger, workload: str, key: str, time: float) -> int:
    earlier = (entry.value.split("=") for entry in ledger.select("confirmed", workload) if entry.time < time)
    return max((int(value) for counter, value in earlier if counter == key), default=0)


def check_books() -> None:
    """The restored outboxes and workflow runs finish what was under way."""
    client = Transfers(SUBJECT, "r")
    client.await_exact_balances()
    accounts = [f"{role}-{host}" for role in ("payer", "payee") for host in client.hosts]

    def balances() -> list[int]:
        return [statement(client, account)["cents"] for account in accounts]

    wait_for_value("the payments balance", balances, lambda cents: sum(cents) == 0, seconds=60, interval=1)
