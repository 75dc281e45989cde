"""Checks a bill of materials against the schema of CycloneDX and against the program: `test_sbom.py BILL PROGRAM`."""

import hashlib
import json
import re
import sys
from pathlib import Path

from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator

text, program = Path(sys.argv[1]).read_text(), Path(sys.argv[2]).read_bytes()
error = JsonStrictValidator(SchemaVersion.V1_5).validate_str(text)
assert error is None, error
bill = json.loads(text)
assert bill["metadata"]["component"]["hashes"][0]["content"] == hashlib.sha256(program).hexdigest()

# For its panics and logs, the program contains the paths of source files, and so names most of its crates.
listed = {f"{component['name']}-{component['version']}" for component in bill["components"]}
found = {crate.decode() for crate in re.findall(rb"/registry/src/[^/]+/([\w.+-]+)/src/", program)}
assert len(found) > 100, found
assert found <= listed, found - listed
assert {"preact", "uplot", "@dagrejs/dagre"} <= {component["name"] for component in bill["components"]}
for_builds_and_tests = {"bindgen", "cc", "chaos", "serde_derive", "testkit"}
assert not for_builds_and_tests & {component["name"] for component in bill["components"]}
