"""A Kubernetes control plane on loopback: etcd, the API server and the controller manager.

The processes end with the caller's PID namespace.
"""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from failures import check

PATIENCE = 300
Object = dict[str, Any]


def start(folder: Path) -> None:
    """Starts the control plane with its files and logs in `folder`, and points kubectl at it."""
    token = secrets.token_hex()
    (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
    os.environ.update(KUBECONFIG=f"{folder}/kubeconfig", KUBECACHEDIR=f"{folder}/cache")
    run("openssl", "genrsa", "-out", f"{folder}/accounts.key", "2048")
    spawn(folder, "etcd", "--unsafe-no-fsync", "--log-level=error")
    spawn(
        folder,
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--cert-dir=.",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--token-auth-file=tokens",
        "--service-account-issuer=test",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    )
    authority = f"--certificate-authority={folder}/apiserver.crt"
    kubectl("config", "set-cluster", "test", "--server=https://127.0.0.1:6443", authority)
    kubectl("config", "set-credentials", "admin", f"--token={token}")
    kubectl("config", "set-context", "test", "--cluster=test", "--user=admin")
    kubectl("config", "use-context", "test")
    wait("the API server", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    spawn(
        folder,
        "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        "--leader-elect=false",
        "--secure-port=0",
        "--controllers=statefulset,serviceaccount,disruption,garbagecollector",
    )
    wait("the controllers", lambda: objects("serviceaccounts"))


def spawn(folder: Path, *command: str) -> subprocess.Popen[bytes]:
    with open(folder / f"{command[0]}.log", "w") as log:
        return subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)


def objects(kind: str) -> dict[str, Object]:
    """The objects of one kind in the default namespace, by name."""
    items = json.loads(kubectl("get", kind, "--output=json"))["items"]
    return {item["metadata"]["name"]: item for item in items}


def kubectl(*arguments: str, stdin: str = "") -> str:
    return run("kubectl", *arguments, stdin=stdin)


def run(*command: str, stdin: str = "") -> str:
    ended = attempt(*command, stdin=stdin)
    check(ended.returncode == 0, f"{' '.join(command)}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def attempt(*command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=PATIENCE)


def wait(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not is_done():
        check(time.monotonic() < deadline, f"{what}: not within {PATIENCE} s")
        time.sleep(1)
