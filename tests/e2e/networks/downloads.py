"""A plain TCP server and its clients on hosts in namespaces, and a tunnel between them."""

import resource
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from e2e.support.hosts import Host, enter, wait

SERVER = 9000
FORWARDED = ("127.0.0.1", 9001)
# The first byte of a client asks for endless data, or for the name of the server's host.
DATA, NAME = b"d", b"n"
CHUNK = bytes(65536)


def socket_on(host: Host) -> socket.socket:
    """Creates a socket on a host. A socket stays in the namespace of the thread that created it."""

    def make() -> socket.socket:
        enter(host.name)
        return socket.socket()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(make).result()


def serve(host: Host, port: int = SERVER, controller: str | None = None) -> None:
    """Runs a server until the scenario ends."""
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    listener = socket_on(host)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, len(CHUNK))
    if controller:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, controller.encode())
    listener.bind(("0.0.0.0", port))
    listener.listen(1024)

    def answer(client: socket.socket) -> None:
        # Clients disconnect with a reset.
        with client, suppress(ConnectionError):
            wanted = client.recv(1)
            while wanted == DATA:
                client.sendall(CHUNK)
            client.sendall(host.name.encode())

    def accept() -> None:
        while True:
            threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def connect(host: Host, wanted: bytes, address: tuple[str, int] = FORWARDED) -> socket.socket:
    client = socket_on(host)
    client.settimeout(20)
    client.connect(address)
    client.sendall(wanted)
    return client


def server_name(host: Host, address: tuple[str, int] = FORWARDED) -> str:
    """Returns the name of the server that accepts a new connection, or an empty string on failure."""
    with suppress(ConnectionError, TimeoutError), connect(host, NAME, address) as client:
        return client.recv(100).decode()
    return ""


class Download(threading.Thread):
    """A client that reads until it is stopped."""

    def __init__(self, host: Host, address: tuple[str, int] = FORWARDED) -> None:
        super().__init__(daemon=True)
        self.client, self.bytes, self.is_wanted = connect(host, DATA, address), 0, True
        self.start()

    def run(self) -> None:
        with self.client:
            while self.is_wanted and (chunk := self.client.recv(1 << 20)):
                self.bytes += len(chunk)

    def stop(self) -> None:
        assert self.is_alive(), "a download has broken"
        self.is_wanted = False
        self.join()


def found(first: Host, *others: Host) -> None:
    """Gives the hosts the certificates of one mesh."""
    first.run("qmesh ca init --mesh home")
    inviter = first.start(f"serve echo.Echo --name {first.name} --listen {first.ip}:4433")
    for host in others:
        host.join(first)
    inviter.terminate()
    inviter.wait()


def tunnel(server: Host, client: Host, flags: str = "") -> list[subprocess.Popen[bytes]]:
    """Starts the nodes at both ends."""
    nodes = [
        server.start(f"expose tcp://127.0.0.1:{SERVER} --as db --name {server.name} --listen {server.ip}:4433 {flags}"),
        client.start(f"forward db --port {FORWARDED[1]} --listen {client.ip}:4433 {flags}"),
    ]
    wait("the tunnel works", lambda: server_name(client))
    return nodes


def wait_for_path(host: Host, peer: Host, path: str) -> None:
    wait(f"the session takes {path}", lambda: host.nodes().get(peer.name, {}).get("path") == path)
