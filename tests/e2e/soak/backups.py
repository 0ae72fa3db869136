"""Backups under load. Each is complete, or fails and names what is missing."""

import json
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.soak.cluster import Cluster
from e2e.soak.ledger import output, record, reporting

SERVICES = {
    "bank.Account",
    "bank.Teller",
    "replica.DocumentOwner",
    "replica.MapOwner",
    "soak.Account",
    "soak.Pay",
    "soak.Tally",
    "test.Counter",
    "test.List",
    "test.Order",
    "test.Shipment",
    "test.Stock",
}
# The manual says to repeat a backup during which a mailbox instance takes over messages.
ATTEMPTS = 3
NO_NODE_REACHABLE = 3


def latest() -> Path:
    """The directory of the last complete backup."""
    return output() / "backup"


def take(cluster: Cluster) -> None:
    """Without a fault, a backup must succeed."""
    assert any(attempt(cluster) for _ in range(ATTEMPTS)), f"{ATTEMPTS} backups in a row have failed"


@contextmanager
def meanwhile(cluster: Cluster) -> Iterator[None]:
    """Attempts a backup during a fault."""

    def work() -> None:
        time.sleep(1)
        with reporting("backup"):
            attempt(cluster)

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        yield
    finally:
        thread.join()


def attempt(cluster: Cluster) -> bool:
    """Returns whether the backup was written."""
    directory = output() / "next-backup"
    began = time.monotonic()
    done = cluster.attempt(f"backup {directory}")
    if done.returncode != 0:
        record("backup", "refused", done.stderr)
        assert not directory.exists(), f"a failed backup has left its directory: {done.stderr}"
        assert is_explained(cluster, done.stderr), f"a failed backup names nothing: {done.stderr}"
        return False
    seconds = time.monotonic() - began
    manifest = json.loads(done.stdout)
    if latest().exists():
        shutil.rmtree(latest())
    directory.rename(latest())
    record("backup", "written", {"seconds": round(seconds, 3), "held_ms": manifest["held_ms"]})
    missing = SERVICES - set(manifest["services"])
    assert not missing, f"the backup silently lacks {sorted(missing)}"
    assert manifest.get("messages") is not None, "the backup silently lacks the mailboxes"
    assert manifest["has_policy"], "the backup silently lacks the policy"
    return True


def is_explained(cluster: Cluster, errors: str) -> bool:
    error = json.loads(errors.splitlines()[-1])["error"]
    if error["exit"] == NO_NODE_REACHABLE:
        return True
    return any(name in error["message"] for name in (*cluster.nodes, *SERVICES, "mailbox"))
