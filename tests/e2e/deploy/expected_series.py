"""What each shipped query must return for the mesh of monitored.py.

Each panel, alert or page has one entry per query. An entry maps patterns of series to the range of their values. A series is named by
the values of its labels, ordered by label. The first pattern that matches applies. Every series needs a pattern, and every pattern a series.
"""

from math import inf

from e2e.deploy.monitored import NODES, ROUNDS_PER_SECOND

Range = tuple[float, float]
Series = dict[str, Range]

# The rate interval that Grafana would use, in seconds.
WINDOW = 20
ZERO, ONE, FEW, POSITIVE = (0, 0), (1, 1), (0, 10), (1e-9, inf)
# Latencies in seconds: of any call, and of one with the injected delay.
FAST, DELAYED = (1e-6, 1.0), (0.05, 1.0)
# The rate of a single call.
ONCE = (1 / WINDOW, 2 / WINDOW)
LIFETIME = (89 * 86400, 90 * 86400)
MEMBERS = [node for node in NODES if node != "lost"]
SAY, FAIL, WHO, WAIT, ADD, READ = "echo.Echo/say", "echo.Echo/fail", "echo.Echo/who_am_i", "clock.Clock/wait", "test.Counter/add", "test.List/read"
GET = "test.Web/get"


def calls(per_round: int) -> Range:
    """The rate of so many calls in each round. A busy machine skips rounds."""
    return per_round * ROUNDS_PER_SECOND * 0.3, per_round * ROUNDS_PER_SECOND * 1.2


def nodes(value: Range, **others: Range) -> Series:
    return dict.fromkeys(NODES, value) | others


def echoes(value: Range) -> Series:
    return {f"{node} echo.Echo": value for node in ("stable", "drained", "canary")}


def only(series: Series) -> Series:
    """These series, among others that are zero."""
    return series | {"*": ZERO}


