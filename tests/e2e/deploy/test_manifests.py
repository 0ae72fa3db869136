"""Statically checks the files in examples/deploy, without deploying them.

Requires the package `kubernetes-validate` (the Kubernetes schemas), `promtool`, `systemd-analyze` and
`docker-compose`.
"""

import glob
import os
import re
import tempfile
from functools import partial
from typing import Any

import kubernetes_validate
import pytest
import yaml

from e2e.support import processes
from e2e.support.paths import QMESH, ROOT
from e2e.support.processes import attempt

DEPLOY = os.path.join(ROOT, "examples/deploy")
KUBERNETES = "1.37"
MANIFESTS = sorted(glob.glob(f"{DEPLOY}/kubernetes/*.yaml"))
DROP_IN = "examples/deploy/systemd/mailboxes.conf"

run = partial(processes.run, cwd=ROOT, timeout=60)
each_manifest = pytest.mark.parametrize("manifest", MANIFESTS, ids=os.path.basename)


def read(*path: str) -> str:
    with open(os.path.join(ROOT, *path)) as file:
        return file.read()


def test_compose() -> None:
    """Validates the file with Docker, then checks this repository's additional guarantees."""
    run("docker-compose", "config", "--quiet")
    text = read("docker-compose.yml")
    for name, service in yaml.safe_load(text)["services"].items():
        pinned = service["image"] == "qmesh:dev" or re.fullmatch(r"[\w./-]+:v?\d[\w.]+@sha256:[0-9a-f]{64}", service["image"])
        assert pinned, f"{name}: {service['image']} is not pinned"
        assert service["read_only"] and service["cap_drop"] == ["ALL"], f"{name} may write, or has powers"
        for port in service.get("ports", []):
            host, published, _ = port.split(":")
            assert host == "127.0.0.1", f"{name}: {port} is open to all"
            assert re.search(rf"^#   {published} ", text, re.MULTILINE), f"the head of the file does not name {published}"
        for volume in service.get("volumes", []):
            source = volume.split(":")[0]
            assert not source.startswith(".") or os.path.exists(os.path.join(ROOT, source)), f"{name}: there is no {source}"


def test_one_service_builds() -> None:
    """Concurrent builds of one tag collide, and a pull of it would fetch somebody else's image."""
    services = yaml.safe_load(read("docker-compose.yml"))["services"]
    builders = [name for name, service in services.items() if "build" in service]
    assert len(builders) == 1, f"{builders} all build the image"
    for name, service in services.items():
        if service["image"] == "qmesh:dev":
            assert service.get("pull_policy") == "never", f"{name} may pull the image"
            is_built = builders[0] in [name, *service.get("depends_on", [])]
            assert is_built or "profiles" in service, f"{name} may start before the image is built"


def test_any_checkout_is_readable() -> None:
    """No container depends on the owner, the mode or the SELinux label of a file in the checkout."""
    for name, service in yaml.safe_load(read("docker-compose.yml"))["services"].items():
        reads_any_file = service.get("user") == "0:0" and "DAC_OVERRIDE" in service.get("cap_add", [])
        for volume in service.get("volumes", []):
            if volume.startswith("."):
                assert reads_any_file, f"{name} cannot read {volume} after a checkout with umask 077"
                assert volume.endswith(":ro,z"), f"{name}: {volume} needs the options ro and z"
            elif volume == "configuration:/configuration:ro":
                condition = service["depends_on"]["configuration"]["condition"]
                assert condition == "service_completed_successfully", f"{name} does not wait for its files"


def test_dockerfile() -> None:
    """Base images are pinned, and nothing runs as root."""
    text = read("examples/deploy/Dockerfile")
    for base in re.findall(r"^ARG (?:RUST|BASE)=(.*)$", text, re.MULTILINE):
        assert re.fullmatch(r"[\w.-]+:[\w.-]+@sha256:[0-9a-f]{64}", base), f"{base} is not pinned"
    assert re.findall(r"^USER (.*)$", text, re.MULTILINE) == ["10001:10001"], "the user of the image"


