"""Two mailbox nodes and a separate gateway, and HTTP calls to that gateway."""

import json
import urllib.error
import urllib.request
from typing import Any

from e2e.messages.nodes import Broker, BrokerMesh
from e2e.support.ports import accepts, free_port
from e2e.support.waiting import PATIENCE, wait

TOKENS = {name: f"{name}-0123456789abcdef" for name in ("shop", "billing")}


class Post(BrokerMesh):
    def open(self, *flags: str) -> None:
        """Starts the nodes `a` and `b` with these flags, and the trusted gateway `front`."""
        self.flags = flags
        self.tokens = self.file("tokens", "".join(f"{name} {token}\n" for name, token in TOKENS.items()))
        self.a, self.b = self.instance("a"), self.instance("b")
        self.url = self.gateway("front")
        # Once both instances are serving, there are no more handovers.
        wait("two instances", lambda: [len(node["members"]) for node in self.ask_at(self.a, "mailbox", "list")[0]] == [2, 2])

    def instance(self, name: str) -> Broker:
        ports = ["--nats", "0", "--tokens", self.tokens]
        return self.serve("mailbox", "serve", "--name", name, "--trust-gateway", "node/front", *ports, *self.flags)

    def gateway(self, name: str) -> str:
        port = free_port()
        self.serve("gateway", str(port), "--name", name, "--tokens", self.tokens, "--gateway-allow", "*")
        wait(name, lambda: accepts(port))
        url = f"http://127.0.0.1:{port}"
        wait("the contracts", lambda: all(post(url, "shop", path)[0] == 400 for path in ("mailbox.Messages/Send", "topics.Topics/Publish")))
        return url

    def call(self, caller: str, method: str, **arguments: Any) -> Any:
        """Calls a method of the mailboxes, which has to succeed."""
        status, answer = post(self.url, caller, f"mailbox.Messages/{method}", arguments)
        assert status == 200, f"{method}: {answer}"
        return answer

    def peek(self, mailbox: str) -> list[Any]:
        return self.ask_at(self.a, "mailbox", "peek", mailbox, "--as", "billing")


def request(url: str, caller: str, path: str, arguments: object = None, **headers: str) -> urllib.request.Request:
    headers |= {"Content-Type": "application/json", "Authorization": f"Bearer {TOKENS[caller]}"}
    return urllib.request.Request(f"{url}/{path}", json.dumps(arguments or {}).encode(), headers)


def post(url: str, caller: str, path: str, arguments: object = None, **headers: str) -> tuple[int, Any]:
    """Sends a request, and returns the status and JSON body of the response."""
    try:
        with urllib.request.urlopen(request(url, caller, path, arguments, **headers), timeout=PATIENCE) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)
