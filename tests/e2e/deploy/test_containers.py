"""Runs the containers of docker-compose.yml: they discover each other, respond, drain, are partitioned and recover.

The binary and the root file system of `.ci/run base` are turned into images, so nothing is pulled. Requires root, cargo, dockerd,
docker with BuildKit, docker-compose and iproute2. Docker runs in the test's namespaces with its own directory, so everything that
it creates goes away with the test.
"""

import json
import os
import shlex
import subprocess
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from e2e.support import processes, waiting
from e2e.support.isolation import is_isolated
from e2e.support.paths import QMESH, ROOT, TARGET
from e2e.support.processes import Processes, attempt, stop

pytestmark = pytest.mark.isolated

NODES = ["lobby", "hall", "attic", "load"]
# For each third-party service, its files in examples/deploy and their paths in its container.
MONITORING = {
    "collector": {"collector.yaml": "/configuration/collector.yaml"},
    "prometheus": {
        "prometheus.yml": "/configuration/prometheus.yml",
        "alerts.yml": "/configuration/alerts.yml",
    },
    "grafana": {
        "grafana/sources.yaml": "$GF_PATHS_PROVISIONING/datasources/sources.yaml",
        "grafana/folders.yaml": "$GF_PATHS_PROVISIONING/dashboards/folders.yaml",
        "grafana/dashboards/mesh.json": "$GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH",
    },
}

run = partial(processes.run, timeout=180)
wait = partial(waiting.seconds_until, seconds=60, interval=0.2)


class Docker:
    """A private Docker daemon, and commands to it."""

    def __init__(self, running: Processes, folder: str) -> None:
        assert is_isolated(), "dockerd would change this machine's network"
        self.host = f"unix://{folder}/docker.sock"
        os.environ.update(DOCKER_HOST=self.host, DOCKER_BUILDKIT="1", COMPOSE_PROJECT_NAME="qmesh-test")
        # If several clients are installed, use Debian's, which has BuildKit without a plugin.
        self.client = "/usr/bin/docker" if os.path.exists("/usr/bin/docker") else "docker"
        command = ["dockerd", "--bridge=none", "--host", self.host, "--data-root", f"{folder}/data"]
        command += ["--exec-root", f"{folder}/exec", "--pidfile", f"{folder}/pid"]
        self.daemon = running.start("dockerd", *command)
        wait("dockerd", self.answers)

    def answers(self) -> bool:
        assert self.daemon.poll() is None, "dockerd does not run here"
        return attempt(self.client, "version", timeout=30).returncode == 0

    def __call__(self, *arguments: str) -> str:
        return run(self.client, *arguments, cwd=ROOT)

    def compose(self, *arguments: str) -> str:
        return run("docker-compose", *arguments, cwd=ROOT)

    def image(self, name: str, folder: str, *members: str) -> None:
        """Creates an image from the contents of a directory."""
        archive = shlex.join(["tar", "-C", folder, "-c", *members])
        run("bash", "-o", "pipefail", "-c", f"{archive} | {self.client} import - {name}")

    def container(self, service: str) -> str:
        (found,) = self("ps", "-aq", "--filter", f"label=com.docker.compose.service={service}").split()
        return found

    def about(self, service: str, what: str) -> str:
        return self("inspect", "--format", f"{{{{{what}}}}}", self.container(service)).strip()

    def all_healthy(self) -> bool:
        return all(self.about(node, ".State.Health.Status") == "healthy" for node in NODES)

    def client_says(self, *arguments: str, code: int = 0) -> Any:
        """Runs a CLI client in its own container, and returns its output."""
        command = ["docker-compose", "run", "--rm", "-T", "client", *arguments, "--output=json"]
        ended = attempt(*command, cwd=ROOT)
        assert ended.returncode == code, f"client {arguments}: exit code {ended.returncode}: {ended.stderr}"
        return json.loads(ended.stdout) if code == 0 else None

    def probe_says(self, node: str, *arguments: str) -> Any:
        """Returns the output of a node's own probe. It starts no container, so it is fast enough for polling."""
        at = ["--cert=/secrets/probe.pem", "--node=quic://127.0.0.1:4433", "--output=json"]
        return json.loads(self("exec", self.container(node), "qmesh", *arguments, *at))

    def end(self) -> None:
        assert stop(self.daemon) == 0, "dockerd does not end in order"