MESH: dict[str, list[Series]] = {
    "$node": [nodes(ONE)],
    "Nodes up": [{"": (len(NODES), len(NODES))}],
    "Nodes down": [{"": ONE}],
    "Membership views": [{"": (2, 2)}],
    "Services not ready": [{"": ONE}],
    "First certificate to expire": [{"": LIFETIME}],
    "Calls in flight": [{"": FEW}],
    "Service instances": [echoes(ONE) | {"lost test.Lost": ZERO, "*": ONE}, echoes(FEW) | {"*": FEW}, only(echoes(ZERO))],
    "Ready nodes, by observer": [nodes((len(MEMBERS), len(MEMBERS)), lost=ONE)],
    "Outgoing calls, by node": [nodes(ZERO, gateway=calls(5), load=calls(1)) | {"web-port": calls(1)}],
    "Calls served, by method": [only(dict.fromkeys([SAY, FAIL, WAIT, ADD, READ, GET], calls(1)))],
    "Calls served, by serving node": [only({"stable": calls(3), "bank": calls(2), "web": calls(1)})],
    "Slowest methods: server p99": [dict.fromkeys([SAY, FAIL, WAIT, ADD, READ, GET], FAST)],
    "Slowest methods: client p99": [{SAY: DELAYED} | dict.fromkeys([FAIL, WHO, WAIT, ADD, READ, GET], FAST)],
    "Slowest nodes: server p99": [{"stable": FAST, "bank": FAST, "web": FAST}],
    "Mesh failures, as seen by clients": [{f"{WHO} unavailable": calls(1), f"{READ} refused": calls(1), "test.List/append refused": ONCE}],
    "Mesh failures, by outcome": [only({"not_executed": calls(2)})],
    "Service errors, by method": [{FAIL: calls(1)}],
    "Retries and denied retries": [nodes(ZERO), nodes(ZERO)],
    "Rejected by policy": [nodes(ZERO, bank=calls(1))],
    "Unhandled one-way sends": [only({"lost gateway": ZERO})],
    "Fullest queues": [{"* *": (0, 0.01)}],
    "Longest queue times": [{"* *": (0, 1)}],
    "Restarts": [only(echoes(ZERO))],
    "Sessions, by path": [{f"{node} unix": (1, len(MEMBERS) - 1) for node in MEMBERS}],
    "Rejected, replaced and aborted sessions": [nodes(ZERO)] * 3,
    "Channels and tasks": [nodes((1, 50), lost=ZERO), nodes(ZERO), nodes(POSITIVE)],
    "Retained traces": [nodes((0, 2**24), gateway=(1, 2**24))],
    "Orphaned handlers": [nodes(ZERO)],
    "Gossip: traffic": [{"* lost": ZERO, "receive *": (1, 1e5), "transmit *": (1, 1e5)}],
    "Gossip: messages": [{"* lost": ZERO, "receive *": (0.01, 100), "transmit *": (0.01, 100)}],
    "Gossip: changes and rejections": [nodes(ZERO), only({"* gateway": ZERO}), nodes(ZERO)],
    "Certificates: time left": [nodes(LIFETIME)],
    "Directory: time since last update": [dict.fromkeys(MEMBERS, FEW)],
    "Remaining retry budget": [{"gateway": POSITIVE, "load": POSITIVE, "maps": POSITIVE, "web-port": POSITIVE}],
    # The canary may have been ejected before its abort.
    "Ejected instances": [nodes(ZERO, gateway=(0, 1))],
    "Relayed sessions": [nodes(ZERO)],
    "Relay traffic": [nodes(ZERO)],
    "Sessions rejected by relays": [nodes(ZERO)],
    "Active entities": [only({"test.Counter": ONE, "replica.MapOwner": ONE, "orders.Order": (0, 2)})],
    "Commits and writes": [only({"test.Counter": calls(1), "orders.Order": FEW})] * 2,
    "Time in commits": [only({"test.Counter": (1e-6, 1), "orders.Order": (0, 1)})],
    "Fenced, repeated and failed": [only({"test.Counter": ZERO})] * 3,
    "Nodes, by policy": [{"0": ONE, "*": (len(MEMBERS), len(MEMBERS))}],
    "Canaries": [{"echo.Echo aborted 2": ZERO, "test.Idle * 2": (0.125, 0.125)}],
    "Drains and lockouts": [{"drained": ONE}, {"drained echo.Echo": ONE}, {"lost": ONE}],
    "Injected faults": [{"": (2, 2)}],
    "Failing exports": [{"lost metrics": ONE}],
    "Lasting problems": [dict.fromkeys(["all_calls_fail", "crash_loop", "growing_backlog", "hot_key"], ZERO)],
}
MESSAGES: dict[str, list[Series]] = {
    "$node": [nodes(ONE)],
    "Mailbox messages per second": [only({"accepted": ONCE})],
    "Stored messages": [only({"live": (2, 2)})],
    "Oldest message": [{"gateway": (WINDOW, 300)}],
    "Topic messages per second": [only({"published": ONCE})],
    "Subscriptions": [{"gateway": ZERO}],
    "External calls per second": [{"OK": calls(2), "ABORTED": calls(1), "UNAVAILABLE": calls(1), "PERMISSION_DENIED": calls(1)}],
    "Calls in flight": [{"gateway": (0, 1)}, {"gateway": ZERO}],
    "Rejected requests and failed connections": [{"": calls(1)}, {"": ZERO}, {"": ONE}],
    "Connections": [{"": FEW}, {"": ZERO}, {"": ZERO}, {"": ZERO}],
    "Session memory": [{"gateway": ZERO}],
    "Contracts and callbacks": [{"gateway": (5, 50)}, {"gateway": ZERO}],
    "Memory budget": [dict.fromkeys(["gateway", "web*"], size) for size in ((0, 2**20), (2**20, inf))],
    "Memory budget rejections per second": [{"gateway": ZERO, "web*": ZERO}],
    "Limits reached per second": [only({"gateway.connections": ZERO})],
    "Changes per second": [only({"map": ONCE})],
    "Replicas": [{"current": (0, 1), "stale": ZERO}],
    "Memory of owners": [{"maps": (1, 2**20)}],
    "HTTP requests sent": [{"GET 200 test.Web": calls(1)}],
    "HTTP requests served": [{"GET 200 test.Web": calls(1)}],
    "Runs per second": [only({"orders.Order": ONCE}), only({"orders.Order failed": ONCE})],
    "Attempts per second": [only({"orders.Order ok": ONCE, "orders.Order failed": ONCE})],
    "Blocked runs": [only({"orders.Order": ONE})],
}
SERVICE: dict[str, list[Series]] = {
    "$service": [{"echo.Echo": ONE, "*.*": ONE}],
    "Instances": [{"": (3, 3)}, {"": ONE}],
    "Calls per second": [{"": calls(2)}],
    "Failed calls": [{"": (0.48, 0.52)}],
    "p99": [{"": FAST}],
    "Queued or running": [{"": (0, 1)}],
    "Restarts in the last hour": [{"": ZERO}],
    "Calls, by method": [{SAY: calls(1), FAIL: calls(1)}],
    "Calls, by serving node": [{"stable": calls(2), "canary": ZERO}],
    "Calls, by calling node": [{"gateway": calls(3)}],
    "p50 by method: server and client": [{SAY: (1e-6, 0.05), FAIL: FAST}, {SAY: DELAYED, FAIL: FAST, WHO: FAST}],
    "p99 by method: server and client": [{SAY: FAST, FAIL: FAST}, {SAY: DELAYED, FAIL: FAST, WHO: FAST}],
    "p99 by serving node": [{"stable": FAST}],
    "Server latency distribution": [{"+Inf": calls(2 * WINDOW), "*": (0, calls(2 * WINDOW)[1])}],
    "Failed calls, as seen by servers": [{f"{FAIL} service_error": calls(1), "* refused": ZERO}],
    "Failed calls, as seen by clients": [{"gateway service_error": calls(1), "gateway unavailable": calls(1)}],
    "Readiness and restarts": [echoes(ONE), echoes(ZERO)],
    "Queue length and limit": [echoes((0, 1)), {"": (1024, 1024)}],
    "Oldest queued call": [echoes((0, 1))],
    "Instances, by version": [{"1": (2, 2), "2": ONE}, {"1": ONE, "2": ZERO}],
    "Calls, by version": [{"1 ok": calls(1), "1 service_error": calls(1), "2 refused": ZERO}],
    "p99 by version": [{"1": FAST}],
}
ALERTS: dict[str, list[Series]] = {
    "QmeshNoInstanceInUse": [{"test.Lost": ONE}],
    "QmeshCallsFail": [{WHO: ONE}],
    # The single call of `append` has no rate.
    "QmeshMostCallsFail": [{WHO: ONE, FAIL: ONE, READ: ONE}],
    "QmeshAllCallsFail": [{}],
    "QmeshCrashLoop": [{}],
    "QmeshBacklogGrows": [{}],
    "QmeshHotKey": [{}],
    "QmeshNodeLockedOut": [{"lost": ONE}],
    "QmeshPolicyForgotten": [{}],
    "QmeshNodeDown": [{"": ZERO}],
    "QmeshServiceNotReady": [{"lost test.Lost": ZERO}],
    "QmeshQueueNearlyFull": [{}],
    "QmeshPolicyDiffers": [{"lost": ZERO}],
    "QmeshCanaryAborted": [{"echo.Echo 2": ONE}],
    "QmeshCanaryWaits": [{}],
    "QmeshDrainLasts": [{"drained": ONE}],
    "QmeshFaultsInjected": [{"": (2, 2)}],
    "QmeshCertificateExpires": [{}],
    "QmeshCallersStale": [{"gateway tokens": ONE}],
    "QmeshStoreFails": [{}],
    "QmeshExportFails": [{"lost metrics": ONE}],
}
MANUAL: dict[str, list[Series]] = {
    "metrics.md": [dict.fromkeys([f"{SAY} ok", f"{FAIL} service_error"], (calls(WINDOW)[0], calls(90)[1])) | {"*": (0, calls(90)[1])}],
}
EXPECTED = {"mesh.json": MESH, "messages.json": MESSAGES, "service.json": SERVICE, "alerts.yml": ALERTS, "manual": MANUAL}
