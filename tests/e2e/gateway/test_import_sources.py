"""Tests how `qmesh import` learns a server's services: by reflection, from `.proto` files and from descriptor sets.

All methods return their request.
"""

import contextlib
import json
import os
import signal
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool
from grpc_reflection.v1alpha import reflection, reflection_pb2

from e2e.gateway.commands import qmesh, refused
from e2e.gateway.grpc_stubs import tool
from e2e.gateway.servers import HERE, GatewayMesh, Server, run, wait_for_service
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

TYPE = "type.googleapis.com/"

PROTOS = {
    "options.proto": """syntax = "proto3"; package lint; import "google/protobuf/descriptor.proto";
        extend google.protobuf.FieldOptions { bool checked = 50001; }""",
    "common/money.proto": 'syntax = "proto3"; package common; message Money { int32 cents = 1; }',
    "shop.proto": """syntax = "proto3"; package shop.v1; option go_package = "example.com/shop";
        import "options.proto"; import "common/money.proto"; import "google/protobuf/any.proto";
        message Item { string name = 1 [(lint.checked) = true]; common.Money price = 2; google.protobuf.Any extra = 3; }
        service Cart { rpc Echo(Item) returns (Item); }
        service Catalog { rpc Echo(Item) returns (Item); }""",
    "audit.proto": """syntax = "proto3"; package audit;
        message Entry { string who = 1; } service Audit { rpc Echo(Entry) returns (Entry); }""",
    "report.proto": 'syntax = "proto3"; package extra; message Report { int32 pages = 1; }',
    "diary.proto": """syntax = "proto3"; package diary.v1;
        import "common/money.proto"; import "google/protobuf/timestamp.proto"; import "google/protobuf/empty.proto";
        message Day { google.protobuf.Timestamp start = 1; map<string, common.Money> spent = 2; }
        service Diary { rpc Echo(Day) returns (Day); rpc Clear(google.protobuf.Empty) returns (google.protobuf.Empty); }""",
    "open.proto": """edition = "2023"; package open;
        message Note {
          int32 explicit = 1; int32 implicit = 2 [features.field_presence = IMPLICIT];
          repeated int32 packed = 3; repeated int32 expanded = 4 [features.repeated_field_encoding = EXPANDED];
          map<string, int32> counts = 5; oneof kind { string text = 6; }
        }
        service Open { rpc Echo(Note) returns (Note); }""",
    "closed.proto": """edition = "2023"; package closed; option features.message_encoding = DELIMITED;
        enum Size { option features.enum_type = CLOSED; SMALL = 1; }
        message Note {
          message Part { int32 n = 1; }
          int32 id = 1 [features.field_presence = LEGACY_REQUIRED]; int32 copies = 2 [default = 3];
          repeated int32 packed = 3; Part part = 4; Size size = 5;
        }
        service Closed { rpc Echo(Note) returns (Note); }""",
    "user.proto": """edition = "2023"; package user; import "closed.proto";
        message Note { closed.Size size = 1; } service User { rpc Echo(Note) returns (Note); }""",
    "odd.proto": """edition = "2023"; package odd;
        message Note { Note next = 1 [features.message_encoding = DELIMITED]; } service Odd { rpc Echo(Note) returns (Note); }""",
}


class Echo(grpc.GenericRpcHandler):
    def service(self, handler_call_details: Any) -> Any:
        is_echo = handler_call_details.method.endswith("/Echo")
        return grpc.unary_unary_rpc_method_handler(lambda request, _: request) if is_echo else None


