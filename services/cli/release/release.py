#!/usr/bin/env python3
"""Builds the release artifacts of qmesh for this platform.

    release.py [--binary QMESH] [--out DIR]

Writes an archive (binary, completions, man pages, systemd unit, licences), a Debian package with the same contents, and
their checksums to DIR (by default `target/release-files`). Without `--binary`, the binary is built with the `dist`
profile, for this machine's C library; build-linux makes one for others.
The output is reproducible for a given binary. Requires `strip`, and `dpkg-deb` and a binary for glibc for the package.
"""

import argparse
import gzip
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
EXECUTABLE = "qmesh.exe" if os.name == "nt" else "qmesh"
UNIT = ROOT / "examples/deploy/systemd/qmesh.service"
# Where each shell looks for completions below a prefix.
COMPLETIONS = {
    "bash": "share/bash-completion/completions/qmesh",
    "zsh": "share/zsh/vendor-completions/_qmesh",
    "fish": "share/fish/vendor_completions.d/qmesh.fish",
}
LICENCE_FILES = re.compile(r"(licen[cs]e|copying|notice|copyright)", re.IGNORECASE)
NO_TEXT = "The package says nothing more. The texts of MIT and Apache-2.0 are those in LICENSE-MIT and LICENSE-APACHE."
CONTROL = """\
Package: qmesh
Version: {version}
Architecture: {architecture}
Maintainer: The qmesh developers
Installed-Size: {kilobytes}
Depends: libc6 (>= {libc}), libgcc-s1
Section: net
Priority: optional
Description: services as actors, called by name from anywhere in a mesh
 A command line that runs nodes of a mesh, calls services, and shows what
 happens in the mesh. Nodes find each other by gossip and talk over QUIC with
 mutual TLS. The package has a unit for systemd, which is neither enabled nor
 started: systemctl enable --now qmesh
"""
# Reload systemd when the unit is added or removed. A running node keeps the old binary until it is restarted.
RELOAD = """\
#!/bin/sh
set -e
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
"""
STOP = """\
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl disable --now qmesh.service
fi
"""


def run(*command: str | Path) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8", newline="\n")
    path.chmod(mode)


def build() -> Path:
    if not shutil.which("cargo"):
        sys.exit("error: cargo is not on the PATH: install Rust from https://rustup.rs")
    run("cargo", "build", "--profile", "dist", "--locked", "--package", "qmesh-cli")
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "dist" / EXECUTABLE


def commit_date() -> int:
    """Returns the date of all packaged files, and passes it to other tools."""
    os.environ["SOURCE_DATE_EPOCH"] = run("git", "log", "-1", "--format=%ct").strip()
    return int(os.environ["SOURCE_DATE_EPOCH"])


def strip(binary: Path, to: Path) -> None:
    to.parent.mkdir(parents=True)
    # On Windows, symbols are in a separate file.
    if os.name == "nt":
        shutil.copyfile(binary, to)
    else:
        run("strip", "-o", to, binary)
    to.chmod(0o755)


def glibc(binary: Path) -> str | None:
    """Returns the oldest version of glibc that runs the binary, such as `2.34`. None if it needs no glibc."""
    versions = [(int(major), int(minor)) for major, minor in re.findall(rb"GLIBC_(\d+)\.(\d+)", binary.read_bytes())]
    return "{}.{}".format(*max(versions)) if versions else None


def target_of(binary: Path) -> str:
    """Returns the target triple of a binary that runs on this machine."""
    host = run("rustc", "--print", "host-tuple").strip()
    return host if glibc(binary) else host.replace("-linux-gnu", "-linux-musl")


def licences() -> str:
    """Lists the binary's dependencies and their licences. Identical licence texts appear once."""
    listed = run("cargo", "tree", "--locked", "--package", "qmesh-cli", "--edges", "normal", "--prefix", "none", "--format", "{p}")
    used = {tuple(line.split()[:2]) for line in listed.splitlines()}
    packages = json.loads(run("cargo", "metadata", "--locked", "--format-version", "1"))["packages"]
    texts: dict[str, list[str]] = {}
    for package in sorted(packages, key=lambda package: (package["name"], package["version"])):
        if (package["name"], f"v{package['version']}") not in used or package["source"] is None:
            continue
        title = f"{package['name']} {package['version']} ({package['license'] or 'see below'})"
        folder = Path(package["manifest_path"]).parent
        files = [file for file in sorted(folder.iterdir()) if file.is_file() and LICENCE_FILES.match(file.name)]
        for text in [file.read_text(encoding="utf-8", errors="replace").strip() for file in files] or [NO_TEXT]:
            texts.setdefault(text, []).append(title)
    return "".join(f"{'=' * 80}\n{chr(10).join(titles)}\n{'=' * 80}\n\n{text}\n\n" for text, titles in texts.items())