def test_collector() -> None:
    """Every component that a pipeline names is defined, and every defined component is in a pipeline."""
    file = yaml.safe_load(read("examples/deploy/collector.yaml"))
    for kind in ("receivers", "processors", "exporters"):
        used = {name for pipeline in file["service"]["pipelines"].values() for name in pipeline.get(kind, [])}
        assert used == set(file[kind]), f"{kind} are {set(file[kind])}, the pipelines have {used}"


def test_grafana() -> None:
    """The dashboards query exactly the provisioned data sources."""
    sources = {source["uid"] for source in yaml.safe_load(read("examples/deploy/grafana/sources.yaml"))["datasources"]}
    for path in glob.glob(f"{DEPLOY}/grafana/dashboards/*.json"):
        asked = set(re.findall(r'"type": "prometheus",\s*"uid": "([^"]*)"', read(path)))
        assert asked == sources, f"{path} asks {asked} of {sources}"
    yaml.safe_load(read("examples/deploy/grafana/folders.yaml"))


def test_alerts() -> None:
    """Prometheus loads the rules, and each has a test in which it fires and one in which it does not."""
    run("promtool", "check", "config", "examples/deploy/prometheus.yml")
    run("promtool", "test", "rules", "tests/e2e/deploy/alerts.yml")
    (file,) = yaml.safe_load(read(DEPLOY, "prometheus.yml"))["rule_files"]
    tests = yaml.safe_load(read("tests/e2e/deploy/alerts.yml"))["tests"]
    tested = {(case["alertname"], "exp_alerts" in case) for test in tests for case in test["alert_rule_test"]}
    for name in re.findall(r"- alert: (\w+)", read(DEPLOY, file)):
        assert {(name, True), (name, False)} <= tested, f"{name} lacks a test"


@each_manifest
def test_kubernetes(manifest: str) -> None:
    """Validates each object against its schema, then checks that the references between objects resolve."""
    documents = {}
    for document in yaml.safe_load_all(read(manifest)):
        kubernetes_validate.validate(document, KUBERNETES, strict=True)
        documents[document["kind"]] = document["spec"]
    stateful, service = documents["StatefulSet"], documents["Service"]
    pod = stateful["template"]
    assert service["selector"] == pod["metadata"]["labels"] == stateful["selector"]["matchLabels"], "labels differ"
    (container,) = pod["spec"]["containers"]
    ports = {(port["containerPort"], port["protocol"]) for port in container["ports"]}
    assert ports == {(port["port"], port["protocol"]) for port in service["ports"]}, "ports differ"
    probed = {(probe["httpGet"]["path"], probe["httpGet"]["port"]) for probe in probes(container)}
    assert probed == {("/livez", "metrics"), ("/readyz", "metrics")}, f"the probes ask for {probed}"
    budget = {"maxUnavailable": 1, "selector": stateful["selector"]}
    assert documents.get("PodDisruptionBudget") == budget, f"{manifest} lets its pods be evicted together"
    containers = [container, *pod["spec"].get("initContainers", [])]
    mounts = [mount for member in containers for mount in member["volumeMounts"]]
    mounted = {mount["name"] for mount in mounts}
    claimed = {claim["metadata"]["name"] for claim in stateful.get("volumeClaimTemplates", [])}
    assert mounted == {volume["name"] for volume in pod["spec"]["volumes"]} | claimed, "volumes differ"
    for mount in mounts:
        assert not mount.keys() & {"subPath", "subPathExpr"}, f"{mount} empties when its source changes"
    (secret,) = (volume for volume in pod["spec"]["volumes"] if "secret" in volume)
    assert "items" not in secret["secret"], f"{manifest} omits the files of further pods, and revocations"
    sees_all_keys = any(mount["name"] == secret["name"] for mount in container["volumeMounts"])
    assert not sees_all_keys, f"{manifest} shows a node the keys of the others"


@each_manifest
def test_recipes_name_their_objects(manifest: str) -> None:
    """kubectl applies a command without a name to all objects of the kind."""
    for line in read(manifest).splitlines():
        if "kubectl" in line:
            assert line.startswith("#   "), f"test_recipes.py runs only indented commands, unlike: {line}"
            assert not re.search(r" (statefulset|pod)s?( |$)", line), f"write KIND/NAME in: {line}"


