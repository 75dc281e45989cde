"""Packs the program and the Python SDK as one wheel: `pack_wheel.py TREE SDK-WHEEL OUT-DIRECTORY`.

The wheel contains the SDK instead of depending on it, because pip would look for a dependency on PyPI, where anybody
can register a name that we have not published.
"""

import base64
import hashlib
import os
import platform
import re
import subprocess
import sys
import time
import zipfile
from pathlib import Path

NAME = "orchestra-durable"
DESCRIPTION = "Runs AI-agent workflows durably: the program `orchestra`, and the SDK for `import orchestra`."
# The libraries that every manylinux system has, as far as the program may use them (PEP 600).
LIBRARIES = re.compile(r"(libc|libm|libdl|librt|libpthread|libgcc_s|libstdc\+\+|ld-linux-[\w-]+)\.so\.\d")
# A tag names only glibc 2.x, but also stands for the libstdc++ of the systems with that glibc. These are pairs of x and
# the newest GLIBCXX_3.4.y that it promises, from the policies of auditwheel.
POLICIES = [(28, 24), (31, 28), (34, 29), (35, 30), (39, 33)]


def platform_tag(program: Path) -> str:
    """Returns the oldest manylinux that has every symbol that the program needs."""
    headers = subprocess.check_output(["objdump", "--private-headers", program], text=True)
    for library in re.findall(r"NEEDED\s+(\S+)", headers):
        if not LIBRARIES.fullmatch(library):
            sys.exit(f"error: the program needs {library}, which a wheel cannot expect: link it statically")
    glibc = max(map(int, re.findall(r"\bGLIBC_2\.(\d+)", headers)), default=0)
    libstdcxx = max(map(int, re.findall(r"\bGLIBCXX_3\.4\.(\d+)", headers)), default=0)
    this_system = int(platform.libc_ver()[1].split(".")[1])
    oldest = next((minor for minor, promised in POLICIES if libstdcxx <= promised), this_system)
    return f"manylinux_2_{max(glibc, oldest)}_{platform.machine()}"


def metadata(sdk: str) -> str:
    """Returns the metadata of the SDK, with its version and dependencies, under the name of this distribution."""
    fields = [line for line in sdk.split("\n\n")[0].splitlines() if not line.startswith(("Name:", "Summary:"))]
    fields += [f"Name: {NAME}", f"Summary: {DESCRIPTION}", "License-File: LICENSE-THIRD-PARTY"]
    return "\n".join([*fields, "", DESCRIPTION, ""])


def record(name: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{name},sha256={digest},{len(content)}\n"


def main() -> None:
    tree, sdk_wheel, out = map(Path, sys.argv[1:])
    sdk_name, version = sdk_wheel.name.split("-")[:2]
    stem = f"{NAME.replace('-', '_')}-{version}"
    tag = f"py3-none-{platform_tag(tree / 'orchestra')}"
    script, info = f"{stem}.data/scripts/orchestra", f"{stem}.dist-info"
    with zipfile.ZipFile(sdk_wheel) as sdk:
        files = {name: sdk.read(name) for name in sdk.namelist() if name.startswith("orchestra/")}
        files[script] = (tree / "orchestra").read_bytes()
        sdk_info = f"{sdk_name}-{version}.dist-info"
        files[f"{info}/METADATA"] = metadata(sdk.read(f"{sdk_info}/METADATA").decode()).encode()
        files[f"{info}/entry_points.txt"] = sdk.read(f"{sdk_info}/entry_points.txt")
    files[f"{info}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: orchestra\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()
    for licence in ("LICENSE", "LICENSE-THIRD-PARTY"):
        files[f"{info}/licenses/{licence}"] = (tree / licence).read_bytes()
    records = "".join(record(name, content) for name, content in files.items())
    files[f"{info}/RECORD"] = f"{records}{info}/RECORD,,\n".encode()

    modified = time.gmtime(int(os.environ.get("SOURCE_DATE_EPOCH", time.time())))[:6]
    with zipfile.ZipFile(out / f"{stem}-{tag}.whl", "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name, modified)
            entry.external_attr = (0o100755 if name == script else 0o100644) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


if __name__ == "__main__":
    main()