def install(binary: Path, prefix: Path) -> str:
    """Installs qmesh below a prefix, without the unit. Returns the version."""
    qmesh = prefix / "bin/qmesh"
    strip(binary, qmesh)
    for shell, path in COMPLETIONS.items():
        write(prefix / path, run(qmesh, "completions", shell))
    run(qmesh, "man", prefix / "share/man/man1")
    document = prefix / "share/doc/qmesh"
    for name in ["README.md", "CHANGELOG.md", "LICENSE-MIT", "LICENSE-APACHE"]:
        write(document / name, (ROOT / name).read_text())
    write(document / "LICENSES-OF-DEPENDENCIES", licences())
    return run(qmesh, "--version").split()[1]


def archive(folder: Path, name: str, to: Path, date: int, level: int = 9) -> None:
    """Writes a gzipped tar file in which the folder has the given name."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = "root"
        member.mtime = date
        return member

    with (
        open(to, "wb") as file,
        gzip.GzipFile(filename="", mode="wb", fileobj=file, mtime=date, compresslevel=level) as packed,
        tarfile.open(fileobj=packed, mode="w") as tar,
    ):
        tar.add(folder, name, filter=plain)


def debian(prefix: Path, version: str, out: Path, work: Path) -> None:
    """Builds a Debian package with the same files, plus the unit."""
    package = work / "debian"
    shutil.copytree(prefix, package / "usr")
    for page in (package / "usr/share/man/man1").iterdir():
        page.with_name(f"{page.name}.gz").write_bytes(gzip.compress(page.read_bytes(), mtime=0))
        page.unlink()
    document = package / "usr/share/doc/qmesh"
    licence = "Copyright (c) The qmesh developers\nLicence: MIT or Apache-2.0, as you like.\n\n"
    write(document / "copyright", licence + (document / "LICENSE-MIT").read_text())
    for unit in (package / "usr/lib/systemd/system").iterdir():
        write(unit, unit.read_text().replace("/usr/local/bin/", "/usr/bin/"))
    architecture = run("dpkg", "--print-architecture").strip()
    kilobytes = sum(file.stat().st_size for file in package.rglob("*") if file.is_file()) // 1024
    facts = {"version": version, "architecture": architecture, "kilobytes": kilobytes, "libc": glibc(package / "usr/bin/qmesh")}
    write(package / "DEBIAN/control", CONTROL.format(**facts))
    write(package / "DEBIAN/postinst", RELOAD, 0o755)
    write(package / "DEBIAN/postrm", RELOAD, 0o755)
    write(package / "DEBIAN/prerm", STOP, 0o755)
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "--build", package, out / f"qmesh_{version}_{architecture}.deb")


def main() -> None:
    parser = argparse.ArgumentParser(description="Makes what is handed out of a version of qmesh.")
    parser.add_argument("--binary", type=Path, help="a binary that was built already")
    parser.add_argument("--out", type=Path, default=ROOT / "target/release-files")
    given = parser.parse_args()
    # The packages keep the modes of the files, and every user of the target host has to read them.
    os.umask(0o022)
    binary, out = (given.binary or build()).resolve(), given.out.resolve()
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    date = commit_date()
    with tempfile.TemporaryDirectory() as folder:
        work = Path(folder)
        prefix = work / "qmesh"
        version = install(binary, prefix)
        write(prefix / "lib/systemd/system/qmesh.service", UNIT.read_text())
        name = f"qmesh-{version}-{target_of(prefix / 'bin/qmesh')}"
        archive(prefix, name, out / f"{name}.tar.gz", date)
        if shutil.which("dpkg-deb") and glibc(prefix / "bin/qmesh"):
            debian(prefix, version, out, work)
    files = sorted(out.iterdir())
    write(out / "SHA256SUMS", "".join(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files))
    for file in files:
        print(f"{file.stat().st_size / 1e6:6.1f} MB  {file}")


if __name__ == "__main__":
    main()