def write(mesh: GatewayMesh, folder: str, files: dict[str, str]) -> None:
    for name, text in files.items():
        path = Path(mesh.folder, folder, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


@pytest.fixture(autouse=True)
def protos(mesh: GatewayMesh) -> None:
    write(mesh, "protos", PROTOS)


def buf(mesh: GatewayMesh, *words: str) -> str:
    return run(tool("buf"), *words, cwd=mesh.folder)


def compiled(mesh: GatewayMesh, folder: str = "protos") -> list[Any]:
    """Compiles a folder into the descriptor set FOLDER.binpb, and returns its files."""
    buf(mesh, "build", folder, "-o", f"{folder}.binpb")
    return list(descriptor_pb2.FileDescriptorSet.FromString(Path(mesh.folder, f"{folder}.binpb").read_bytes()).file)


def pool_of(files: list[Any]) -> Any:
    pool = descriptor_pool.DescriptorPool()
    for file in files:
        pool.Add(file)
    return pool


def sparse_reflection(files: list[Any], services: list[str], hidden: str) -> Any:
    """Reflection that sends only the requested file, and lacks one file, as Go servers often do."""
    pool, encoded = pool_of(files), {file.name: file.SerializeToString() for file in files if file.name != hidden}

    def respond(request: Any) -> Any:
        if request.HasField("list_services"):
            return reflection_pb2.ServerReflectionResponse(list_services_response={"service": [{"name": name} for name in services]})
        try:
            name = request.file_by_filename or pool.FindFileContainingSymbol(request.file_containing_symbol).name
            return reflection_pb2.ServerReflectionResponse(file_descriptor_response={"file_descriptor_proto": [encoded[name]]})
        except KeyError:
            return reflection_pb2.ServerReflectionResponse(error_response={"error_code": 5, "error_message": "not found"})

    def stream(requests: Iterator[Any], _: Any) -> Iterator[Any]:
        return (respond(request).SerializeToString() for request in requests)

    method: Any = grpc.stream_stream_rpc_method_handler(stream, reflection_pb2.ServerReflectionRequest.FromString)
    return grpc.method_handlers_generic_handler(reflection.SERVICE_NAME, {"ServerReflectionInfo": method})


@contextlib.contextmanager
def grpc_server(files: list[Any], *services: str, hidden: str = "", port: int = 0) -> Iterator[str]:
    """Yields the URL of a server. It has reflection if it has files."""
    server = grpc.server(ThreadPoolExecutor(4), handlers=[Echo()])
    if hidden:
        server.add_generic_rpc_handlers([sparse_reflection(files, list(services), hidden)])
    elif files:
        reflection.enable_server_reflection([*services, reflection.SERVICE_NAME], server, pool_of(files))
    port = server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    try:
        yield f"grpc://127.0.0.1:{port}"
    finally:
        server.stop(0).wait()


def post(gateway: Server, path: str, body: object) -> Any:
    request = urllib.request.Request(f"{gateway.url}/{path}", json.dumps(body).encode(), {"content-type": "application/json"})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{path}: {error.read().decode()}") from error


def echoes(gateway: Server, service: str, value: dict[str, Any]) -> None:
    wait_for_service(gateway, service)
    answer = post(gateway, f"{service}/Echo", value)
    assert {key: answer.get(key) for key in value} == value, service


def reflects(mesh: GatewayMesh, gateway: Server, service: str, value: dict[str, Any]) -> None:
    """`buf curl` validates the descriptors in the gateway's reflection, and calls the service with them."""
    answer = buf(mesh, "curl", "--http2-prior-knowledge", "--protocol", "grpc", "--data", json.dumps(value), f"{gateway.url}/{service}/Echo")
    assert json.loads(answer) == value, f"{service} by reflection"


def offered(mesh: GatewayMesh) -> dict[str, list[str]]:
    return {each["name"]: each["nodes"] for each in json.loads(qmesh(mesh, "services", "-o", "json").stdout)}


def exported(mesh: GatewayMesh, *services: str) -> dict[str, str]:
    done = qmesh(mesh, "contract", "show", *services, "--as", "proto", "--out-dir", "out")
    assert done.returncode == 0, f"the export: {done.stderr}"
    buf(mesh, "build", "out")
    return {path.name: path.read_text() for path in Path(mesh.folder, "out").rglob("*.proto")}


def test_all_services_by_reflection(mesh: GatewayMesh) -> None:
    gateway, names = mesh.gateway(), ["audit.Audit", "shop.v1.Cart", "shop.v1.Catalog"]
    with grpc_server(compiled(mesh), *names) as url:
        refused(mesh, "choose one of audit.Audit, shop.v1.Cart", url, "--as", "one.Name")
        refused(mesh, "no file defines the type extra.Raport", url, "--any-type", "extra.Raport")
        mesh.spawn("import", url)
        for name in names:
            wait_for_service(gateway, name)
        node = f"import-127.0.0.1-{url.rpartition(':')[2]}"
        assert offered(mesh) == {name: [node] for name in names}, "the services"
        echoes(gateway, "shop.v1.Cart", {"name": "tea", "price": {"cents": 5}})
        shop = exported(mesh)["shop.proto"]
        for part in ("service Cart", "service Catalog", 'option go_package = "example.com/shop";'):
            assert part in shop, "the exported file"


def test_any_payloads_and_missing_options(mesh: GatewayMesh) -> None:
    gateway, files = mesh.gateway(), compiled(mesh)
    with grpc_server(files, "audit.Audit", "shop.v1.Cart", hidden="options.proto") as url:
        mesh.spawn("import", f"{url}/shop.v1.Cart", "--any-type", "extra.Report")
        report = {"@type": f"{TYPE}extra.Report", "pages": 2}
        for extra in ({"@type": f"{TYPE}audit.Entry", "who": "ann"}, report):
            echoes(gateway, "shop.v1.Cart", {"extra": extra})
            called = qmesh(mesh, "call", "shop.v1.Cart/Echo", json.dumps({"request": {"extra": extra}}), "-o", "json")
            assert json.loads(called.stdout)["extra"] == extra, f"qmesh call: {called.stderr}"
        reflects(mesh, gateway, "shop.v1.Cart", {"extra": report})
        assert list(offered(mesh)) == ["shop.v1.Cart"], "the services"
    with grpc_server(files, "shop.v1.Cart", hidden="common/money.proto") as url:
        refused(mesh, "no file defines the type common.Money; these imports were not found: common/money.proto", url)


def test_from_files(mesh: GatewayMesh) -> None:
    gateway = mesh.gateway()
    compiled(mesh)
    os.remove(f"{mesh.folder}/protos/options.proto")
    routes = """syntax = "proto3"; package web; import "google/api/annotations.proto"; message Page { string id = 1; }
        service Pages { rpc Echo(Page) returns (Page) { option (google.api.http) = { get: "/v1/pages/{id}" }; } }"""
    write(mesh, "more", {"web.proto": routes, "broken.proto": 'syntax = "proto3";\nmessage A { int32 a }', "lost.proto": PROTOS["diary.proto"]})
    with grpc_server([]) as url:
        for part, *words in [
            ("--proto FILE", url),
            ("cannot read", url, "--proto", "absent.proto"),
            ("cannot read absent", url, "--proto", "more/web.proto", "-I", "absent"),
            ("broken.proto:2:", url, "--proto", "more/broken.proto"),
            ("were not found: common/money.proto", url, "--proto", "more/lost.proto"),
            ("open.proto uses editions", url, "--proto", "protos/open.proto"),
            ("not a binary descriptor set", url, "--descriptor-set", "more/web.proto"),
            ("they define: web.Pages", f"{url}/web.Page", "--proto", "more/web.proto"),
            ("no service to import", url, "--proto", "protos/report.proto"),
            ("has the method Ecko", url, "--proto", "more/web.proto", "--read-only", "Ecko"),
            ("--proto applies only to gRPC", "tcp://127.0.0.1:1", "--as", "a.B", "--method", "C", "--proto", "more/web.proto"),
        ]:
            refused(mesh, part, *words)
        files = ["-I", "protos", "--proto", "shop.proto", "--proto", "protos/report.proto", "--proto", "more/web.proto"]
        mesh.spawn("import", url, *files, "--read-only", "shop.v1.Catalog/Echo")
        mesh.spawn("import", url, "--descriptor-set", "protos.binpb", "--service", "audit.Audit", "--service", "diary.v1.Diary")
        echoes(gateway, "shop.v1.Cart", {"name": "tea", "extra": {"@type": f"{TYPE}extra.Report", "pages": 2}})
        echoes(gateway, "shop.v1.Catalog", {"price": {"cents": 5}})
        echoes(gateway, "web.Pages", {"id": "7"})
        echoes(gateway, "audit.Audit", {"who": "ann"})
        echoes(gateway, "diary.v1.Diary", {"start": "2026-01-02T03:04:05Z"})
        described = json.loads(qmesh(mesh, "contract", "show", "-o", "json").stdout)
        # A `get` stays exclusive, so that it keeps its mutation.
        reading = {each["service"]: each["methods"][0]["exclusive"] for each in described if each["methods"][0]["idempotent"]}
        assert reading == {"shop.v1.Catalog": False, "web.Pages": True}, "the services that only read"


def test_editions(mesh: GatewayMesh) -> None:
    gateway, names = mesh.gateway(), ["open.Open", "closed.Closed", "user.User"]
    with grpc_server(compiled(mesh), *names, "odd.Odd") as url:
        refused(mesh, "the field odd.Note.next has message_encoding = DELIMITED", f"{url}/odd.Odd")
        mesh.spawn("import", url, *(f"--service={name}" for name in names))
        values: list[dict[str, Any]] = [
            {"explicit": 0, "implicit": 1, "packed": [1, 2], "expanded": [3, 4], "counts": {"a": 1}, "text": ""},
            {"id": 1, "packed": [1, 2], "part": {"n": 5}, "size": "SMALL"},
            {"size": "SMALL"},
        ]
        for name, value in zip(names, values, strict=True):
            echoes(gateway, name, value)
            reflects(mesh, gateway, name, value)
        # Protobuf's own library confirms that the rewritten files mean the same as the originals.
        exported(mesh)
        original, rewritten = pool_of(compiled(mesh)), pool_of(compiled(mesh, "out"))
        for message in ("open.Note", "closed.Note", "user.Note"):
            found, expected = (
                [(it.name, it.type, it.has_presence, it.is_packed, it.is_required, it.default_value) for it in pool.FindMessageTypeByName(message).fields]
                for pool in (rewritten, original)
            )
            assert found == expected, message


def test_node_reflection(mesh: GatewayMesh) -> None:
    gateway, port = mesh.gateway(), free_port()
    mesh.start("server", "node", HERE / "import_node_server.cjs", str(port))
    mesh.spawn("import", f"grpc://127.0.0.1:{port}/diary.v1.Diary")
    day = {"start": "2026-01-02T03:04:05Z", "spent": {"tea": {"cents": 5}}}
    echoes(gateway, "diary.v1.Diary", day)
    reflects(mesh, gateway, "diary.v1.Diary", day)


def test_files_of_the_same_name(mesh: GatewayMesh) -> None:
    gateway = mesh.gateway()
    with contextlib.ExitStack() as stack:
        for name, money in [("east", "common/money.proto"), ("west", "money.proto")]:
            text = f"""syntax = "proto3"; package {name}; import "{money}";
                message Order {{ common.Money {name} = 1; }} service Orders {{ rpc Echo(Order) returns (Order); }}"""
            write(mesh, name, {"service.proto": text, money: PROTOS["common/money.proto"]})
            url = stack.enter_context(grpc_server(compiled(mesh, name), f"{name}.Orders"))
            mesh.spawn("import", f"{url}/{name}.Orders")
            wait_for_service(gateway, f"{name}.Orders")
        for name in ("east", "west"):
            reflects(mesh, gateway, f"{name}.Orders", {name: {"cents": 5}})
        # Another message of the same name is not mistaken for the first.
        text = 'syntax = "proto3"; package common; message Money { string code = 1; } service Zone { rpc Echo(Money) returns (Money); }'
        write(mesh, "zone", {"zone.proto": text})
        mesh.spawn("import", stack.enter_context(grpc_server(compiled(mesh, "zone"), "common.Zone")), "--as", "zone.Zone")
        echoes(gateway, "zone.Zone", {"code": "EUR"})
        listed = buf(mesh, "curl", "--http2-prior-knowledge", "--list-services", gateway.url).split()
        assert [name for name in listed if not name.startswith("grpc.")] == ["east.Orders", "west.Orders"], "the services in reflection"
        assert "a different message named common.Money" in mesh.log_of(gateway.process).read_text(), "the log"


def test_an_outdated_import(mesh: GatewayMesh) -> None:
    def findings(instances: int) -> list[str]:
        wait("the imports", lambda: len(offered(mesh).get("diary.v1.Diary", [])) == instances)
        report = json.loads(qmesh(mesh, "doctor", "-o", "json").stdout)
        return [finding["what"] for finding in report["findings"] if finding["kind"] == "schemas"]

    gateway = mesh.gateway()
    write(mesh, "old", {**PROTOS, "common/money.proto": PROTOS["common/money.proto"].replace("int32 cents = 1;", "")})
    with grpc_server(compiled(mesh), "diary.v1.Diary") as url:
        mesh.spawn("import", url, "--name", "reflected")
        mesh.spawn("import", url, "--name", "compiled", "--proto", "protos/diary.proto", "-I", "protos")
        assert findings(2) == [], "one schema from two sources"
        wait_for_service(gateway, "diary.v1.Diary")
        day = {"spent": {"tea": {"cents": 3}}}
        assert post(gateway, "diary.v1.Diary/Echo", day)["spent"] == day["spent"], "the current schema"
        mesh.spawn("import", url, "--name", "outdated", "--proto", "old/diary.proto", "-I", "old")
        wait("the outdated schema", lambda: post(gateway, "diary.v1.Diary/Echo", {"spent": {"tea": {}}})["spent"] == {"tea": {}})
        assert "another schema on compiled, reflected than on outdated, which started last" in "".join(findings(3)), "the finding"


def test_an_upgraded_server(mesh: GatewayMesh) -> None:
    gateway, port, item = mesh.gateway(), free_port(), {"price": {"cents": 5, "rehearsal": True}}
    money = PROTOS["common/money.proto"].replace("cents = 1;", "cents = 1; bool rehearsal = 2;")
    shop = PROTOS["shop.proto"].replace("service Cart {", "service Cart { rpc Add(Item) returns (Item);")
    write(mesh, "new", {**PROTOS, "common/money.proto": money, "shop.proto": shop})
    with grpc_server(compiled(mesh), "shop.v1.Cart", port=port) as url:
        mesh.spawn("import", url)
        mesh.spawn("import", f"{url}/shop.v1.Cart", "--as", "pinned.Cart", "--descriptor-set", "protos.binpb")
        for name in ("shop.v1.Cart", "pinned.Cart"):
            echoes(gateway, name, {"price": {"cents": 5}})
    wait("the withdrawal", lambda: not offered(mesh).get("shop.v1.Cart"))
    with grpc_server(compiled(mesh, "new"), "shop.v1.Cart", port=port):
        wait_for_service(gateway, "shop.v1.Cart")
        wait("the new field", lambda: post(gateway, "shop.v1.Cart/Echo", item)["price"] == item["price"])
        called = qmesh(mesh, "call", "shop.v1.Cart/Echo", json.dumps({"request": item}), "-o", "json")
        assert json.loads(called.stdout)["price"] == item["price"], f"qmesh call: {called.stderr}"
        wait("a finding for the files", lambda: "lack the server's field common.Money.rehearsal" in qmesh(mesh, "doctor", "-o", "json").stdout)
        assert "methods have changed" in qmesh(mesh, "doctor", "-o", "json").stdout, "a finding for the method"


def test_any_payloads_that_only_reflection_knows(mesh: GatewayMesh) -> None:
    gateway = mesh.gateway()
    with grpc_server(compiled(mesh), "shop.v1.Cart") as url:
        mesh.spawn("import", url)
        echoes(gateway, "shop.v1.Cart", {"extra": {"@type": f"{TYPE}extra.Absent", "@value": "CAI="}})
        encoded, report = {"@type": f"{TYPE}extra.Report", "@value": "CAI="}, {"@type": f"{TYPE}extra.Report", "pages": 2}
        wait("its fields", lambda: post(gateway, "shop.v1.Cart/Echo", {"extra": encoded})["extra"] == report)
        echoes(gateway, "shop.v1.Cart", {"extra": report})
        called = qmesh(mesh, "call", "shop.v1.Cart/Echo", json.dumps({"request": {"extra": {"@type": f"{TYPE}audit.Entry", "@value": "CgFh"}}}), "-o", "json")
        assert json.loads(called.stdout)["extra"] == {"@type": f"{TYPE}audit.Entry", "who": "a"}, "the first response"


def test_a_server_that_starts_late(mesh: GatewayMesh) -> None:
    port, files = free_port(), compiled(mesh)
    url = f"grpc://127.0.0.1:{port}"
    patient, misspelled, impatient = (
        mesh.spawn("import", f"{url}/{service}", "--name", name)
        for name, service in [("patient", "audit.Audit"), ("misspelled", "audit.Audi"), ("impatient", "audit.Audit")]
    )
    wait("the nodes wait", lambda: all("is warming up" in qmesh(mesh, "health", "--node", name).stderr for name in ("patient", "impatient")))
    assert qmesh(mesh, "health", "--live", "--node", "patient").returncode == 0, "liveness"
    assert "waiting for the server" in mesh.log_of(patient).read_text(), "the log"
    assert offered(mesh) == {"qmesh.Import": []}, "the services"
    impatient.send_signal(signal.SIGINT)
    assert impatient.wait(PATIENCE) == 0, "Ctrl-C while waiting"
    with grpc_server(files, "audit.Audit", port=port):
        wait("readiness", lambda: qmesh(mesh, "health", "--node", "patient").returncode == 0)
        echoes(mesh.gateway(), "audit.Audit", {"who": "ann"})
        assert misspelled.wait(PATIENCE) == 1, "a misspelled service"
        assert "it has audit.Audit" in mesh.log_of(misspelled).read_text(), "its log"
        assert offered(mesh) == {"audit.Audit": ["patient"]}, "the services"
