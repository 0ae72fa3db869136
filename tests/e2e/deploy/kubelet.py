"""Stands in for the scheduler, the kubelet and the cluster's DNS, without a container runtime.

Each pod gets a network namespace. Its containers run in a chroot with the host's programs, as the pod's user,
with the command, environment and volumes that the API server has stored. Resource limits, seccomp, and the
liveness and startup probes are not applied.
"""

import base64
import http.client
import json
import os
import re
import shlex
import shutil
import signal
import time
from itertools import count
from pathlib import Path

from e2e.deploy.control_plane import PATIENCE, Object, kubectl, objects
from e2e.support.processes import Process, Processes, run, spawn

NETWORK = "10.244.0"
RESOLVER = f"""nameserver {NETWORK}.1
search default.svc.cluster.local svc.cluster.local cluster.local
options ndots:5
"""


class Kubelet:
    """Runs the pods of the default namespace. Their image consists of image/qmesh in the processes' folder."""

    def __init__(self, processes: Processes) -> None:
        self.folder = processes.folder
        self.pods: dict[str, Pod] = {}
        self.numbers = count(2)
        # `ip netns` keeps its names there.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "pods", "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{NETWORK}.1/24", "dev", "pods")
        run("ip", "link", "set", "pods", "up")
        zone = ["--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
        self.dns = processes.start("dns", "dnsmasq", "--no-daemon", *zone, f"--addn-hosts={self.folder}/hosts")

    def sync(self) -> None:
        """Brings each pod one step closer to what the API server asks for."""
        wanted = objects("pods")
        for name in wanted.keys() - self.pods.keys():
            binding = {"kind": "Binding", "metadata": {"name": name}, "target": {"name": "host"}}
            kubectl("create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", **binding}))
            self.pods[name] = Pod(wanted[name], self.folder, next(self.numbers))
            self.publish_addresses()
        for name, pod in list(self.pods.items()):
            if "deletionTimestamp" in wanted[name]["metadata"]:
                self.pods.pop(name).delete()
                self.publish_addresses()
            else:
                pod.sync()

    def publish_addresses(self) -> None:
        records = [
            f"{pod.address} {name}.default.svc.cluster.local\n"
            for name, service in objects("services").items()
            for pod in self.pods.values()
            if service["spec"]["clusterIP"] == "None"
            and service["spec"]["selector"].items() <= pod.labels.items()
        ]
        (self.folder / "hosts").write_text("".join(records))
        self.dns.send_signal(signal.SIGHUP)


