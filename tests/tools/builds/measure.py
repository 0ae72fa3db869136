"""Measures the CPU time to build the program of "Your first service", beside a tonic service with TLS.

    measure.py [CHECKOUT]

Both are new projects outside the checkout, with cargo's default profiles and the latest compatible dependencies. The tonic
service needs protoc. A contract's cost is the difference between programs that serve and call one and five copies of it.
"""

import os
import re
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
EDITS = 3
MANIFEST = """[package]
name = "cart"
version = "0.1.0"
edition = "2024"

[dependencies]
qmesh = {{ path = "{runtime}", features = ["run"] }}
serde = {{ version = "1", features = ["derive"] }}
"""
SERVE_AND_CALL = """
pub fn serve(node: qmesh::NodeBuilder) -> qmesh::NodeBuilder {
    node.serve(CartServer::new(Basket::default))
}

pub async fn call(node: &Node) {
    let cart = node.client::<CartClient>();
    cart.add_item(Item { id: 1, name: String::new(), cents: 1 }).await.unwrap();
    cart.total().await.unwrap();
}
"""


def cpu_seconds(project: Path, *arguments: str) -> float:
    """Runs cargo without this repository's settings, and returns its user and system time."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("CARGO_", "AWS_LC")) or name == "CARGO_HOME"}
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(["cargo", *arguments, "--quiet"], cwd=project, env=environment, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def first_and_rebuild(project: Path) -> tuple[float, float]:
    """The first build, and the median of the rebuilds after an edit of a handler."""
    cpu_seconds(project, "fetch")
    first, rebuilds, source = cpu_seconds(project, "build"), [], project / "src/main.rs"
    for _ in range(EDITS):
        before, handler, after = source.read_text().partition("|item| item.cents")
        if not handler:
            sys.exit(f"{source} has no handler to edit")
        source.write_text(f"{before}{handler} + 1{after}")
        rebuilds.append(cpu_seconds(project, "build"))
    return first, statistics.median(rebuilds)


def with_contracts(project: Path, program: str, count: int) -> float:
    """Builds a new binary, so that no incremental state helps."""
    contract, numbers = program.partition("fn main")[0], range(count)
    modules = "".join(f"mod m{n} {{ {contract.replace('shop.Cart', f'shop.Cart{n}')} {SERVE_AND_CALL} }}" for n in numbers)
    serve, call = "".join(f"let node = m{n}::serve(node);" for n in numbers), "".join(f"m{n}::call(&node).await;" for n in numbers)
    main = f"qmesh::run_with(async |program| {{ let node = program.start(|node| {{ {serve} node }}).await?; {call} Ok(()) }})"
    (project / f"src/bin/with_{count}.rs").write_text(f"#![allow(unused)] {modules} fn main() -> std::process::ExitCode {{ {main} }}")
    return cpu_seconds(project, "build", "--bin", f"with_{count}")


def main() -> None:
    checkout = Path(sys.argv[1]).resolve() if sys.argv[1:] else HERE.parents[2]
    if not shutil.which("protoc"):
        sys.exit("the tonic service needs protoc; on Debian: apt-get install protobuf-compiler")
    program = re.findall(r"^```rust,no_run\n(.*?)^```", (checkout / "docs/start/first-service.md").read_text(), re.DOTALL | re.MULTILINE)[0]
    with tempfile.TemporaryDirectory() as directory:
        ours, theirs = Path(directory, "qmesh"), Path(directory, "tonic")
        (ours / "src/bin").mkdir(parents=True)
        (ours / "Cargo.toml").write_text(MANIFEST.format(runtime=checkout / "runtime"))
        (ours / "src/main.rs").write_text(program)
        shutil.copytree(HERE / "tonic", theirs)
        print(f"{'CPU seconds':12} {'qmesh':>7} {'tonic':>7} {'ratio':>7}")
        for name, qmesh, tonic in zip(("first build", "rebuild"), first_and_rebuild(ours), first_and_rebuild(theirs), strict=True):
            print(f"{name:12} {qmesh:7.1f} {tonic:7.1f} {qmesh / tonic:7.2f}")
        print(f"{'a contract':12} {(with_contracts(ours, program, 5) - with_contracts(ours, program, 1)) / 4:7.1f}")


if __name__ == "__main__":
    main()
