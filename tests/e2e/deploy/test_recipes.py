"""Runs the commands in the headers of the Kubernetes manifests against a real API server.

Requires etcd, kube-apiserver, kube-controller-manager, kubectl, dnsmasq, openssl and iproute2.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import chdir
from pathlib import Path
from typing import Any

import pytest

from e2e.deploy import control_plane
from e2e.deploy.control_plane import PATIENCE, kubectl, objects
from e2e.deploy.kubelet import Kubelet
from e2e.support.paths import QMESH, RELEASE, ROOT
from e2e.support.processes import Processes, attempt, run, spawn

pytestmark = [pytest.mark.isolated, pytest.mark.long]

EXAMPLES = "examples/deploy/kubernetes"
# By StatefulSet.
MANIFESTS = {"qmesh": "qmesh.yaml", "mail": "mailboxes.yaml"}
SECRETS = {"qmesh": Path("secrets"), "mail": Path("mail-secrets")}
# A paragraph, whose first word names the recipe, and its indented commands.
RECIPE = re.compile(r"^# (\w+).*\n(?:# \S.*\n)*#\n((?:#   .*\n)+)", re.MULTILINE)
# Enough that every instance owns some.
MAILBOXES = [f"box-{number}" for number in range(20)]


class Operator:
    """Follows the recipes in the current directory."""

    def __init__(self, processes: Processes) -> None:
        self.kubelet = Kubelet(processes)
        self.log = processes.log("recipe")
        self.remaining = {
            (workload, name): re.sub(r"(?m)^#   ", "", commands)
            for workload, manifest in MANIFESTS.items()
            for name, commands in RECIPE.findall(Path(manifest).read_text())
        }

    def follow(self, workload: str, name: str) -> None:
        """Runs a recipe, which must change no other StatefulSet, and waits until all pods are members."""
        what = f"the recipe '{name}' of {MANIFESTS[workload]}"
        assert (workload, name) in self.remaining, f"{what} is missing"
        before = objects("statefulsets")
        self.log.write_text("")
        shell = spawn(self.log, "bash", "-exo", "pipefail", "-c", self.remaining.pop((workload, name)))
        self.wait(what, lambda: shell.poll() is not None)
        for other, after in objects("statefulsets").items():
            assert other == workload or after["spec"] == before[other]["spec"], f"{what} changes {other}"
        assert shell.returncode == 0 and "Warning" not in self.log.read_text(), f"{what} fails or warns"
        self.wait(f"the pods after {what}", is_rolled_out)
        self.wait(f"one mesh after {what}", lambda: self.members() == set(self.kubelet.pods))
        print(f"recipes: {what} has run", flush=True)

    def wait(self, what: str, is_done: Callable[[], object]) -> None:
        def step() -> object:
            self.kubelet.sync()
            return is_done()

        control_plane.wait(what, step)

    def members(self) -> set[str]:
        return {node["name"] for node in self.qmesh("nodes") if node["state"] == "ready"}

    def qmesh(self, *arguments: str) -> Any:
        node = f"--node=quic://{self.kubelet.pods['qmesh-0'].address}:4433"
        return json.loads(run("qmesh", *arguments, node, "--output=json", timeout=PATIENCE))


@pytest.fixture
def operator() -> Iterator[Operator]:
    with Processes() as processes:
        prepare(processes)
        yield Operator(processes)


def test_the_recipes_run_in_turn(operator: Operator) -> None:
    they_are_installed(operator)
    for workload in MANIFESTS:
        one_is_evicted_at_a_time(operator, workload)
    for workload in MANIFESTS:
        one_is_added(operator, workload)
    they_are_renewed(operator)
    operator.follow("mail", "Remove")
    assert "mail-2" not in operator.kubelet.pods, "mail-2 still runs"
    no_message_is_lost(operator)
    assert not operator.remaining, f"no test runs {list(operator.remaining)}"
    # The recipes leave nothing that the next `apply` would undo.
    kubectl("diff", "--filename=.")
    the_release_is_upgraded()


def prepare(processes: Processes) -> None:
    """Starts a cluster with the strictest Pod Security level, and with somebody else's StatefulSet."""
    os.umask(0o022)
    folder = processes.folder
    (folder / "image").mkdir()
    run("install", QMESH, f"{folder}/image/qmesh")
    os.environ["PATH"] = f"{folder}/image:{os.environ['PATH']}"
    examples = shutil.copytree(ROOT / EXAMPLES, folder / "operator")
    processes.stack.enter_context(chdir(examples))
    control_plane.start(processes)
    labels = {"app": "database"}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "server", "image": "database"}]}}
    spec = {"replicas": 0, "selector": {"matchLabels": labels}, "template": pod}
    database = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "database"}}
    kubectl("create", "--filename=-", stdin=json.dumps({**database, "spec": spec}))
    kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")


