"""Requests for an allowed and a denied HTTP route, through the gateways and the forwarded port."""

from e2e.http.web import Response, ask
from e2e.soak.client import CallError
from e2e.soak.cluster import FORWARDED_PORT, GATEWAY_PORT, WEB_HOST
from e2e.soak.workloads import Workload

# Paths and headers with which some server would reach the denied route.
# Their number is odd, so that each goes through both ports.
SPELLINGS: tuple[tuple[str, dict[str, str]], ...] = (
    ("/admin/users", {}),
    ("/admin", {}),
    ("/ADMIN/users", {}),
    ("/%61dmin/users", {}),
    ("/%2561dmin/users", {}),
    ("/admin%2Fusers", {}),
    ("//admin//users", {}),
    ("/./admin/users", {}),
    ("/orders/../admin/users", {}),
    ("/orders/..%2Fadmin%2Fusers", {}),
    ("/orders\\..\\admin\\users", {}),
    ("/admin;v=1/users", {}),
    ("/admin%3F", {}),
    ("/orders/7", {"X-Original-URL": "/admin/users"}),
    ("/orders/7", {"X-Rewrite-URL": "/admin/users"}),
)


class Routes(Workload):
    """The healthy route, which also has an error budget in the verdict."""

    def step(self, number: int, id: str) -> None:
        response = self.get(number, f"/orders/{id}", {})
        if response.status != 200:
            raise CallError(f"{response.status} {response.body!r}")
        self.compare(id, response.body.decode())

    def get(self, number: int, path: str, headers: dict[str, str]) -> Response:
        port = FORWARDED_PORT if self.host == "a" and number % 2 else GATEWAY_PORT
        return ask(port, "GET", path, {"Host": WEB_HOST, **headers}, patience=45)


class Denials(Routes):
    """A refusal counts as the effect. The server also reports each of these requests that reaches it."""

    def step(self, number: int, id: str) -> None:
        path, headers = SPELLINGS[number % len(SPELLINGS)]
        response = self.get(number, path, headers)
        if response.status >= 500:
            raise CallError(f"{path}: {response.status} {response.body!r}")
        assert response.status == 403, f"{path} with {headers} gets {response.status} {response.body!r}"
        self.compare(id, id)
