"""Tests that a node does not dial its own loopback interface for a peer on another host."""

import select
import socket

import pytest

from e2e.support.hosts import FOLDER, Host, run_line, wait
from e2e.support.processes import spawn

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("router")]


def test_loopback_of_another_host() -> None:
    far = Host("far", "10.1.0")
    # The hub and the mock share the scenario's own namespace.
    with socket.create_server(("127.0.0.1", 9000)) as mock:
        run_line("qmesh ca init --mesh home")
        run_line(f"cp -r .qmesh {FOLDER / 'far'}")
        hub = "qmesh serve echo.Echo --name hub --listen 10.1.0.1:7000"
        spawn(FOLDER / "hub.log", "env", "RUST_LOG=qmesh=debug", *hub.split())
        announced = "--advertise ws://localhost:9000/status --advertise tcp://127.0.0.1:9000"
        member = far.start(f"serve echo.Echo --name far --listen {far.ip}:7000 --seed tcp://10.1.0.1:7000 {announced}")
        wait("the member joins", lambda: "hub" in far.nodes() and "far" in run_line("qmesh nodes"))
        member.kill()

        def is_dialled() -> bool:
            return bool(select.select([mock], [], [], 0)[0])

        # That message follows the dials of the lost peer, and then those of its stored addresses.
        wait("the hub gives up", lambda: is_dialled() or "a known peer does not answer" in (FOLDER / "hub.log").read_text())
        assert not is_dialled(), "the hub has dialled the mock"
        assert "not dialled" in (FOLDER / "hub.log").read_text(), "the log lacks the reason"
