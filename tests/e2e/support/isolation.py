"""Private namespaces, which have no route to the outside. They need root."""

import ctypes
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from e2e.support.paths import PYTHONPATH
from e2e.support.processes import run

CLONE_NEWNET = 0x40000000
# The variable that holds the mount namespace which an isolated process has left.
OUTSIDE = "E2E_OUTER_NAMESPACE"


@contextmanager
def private_network() -> Iterator[None]:
    """Moves this thread into a network with only a loopback interface. New threads and processes inherit it."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as outer:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "cannot create a network namespace, which needs root")
        try:
            run("ip", "link", "set", "lo", "up")
            yield
        finally:
            if libc.setns(outer.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "cannot return from the network namespace")


def isolated(*command: str) -> list[str]:
    """Wraps a command in private network, mount, IPC and PID namespaces, with the loopback interface up.

    All their processes end with the command, or with its parent.
    """
    variables = ["env", f"{OUTSIDE}={mount_namespace()}", f"PYTHONPATH={PYTHONPATH}"]
    guard = ["setpriv", "--pdeathsig", "KILL"]
    unshare = [
        "unshare",
        "--net",
        "--mount",
        "--ipc",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "--",
    ]
    # The shell is the first process, and reaps orphans: PostgreSQL does not start beside its own zombie.
    shell = ["sh", "-c", 'ip link set lo up && "$@"; exit', "sh"]
    return [*variables, *guard, *unshare, *shell, *command]


def is_isolated() -> bool:
    """Whether this process runs under `isolated`."""
    return os.environ.get(OUTSIDE, mount_namespace()) != mount_namespace()


def isolate_program() -> None:
    """Starts this program again under `isolated`, unless it already runs there."""
    if not is_isolated():
        command = isolated(sys.executable, *sys.orig_argv[1:])
        os.execvp(command[0], command)


def mount_namespace() -> str:
    return os.readlink("/proc/self/ns/mnt")