@pytest.fixture
def folder() -> Iterator[str]:
    # Docker leaves mounts in its directory.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        yield name


@pytest.fixture
def docker(folder: str) -> Iterator[Docker]:
    with Processes() as running:
        docker = Docker(running, folder)
        yield docker
        docker.end()


def build(docker: Docker, folder: str) -> None:
    """Builds the image from the same Dockerfile that users use."""
    os.makedirs(f"{folder}/binary")
    run("strip", "-o", f"{folder}/binary/qmesh", QMESH)
    docker.image("qmesh-base", str(TARGET / "base"), ".")
    docker.image("qmesh-binary", f"{folder}/binary", "qmesh")
    files = ["--file", "examples/deploy/Dockerfile", "--tag", "qmesh:dev"]
    docker("build", "--build-arg", "BASE=qmesh-base", "--build-arg", "BINARY=qmesh-binary", *files, ".")


def test_the_workspace_is_whole(docker: Docker, folder: str) -> None:
    """Docker's build context contains every member of the workspace."""
    with open(f"{folder}/Dockerfile", "w") as file:
        file.write("FROM scratch\nCOPY . .\n")
    run("cp", f"{ROOT}/examples/deploy/Dockerfile.dockerignore", folder)
    docker("build", "--file", f"{folder}/Dockerfile", "--output", f"{folder}/sources", ".")
    run("cargo", "metadata", "--no-deps", "--offline", "--format-version=1", cwd=Path(folder, "sources"))


def use_a_private_checkout(folder: str) -> None:
    """Points Compose at files that only another user may read, as after a clone with umask 077."""
    checkout = f"{folder}/checkout"
    os.mkdir(checkout)
    run("cp", "--recursive", "--parents", "docker-compose.yml", "examples/deploy", checkout, cwd=ROOT)
    run("chmod", "--recursive", "go=", checkout)
    run("chown", "--recursive", "1000:1000", checkout)
    substitutes = {service: {"image": "qmesh-base", "user": "nobody"} for service in MONITORING}
    with open(f"{folder}/substitutes.json", "w") as file:
        json.dump({"services": substitutes}, file)
    os.environ["COMPOSE_FILE"] = f"{checkout}/docker-compose.yml:{folder}/substitutes.json"


def monitoring_reads_its_files(docker: Docker) -> None:
    """The third-party containers, which do not run as root, can read their configuration."""
    docker.compose("run", "--rm", "--no-deps", "-T", "configuration")
    for service, files in MONITORING.items():
        script = f"cat {' '.join(files.values())}"
        seen = docker.compose("run", "--rm", "--no-deps", "-T", service, "sh", "-c", script)
        assert seen == run("cat", *files, cwd=ROOT / "examples/deploy"), f"{service} reads other files"


def they_are_locked_in(docker: Docker) -> None:
    """Tries each action that a node must not be able to perform."""
    for node in NODES:
        inside = partial(docker.compose, "exec", "-T", node)
        assert inside("id", "-u").strip() == "10001", f"{node} is another user"
        assert inside("stat", "-c", "%a %u", f"/secrets/{node}.key.pem").split() == ["600", "10001"], f"the key of {node}"
        seen = sorted(inside("ls", "/secrets").split())
        own = [f"{name}{end}" for name in [node, "probe"] for end in (".key.pem", ".pem")]
        assert seen == sorted([*own, "authority.pem"]), f"{node} sees {seen}"
        tried = ["sh", "-c", "! touch /secrets/x /usr/x 2>/dev/null && touch /data/x"]
        docker.compose("exec", "-T", node, *tried)
        powers = inside("grep", "CapEff", "/proc/1/status").split()[1]
        assert int(powers, 16) == 0, f"{node} has the capabilities {powers}"