class Pod:
    def __init__(self, stored: Object, folder: Path, number: int) -> None:
        self.name = stored["metadata"]["name"]
        self.labels = stored["metadata"]["labels"]
        self.spec = stored["spec"]
        (self.container,) = self.spec["containers"]
        self.folder = folder
        self.id = f"pod{number}"
        self.address = f"{NETWORK}.{number}"
        self.log = folder / f"{self.name}.log"
        self.process: Process | None = None
        self.is_ready = False
        run("ip", "netns", "add", self.id)
        run("ip", "link", "add", self.id, "type", "veth", "peer", "name", "eth0", "netns", self.id)
        run("ip", "link", "set", self.id, "master", "pods", "up")
        setup = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run("ip", "-netns", self.id, "-batch", "-", stdin=setup.encode())

    def sync(self) -> None:
        if self.process is None:
            self.start()
            return
        assert self.process.poll() is None, f"{self.name} has exited with {self.process.returncode}"
        if self.probe() != self.is_ready:
            self.is_ready = not self.is_ready
            since = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            condition = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": since}
            patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
            kubectl("patch", "pod", self.name, "--subresource=status", "--patch", patch)

    def delete(self) -> None:
        if self.process is not None:
            self.process.terminate()
            code = self.process.wait(self.spec["terminationGracePeriodSeconds"])
            assert code == 0, f"{self.name} has stopped with {code}"
        run("ip", "netns", "delete", self.id)
        kubectl("delete", "pod", self.name, "--force", "--wait=false")

    def files(self, directory: str) -> dict[str, bytes]:
        """The files that the running container sees in a directory."""
        assert self.process is not None, f"{self.name} has not started"
        seen = Path(f"/proc/{self.process.pid}/root{directory}")
        return {file.name: file.read_bytes() for file in seen.iterdir()}

    def start(self) -> None:
        """Leaves the pod pending if an init container fails."""
        volumes = {volume["name"]: self.prepare(volume) for volume in self.spec["volumes"]}
        for container in self.spec.get("initContainers", []):
            if self.spawn(container, volumes).wait(PATIENCE) != 0:
                return
        self.process = self.spawn(self.container, volumes)

    def prepare(self, volume: Object) -> Path:
        claim = volume.get("persistentVolumeClaim")
        path = self.folder / "volumes" / (claim["claimName"] if claim else f"{self.id}-{volume['name']}")
        path.mkdir(parents=True, exist_ok=True)
        if "secret" in volume:
            write_secret(volume["secret"], path)
        else:
            run("chmod", "--recursive", "g+rwX,o=", str(path))
        run("chgrp", "--recursive", str(self.spec["securityContext"]["fsGroup"]), str(path))
        return path

    def spawn(self, container: Object, volumes: dict[str, Path]) -> Process:
        variables = self.environment(container)

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)

        root = self.folder / "roots" / f"{self.id}-{container['name']}"
        (root / "etc").mkdir(parents=True, exist_ok=True)
        (root / "etc/resolv.conf").write_text(RESOLVER)
        commands = []

        def bind(source: Path, target: str, mode: str) -> None:
            commands.append(["mount", "--mkdir", "--rbind", "-o", mode, str(source), f"{root}{target}"])

        for directory in filter(os.path.exists, ["/bin", "/dev", "/lib", "/lib64", "/proc", "/usr"]):
            bind(Path(directory), directory, "ro")
        bind(self.folder / "image", "/usr/local/bin", "ro")
        for mount in container["volumeMounts"]:
            source = volumes[mount["name"]] / expand(mount.get("subPathExpr", ""))
            source.mkdir(exist_ok=True)
            bind(source, mount["mountPath"], "ro" if mount.get("readOnly") else "rw")
        user = "--userspec={runAsUser}:{runAsGroup}".format_map(self.spec["securityContext"])
        words = [*container.get("command", ["qmesh"]), *container.get("args", [])]
        commands.append(["exec", "chroot", user, str(root), *map(expand, words)])
        # `ip netns exec` also creates a mount namespace.
        command = ["ip", "netns", "exec", self.id, "sh", "-ec", "\n".join(map(shlex.join, commands))]
        return spawn(self.log, *command, env=variables)

    def environment(self, container: Object) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.namespace": "default", "status.podIP": self.address}
        variables = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "QMESH_DATA_DIR": "/data"}
        for entry in container["env"]:
            source = entry.get("valueFrom")
            variables[entry["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else entry["value"]
        return variables

    def probe(self) -> bool:
        probe = self.container["readinessProbe"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        port = ports[probe["httpGet"]["port"]]
        connection = http.client.HTTPConnection(self.address, port, timeout=probe["timeoutSeconds"])
        try:
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()


def write_secret(source: Object, volume: Path) -> None:
    """Lays out a Secret as the kubelet does, with symbolic links into a hidden directory."""
    data = objects("secrets")[source["secretName"]]["data"]
    shutil.rmtree(volume)
    for item in source.get("items", [{"key": key, "path": key} for key in data]):
        file = volume / "..data" / item["path"]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(base64.b64decode(data[item["key"]]))
        file.chmod(source["defaultMode"])
    for entry in (volume / "..data").iterdir():
        (volume / entry.name).symlink_to(entry.relative_to(volume))
