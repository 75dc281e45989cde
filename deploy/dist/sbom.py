"""Lists the crates that the program links: `sbom.py PROGRAM BILL.cdx.json NOTICES`, in the root of the repository.

Writes a bill of materials in CycloneDX 1.5, and the texts of the crates' licences. RocksDB, AWS-LC, jemalloc, LZ4 and
Zstandard appear as the `-sys` crates that contain their source. The libraries in the dashboard's bundle appear as
dependencies of the crate `dashboard`.
"""

import hashlib
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

Crate = tuple[str, str]
Json = dict[str, Any]
LICENCE_FILE = re.compile(r"(licen[cs]e|copying|notice|unlicense).*", re.IGNORECASE)
BUNDLED = Path("crates/dashboard/ui/dist/libraries.json")


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet", "--color", "never"], text=True)


def linked_crates() -> dict[Crate, set[Crate]]:
    """Returns each crate of the program with its dependencies, the program first.

    `cargo metadata` would also name optional dependencies that no feature enables. The features are those of a build
    of the whole workspace, as the program is built.
    """
    graph: dict[Crate, set[Crate]] = {}
    path: list[Crate] = []
    tree = cargo("tree", "--workspace", "--edges", "normal,no-proc-macro", "--prefix", "depth", "--format", " {p}")
    for depth, name, version in re.findall(r"^(\d+) (\S+) v(\S+)", tree, re.MULTILINE):
        path[int(depth) :] = [(name, version)]
        graph.setdefault(path[-1], set())
        if len(path) > 1:
            graph[path[-2]].add(path[-1])
    linked: dict[Crate, set[Crate]] = {}
    pending = [crate for crate in graph if crate[0] == "cli"]
    while pending:
        crate = pending.pop()
        if crate not in linked:
            linked[crate] = graph[crate]
            pending += sorted(graph[crate])
    return linked


def reference(crate: Crate) -> str:
    return "@".join(crate)


def component(package: Json, checksums: dict[Crate, str]) -> Json:
    crate = (package["name"], package["version"])
    result: Json = {"type": "library", "bom-ref": reference(crate), "name": crate[0], "version": crate[1]}
    if package["license"]:
        # Old crates separate alternatives with a slash, which SPDX does not allow.
        result["licenses"] = [{"expression": re.sub(r"\s*/\s*", " OR ", package["license"])}]
    # The crates of the workspace get no package URL: it would name somebody else's crate on crates.io.
    if crate in checksums:
        result["purl"] = f"pkg:cargo/{crate[0]}@{quote(crate[1])}"
        result["hashes"] = [{"alg": "SHA-256", "content": checksums[crate]}]
    return result


def npm_component(library: Json) -> Json:
    url = f"pkg:npm/{quote(library['name'])}@{library['version']}"
    named = {"type": "library", "bom-ref": url, "name": library["name"], "version": library["version"]}
    return named | {"licenses": [{"expression": library["license"]}], "purl": url}


def notices(packages: list[Json], bundled: list[Json]) -> str:
    """Returns each text of a licence once, after the names of the crates and libraries that come with it."""
    users: dict[str, list[str]] = {}
    for package in packages:
        directory = Path(package["manifest_path"]).parent
        # A `-sys` crate has the licence of its library in that library's directory.
        paths = [*directory.glob("*"), *(directory.glob("*/*") if package["links"] else [])]
        files = sorted(path for path in paths if path.is_file() and LICENCE_FILE.fullmatch(path.name))
        texts = [path.read_text(errors="replace").strip() for path in files]
        for text in dict.fromkeys(texts or [f"Licence: {package['license']}. The crate does not include its text."]):
            users.setdefault(text, []).append(f"{package['name']} {package['version']}")
    for library in bundled:
        users.setdefault(library["text"].strip(), []).append(f"{library['name']} {library['version']}")
    return "".join(f"\n{'=' * 80}\n{', '.join(names)}\n{'=' * 80}\n{text}\n" for text, names in users.items())


def main() -> None:
    program, bill_file, notices_file = map(Path, sys.argv[1:])
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    metadata = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", host))
    packages = {(package["name"], package["version"]): package for package in metadata["packages"]}
    locked = re.findall(r'name = "(.+)"\nversion = "(.+)"\n.+\nchecksum = "(.+)"', Path("Cargo.lock").read_text())
    checksums = {(name, version): checksum for name, version, checksum in locked}
    linked = linked_crates()
    root, *libraries = linked
    libraries.sort()
    application = component(packages[root], checksums) | {
        "type": "application",
        "name": "orchestra",
        "hashes": [{"alg": "SHA-256", "content": hashlib.sha256(program.read_bytes()).hexdigest()}],
    }
    bundled = json.loads(BUNDLED.read_text())
    scripts = [npm_component(library) for library in bundled]
    needs = {reference(crate): sorted(map(reference, linked[crate])) for crate in sorted(linked)}
    needs[reference(("dashboard", root[1]))] += [script["bom-ref"] for script in scripts]
    bill = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": application},
        "components": [component(packages[crate], checksums) for crate in libraries] + scripts,
        "dependencies": [{"ref": name, "dependsOn": needed} for name, needed in needs.items()],
    }
    bill_file.write_text(json.dumps(bill, indent=2) + "\n")
    notices_file.write_text(notices([packages[crate] for crate in libraries if packages[crate]["source"]], bundled))


if __name__ == "__main__":
    main()