def test_systemd() -> None:
    """Validates the unit with systemd, substituting the local path of the binary."""
    unit = read("examples/deploy/systemd/qmesh.service").replace("/usr/local/bin/qmesh", str(QMESH))
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "qmesh.service")
        with open(path, "w") as file:
            file.write(unit)
        os.mkdir(f"{path}.d")
        with open(f"{path}.d/mailboxes.conf", "w") as file:
            file.write(read(DROP_IN).replace("/usr/local/bin/qmesh", str(QMESH)))
        said = attempt("systemd-analyze", "verify", path, timeout=60)
        assert said.returncode == 0 and not said.stderr.strip(), f"systemd-analyze verify: {said.stderr}"
        run("systemd-analyze", "security", "--offline=true", "--threshold=20", path)


def test_state_lasts() -> None:
    """Every node has its data directory on a volume of its own, which outlasts its container and a reboot."""
    (data,) = re.findall(r"^ENV QMESH_DATA_DIR=(.*)$", read("examples/deploy/Dockerfile"), re.MULTILINE)
    for path in ["docker-compose.yml", *MANIFESTS, DROP_IN]:
        assert not re.search("data.dir\\b|state.store", read(path), re.IGNORECASE), f"{path} keeps state elsewhere"
    file = yaml.safe_load(read("docker-compose.yml"))
    for name, service in file["services"].items():
        if any(argument.startswith("--listen") for argument in service.get("command", [])):
            is_mounted = f"{name}-data:{data}" in service["volumes"] and "tmpfs" not in service
            assert is_mounted and file["volumes"][f"{name}-data"] == {}, f"{name} loses {data} when it stops"
    for manifest in MANIFESTS:
        for spec in (document["spec"] for document in yaml.safe_load_all(read(manifest)) if "template" in document["spec"]):
            claimed = [{"name": claim["metadata"]["name"], "mountPath": data} for claim in spec.get("volumeClaimTemplates", [])]
            for container in spec["template"]["spec"]["containers"]:
                assert any(mount in claimed for mount in container["volumeMounts"]), f"{manifest} loses {data} with a pod"
    unit = set(read("examples/deploy/systemd/qmesh.service").splitlines())
    assert {"Environment=QMESH_DATA_DIR=%S/qmesh", "StateDirectory=qmesh"} <= unit, "the unit loses its data directory"


def test_commands() -> None:
    """qmesh accepts every qmesh command line in these files."""
    lines = [container["args"] for container in stateful_containers()]
    file = yaml.safe_load(read("docker-compose.yml"))
    services = [service for service in file["services"].values() if service["image"] == "qmesh:dev"]
    lines += [service["command"] for service in services if "entrypoint" not in service and "command" in service]
    lines += [service["healthcheck"]["test"][2:] for service in services if "test" in service.get("healthcheck", {})]
    lines += [line.split() for line in re.findall(r"^ExecStart=\S+ (.*)$", read(DROP_IN), re.MULTILINE)]
    for line in lines:
        # `--help` takes effect only if everything else parsed. Values are not validated; the end-to-end tests cover them.
        flags = [argument.split("=")[0] for argument in line if argument.startswith("--")]
        said = run(QMESH, *line[: 2 if line[0] == "mailbox" else 1], "--help")
        unknown = [flag for flag in flags if not re.search(rf"{flag}\b", said)]
        assert not unknown, f"qmesh {line[0]} knows no {unknown}"


def stateful_containers() -> list[dict[str, Any]]:
    documents = [document for manifest in MANIFESTS for document in yaml.safe_load_all(read(manifest))]
    pods = [document["spec"]["template"] for document in documents if document["kind"] == "StatefulSet"]
    return [container for pod in pods for container in pod["spec"]["containers"]]


def probes(container: dict[str, Any]) -> list[dict[str, Any]]:
    return [probe for name, probe in container.items() if name.endswith("Probe")]