def they_find_each_other(docker: Docker) -> None:
    nodes = docker.client_says("nodes")
    seen = {node["name"]: (node["state"], sorted(node["services"])) for node in nodes}
    expected = {"lobby": ["echo.Echo"], "hall": ["clock.Clock", "echo.Echo"], "attic": ["clock.Clock"], "load": []}
    assert seen == {name: ("ready", services) for name, services in expected.items()}, f"the mesh is {seen}"
    said = docker.client_says("call", "echo.Echo/Say", '{"text":"hello"}')
    assert said == "hello", f"the echo says {said}"
    asked = docker.client_says("call", "clock.Clock/Now")
    assert asked["node"] in ("hall", "attic"), f"lobby reaches the clock of {asked}"
    # A container has only its own certificate.
    docker.client_says("nodes", "--cert=/secrets/none.pem", code=1)


def ends_of_load(docker: Docker) -> dict[str, Any]:
    """Stops the load and reads the outcomes of its calls."""
    docker.compose("stop", "load")
    code = docker.about("load", ".State.ExitCode")
    # Its log goes to standard error.
    ends: dict[str, Any] = json.loads(docker("logs", docker.container("load")).splitlines()[-1])
    assert code == ("0" if ends["failed"] == 0 else "1"), f"the load ended with {code}: {ends}"
    return ends


def restart_load(docker: Docker) -> None:
    docker.compose("start", "load")
    wait("a load", lambda: docker.about("load", ".State.Health.Status") == "healthy")


