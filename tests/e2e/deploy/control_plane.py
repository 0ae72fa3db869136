"""A Kubernetes control plane on loopback: etcd, the API server and the controller manager."""

import json
import os
import secrets
from functools import partial
from typing import Any

from e2e.support import waiting
from e2e.support.processes import Processes, attempt, run

PATIENCE = 300
Object = dict[str, Any]

wait = partial(waiting.wait, seconds=PATIENCE, interval=1)


def start(processes: Processes) -> None:
    """Starts the control plane, and points kubectl at it."""
    folder, token = processes.folder, secrets.token_hex()
    (folder / "tokens").write_text(f"{token},admin,1,system:masters\n")
    os.environ.update(KUBECONFIG=f"{folder}/kubeconfig", KUBECACHEDIR=f"{folder}/cache")
    run("openssl", "genrsa", "-out", f"{folder}/accounts.key", "2048")
    processes.start("etcd", "etcd", "--unsafe-no-fsync", "--log-level=error")
    processes.start(
        "api-server",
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
    wait("the API server", lambda: attempt("kubectl", "get", "--raw=/readyz", timeout=PATIENCE).returncode == 0)
    processes.start(
        "controllers",
        "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        "--leader-elect=false",
        "--secure-port=0",
        "--controllers=statefulset,serviceaccount,disruption,garbagecollector",
    )
    wait("the controllers", lambda: objects("serviceaccounts"))


def objects(kind: str) -> dict[str, Object]:
    """The objects of one kind in the default namespace, by name."""
    items = json.loads(kubectl("get", kind, "--output=json"))["items"]
    return {item["metadata"]["name"]: item for item in items}


def kubectl(*arguments: str, stdin: str = "") -> str:
    return run("kubectl", *arguments, stdin=stdin.encode(), timeout=PATIENCE)