def they_are_installed(operator: Operator) -> None:
    kubectl("apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=.")
    for workload in MANIFESTS:
        operator.follow(workload, "Install")
    for mailbox in MAILBOXES:
        operator.qmesh("mailbox", "send", mailbox, "hello")
    no_message_is_lost(operator)


def one_is_evicted_at_a_time(operator: Operator, workload: str) -> None:
    def evict(pod: str) -> subprocess.CompletedProcess[str]:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/default/pods/{pod}/eviction"
        return attempt("kubectl", "create", "--raw", path, "--filename=-", stdin=eviction.encode(), timeout=PATIENCE)

    operator.wait("the first eviction", lambda: evict(f"{workload}-0").returncode == 0)
    refusal = evict(f"{workload}-1").stderr
    assert "disruption budget" in refusal, f"two pods of {workload} are evicted together: {refusal}"
    operator.wait("the evicted pod", is_rolled_out)


def one_is_added(operator: Operator, workload: str) -> None:
    """A pod without a certificate says what it needs, and starts after the recipe."""
    pods = operator.kubelet.pods
    replicas = objects("statefulsets")[workload]["spec"]["replicas"]
    added = f"{workload}-{replicas}"
    kubectl("scale", f"statefulset/{workload}", f"--replicas={replicas + 1}")
    advice = f"add a certificate for {added} to the Secret {workload}-certificates"
    operator.wait(f"the advice of {added}", lambda: added in pods and advice in pods[added].log.read_text())
    before = dict(pods)
    operator.follow(workload, "Add")
    assert pods == before, f"adding {added} restarts or removes pods"
    no_message_is_lost(operator)


def they_are_renewed(operator: Operator) -> None:
    """Each pod, also an added one, gets a new certificate and the revocations, and no other pod's key."""
    pods = operator.kubelet.pods
    run("qmesh", "ca", "issue", "stolen")
    operator.qmesh("ca", "revoke", "stolen")
    before = {name: pod.files("/secrets") for name, pod in pods.items()}
    for workload in MANIFESTS:
        operator.follow(workload, "Renew")
        for key in objects("secrets")[f"{workload}-certificates"]["data"]:
            assert key.startswith(workload) or ".key." not in key, f"the Secret of {workload} has {key}"
    for name, pod in pods.items():
        issued = SECRETS[pod.labels["app"]]
        (revocations,) = issued.glob("revoked-*.txt")
        own = [f"{name}.pem", f"{name}.key.pem", "authority.pem", revocations.name]
        seen = pod.files("/secrets")
        assert seen == {file: (issued / file).read_bytes() for file in own}, f"{name} has {list(seen)}"
        assert seen[f"{name}.pem"] != before[name][f"{name}.pem"], f"{name} has its old certificate"
    no_message_is_lost(operator)


def the_release_is_upgraded() -> None:
    """The API server accepts the manifests over released ones, although most fields are immutable."""
    kubectl("create", "namespace", "released")
    kubectl("config", "set-context", "--current", "--namespace=released")
    for manifest in MANIFESTS.values():
        released = run("git", "-C", str(ROOT), "show", f"{RELEASE}:{EXAMPLES}/{manifest}")
        kubectl("apply", "--filename=-", stdin=released)
    kubectl("apply", "--warnings-as-errors", f"--filename={ROOT / EXAMPLES}")


def no_message_is_lost(operator: Operator) -> None:
    for mailbox in MAILBOXES:
        message = operator.qmesh("mailbox", "peek", mailbox, f"--as={mailbox}")
        assert message["payload"]["text"] == "hello", f"{mailbox} has {message}"


def is_rolled_out() -> bool:
    if any("deletionTimestamp" in pod["metadata"] for pod in objects("pods").values()):
        return False
    for workload in objects("statefulsets").values():
        status = workload["status"]
        counts = {status.get(field, 0) for field in ["replicas", "readyReplicas", "updatedReplicas"]}
        is_current = status.get("observedGeneration") == workload["metadata"]["generation"]
        if not is_current or counts != {workload["spec"]["replicas"]}:
            return False
    return True
