"""Running nodes follow the certificate, key and roots that another CA writes into their files."""

import os
import signal
import time
from pathlib import Path

import pytest

from e2e.deploy.certificates import HOUR, LIFETIME_MAX, Ca, Volume, VolumeNode, everything_is_replaced
from e2e.support.mesh import Mesh
from e2e.support.paths import QMESH
from e2e.support.ports import free_port
from e2e.support.processes import attempt
from e2e.support.waiting import wait


def test_everything_is_replaced(mesh: Mesh) -> None:
    everything_is_replaced(mesh, Ca)


def test_a_leaf_outlives_its_intermediate(mesh: Mesh) -> None:
    ca = Ca(mesh, intermediate_seconds=HOUR)
    node = VolumeNode(mesh, Volume(mesh, ca.issue("node/long", 24 * HOUR), ca), "serve", "echo.Echo")
    node.wait_for("the certificate outlives its intermediate CA")
    assert list(node.ids(Volume(mesh, ca.issue("client/ops"), ca))) == ["long"], "the members"


def test_doctor_names_what_cannot_be_loaded(mesh: Mesh) -> None:
    ca = Ca(mesh)
    certificate, line = ca.issue("node/front"), f"billing {'t' * 32}\n"
    own, client = Volume(mesh, certificate, ca), Volume(mesh, ca.issue("client/ops"), ca)
    tokens, secret = mesh.file("tokens", line), "too-short"
    flags = ["--tokens", tokens, "--gateway-allow", "*"]
    for port in ("--gateway", "--nats"):
        flags += [port, str(free_port()), f"{port}-cert", own.crt, f"{port}-key", own.key]
    node = VolumeNode(mesh, own, "topic", "serve", *flags)
    assert node.not_loaded(client) == [], "valid files"
    Path(own.crt).write_text(certificate.pem[:300])
    Path(tokens).write_text(f"new {secret}\n")
    node.wait_for("certificate_not_renewed")
    found = node.not_loaded(client)
    subjects = [
        f"its certificate files ({own.crt}",
        "the NATS listener's",
        "the gateway's",
        f"the tokens from {tokens}",
    ]
    assert [
        what.startswith(f"front cannot load {one}") for what, one in zip(found, subjects, strict=True)
    ] == [True] * 4, found
    assert secret not in str(found), "a finding shows a token"
    own.update(certificate, ca)
    Path(tokens).write_text(line)
    wait("the findings clear", lambda: not node.not_loaded(client))


def test_a_root_is_removed_while_the_certificate_waits(mesh: Mesh) -> None:
    kept, removed = Ca(mesh, LIFETIME_MAX), Ca(mesh)
    own = Volume(mesh, kept.issue("node/front"), kept, removed)
    node = VolumeNode(mesh, own, "serve", "echo.Echo")
    staying, leaving = (Volume(mesh, ca.issue("client/ops"), kept, removed) for ca in (kept, removed))
    ids = node.ids(leaving)
    own.update(kept.issue("node/front", LIFETIME_MAX + HOUR), kept)
    node.wait_for("trust_changed")
    node.wait_for("not valid for another")
    assert node.ids(staying) == ids, "the id"
    refused = attempt(QMESH, "nodes", *leaving.flags, "--node", node.endpoint)
    assert refused.returncode != 0, "a client of the removed root is admitted"


@pytest.mark.long
def test_a_released_node_keeps_its_session(mesh: Mesh) -> None:
    """A new key applies at once beside a node of RELEASED_BINARY."""
    released = Path(os.environ["RELEASED_BINARY"]).absolute()
    ca = Ca(mesh)
    short = ca.issue("node/old", 8)
    theirs, ours = Volume(mesh, short, ca), Volume(mesh, ca.issue("node/new"), ca)
    old = VolumeNode(mesh, theirs, "serve", "echo.Echo", qmesh=released)
    new = VolumeNode(mesh, ours, "serve", "clock.Clock", "--seed", old.endpoint)
    new.wait_for("session_up")
    theirs.update(ca.issue("node/old", key=short.key), ca)
    old.process.send_signal(signal.SIGHUP)
    ours.update(ca.issue("node/new"), ca)
    new.wait_for("certificate_renewed")
    time.sleep(max(0, short.end + 3 - time.time()))
    assert new.log.read_text().count("suspected") == 0, "lost sessions"
    client = Volume(mesh, ca.issue("client/ops"), ca)
    assert new.ask(client, "call", "echo.Echo/Say", '{"text":"hello"}') == "hello", "a call"