def one_drains(docker: Docker) -> dict[str, Any]:
    """A node is stopped with calls in flight, and none fails: neither the load's calls nor a CLI client's long call."""
    command = ["docker-compose", "run", "--rm", "-T", "client", "call", "clock.Clock/Wait", '{"millis":15000}']
    waits = subprocess.Popen([*command, "--node=quic://hall:4433", "--timeout=60s", "--output=json"], cwd=ROOT,
                             stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    # The load's calls are short; this one stays in flight.
    def depth() -> int:
        return max(actor["queue_depth"] or 0 for actor in docker.probe_says("hall", "tree"))

    wait("a call at work", lambda: all(depth() > 0 for _ in range(5)))
    assert waits.poll() is None, "the call at work has ended before the stop"
    began = time.monotonic()
    docker.compose("stop", "hall")
    took = time.monotonic() - began
    answer, error = waits.communicate(timeout=60)
    assert waits.returncode == 0 and json.loads(answer)["node"] == "hall", f"the call at work: {error}"
    assert docker.about("hall", ".State.ExitCode") == "0", f"hall ended with {docker.about('hall', '.State.ExitCode')}"
    assert took < 25, f"hall took {took:.1f} s to drain"
    assert docker.client_says("call", "clock.Clock/Now")["node"] == "attic", "only attic has a clock now"
    docker.compose("start", "hall")
    wait("hall again", docker.all_healthy)
    ends = ends_of_load(docker)
    assert ends["failed"] == 0, f"calls failed while hall drained: {ends}"
    return {"drain_s": round(took, 1), "answered": ends["answered"], "failed": 0}


def state_of(docker: Docker, node: str) -> str:
    known = {about["name"]: about for about in docker.probe_says("lobby", "nodes")}
    return known[node]["state"] if node in known and known[node]["connected"] else "away"


def one_is_cut_off(docker: Docker) -> dict[str, Any]:
    """A node loses its network and calls continue without it. It rejoins when it returns, even at a new address."""
    restart_load(docker)
    container, network = docker.container("attic"), "qmesh-test_mesh"

    def address() -> str:
        return docker.about("attic", f'(index .NetworkSettings.Networks "{network}").IPAddress')

    before = address()
    docker("network", "disconnect", network, container)
    # Another container takes its address in the meantime.
    squatter = docker("run", "--detach", "--network", network, "qmesh-base", "sleep", "600").strip()
    missed = wait("attic is missed", lambda: state_of(docker, "attic") == "away")
    for _ in range(5):
        assert docker.client_says("call", "clock.Clock/Now")["node"] == "hall", "hall's clock is the only one"
    assert docker.about("attic", ".State.Running") == "true", "attic runs on by itself"
    docker("network", "connect", "--alias", "attic", network, container)
    back = wait("attic is back", lambda: state_of(docker, "attic") == "ready")
    assert address() != before, f"attic is back at {before}"
    docker.client_says("call", "clock.Clock/Now", "--node=quic://attic:4433")
    docker("rm", "--force", squatter)
    wait("all are well", docker.all_healthy)
    ends = ends_of_load(docker)
    assert ends["answered"] > 0, f"the load: {ends}"
    return {"missed_s": round(missed, 1), "back_s": round(back, 1), **ends}


def they_are_renewed(docker: Docker) -> None:
    """Running `docker compose up` again renews the certificates for the same keys, while the nodes keep running."""

    def files(end: str) -> str:
        return docker.compose("exec", "-T", "lobby", "cat", f"/secrets/lobby{end}")

    key, certificate = files(".key.pem"), files(".pem")
    docker.compose("run", "--rm", "-T", "secrets")
    assert files(".key.pem") == key and files(".pem") != certificate, "lobby's key or certificate"
    wait("all are well", docker.all_healthy)


def they_remember(docker: Docker, folder: str) -> None:
    """A policy and a revocation outlast all containers."""
    with open(f"{folder}/policy.toml", "w") as file:
        file.write("# Lasts.\n")
    operator = ["run", "--rm", "--user=0", "--network=qmesh-test_mesh", "--volume=qmesh-test_authority:/ca"]
    operator += [f"--volume={folder}/policy.toml:/policy.toml", "qmesh:dev"]
    for command in (["policy", "apply", "/policy.toml"], ["ca", "revoke", "client", "--client"]):
        docker(*operator, *command, "--dir=/ca", "--node=quic://lobby:4433")
    docker.compose("down")
    docker.compose("up", "--detach", "--no-build", "lobby")
    wait("lobby again", lambda: docker.about("lobby", ".State.Health.Status") == "healthy")
    assert "Lasts" in docker.probe_says("lobby", "policy", "status")["source"], "the policy is lost"
    docker.client_says("nodes", code=3)


def test_the_containers_through_their_life(docker: Docker, folder: str) -> None:
    """Each step needs the state that the previous one leaves."""
    began = time.monotonic()
    use_a_private_checkout(folder)
    try:
        docker.compose("config", "--quiet")
        build(docker, folder)
        docker.compose("up", "--detach", "--no-build", *NODES)
        wait("healthy containers", docker.all_healthy)
        figures: dict[str, Any] = {"up_s": round(time.monotonic() - began, 1)}
        monitoring_reads_its_files(docker)
        they_are_locked_in(docker)
        they_find_each_other(docker)
        they_are_renewed(docker)
        figures["drain"] = one_drains(docker)
        figures["cut"] = one_is_cut_off(docker)
        they_remember(docker, folder)
    except BaseException:
        # A failure here must not mask an earlier failure.
        subprocess.run(["docker-compose", "logs", "--no-color", "--tail=20"], cwd=ROOT, check=False)
        subprocess.run(["docker-compose", "down", "--volumes", "--timeout=5"], cwd=ROOT, check=False)
        raise
    docker.compose("down", "--volumes", "--timeout=5")
    print(f"containers: {json.dumps(figures)}")
