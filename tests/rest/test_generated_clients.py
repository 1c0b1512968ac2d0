"""A client that is generated from a description works: from that of real slurmrestd, and from FLURM's own."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.thorough import thorough_only

pytestmark = thorough_only

GENERATOR = Path(sys.prefix, "generator", "bin")
VERSION = {("24.11", "theirs"): 40, ("26.05", "theirs"): 45, ("24.11", "ours"): 42}
ONLY_CODE = "apis,models,supportingFiles,apiTests=false,modelTests=false,apiDocs=false,modelDocs=false"


def test_generated_clients_submit_change_cancel_and_list(site, tmp_path):
    if not (GENERATOR / "openapi-generator-cli").exists():
        pytest.skip("`make thorough PART=rest` installs OpenAPI Generator")
    for whose, version in ((whose, each) for (release, whose), each in VERSION.items() if release == site.release):
        described, name = getattr(site, whose)().ask("GET", "/openapi/v3").json, f"v0.0.{version}"
        described["paths"] = {path: each for path, each in described["paths"].items() if name in path}
        schemas = described["components"]["schemas"]
        described["components"]["schemas"] = {
            key: each for key, each in schemas.items() if name in key or "." not in key
        }
        (tmp_path / "openapi.json").write_text(json.dumps(described))
        generate = ["generate", "-g", "python", "-i", "openapi.json", "-o", whose, "--global-property", ONLY_CODE]
        subprocess.run([GENERATOR / "openapi-generator-cli", *generate], cwd=tmp_path, check=True, capture_output=True)
        script = Path(__file__).with_name("generated_client.py")
        command = f"PYTHONPATH={tmp_path / whose} {GENERATOR}/python -P {script} {version} http://127.0.0.1:9090"
        said = site.does(f"{command} {site.token('root')}", host=True, timeout_s=300)
        assert said.splitlines() == ["made changed 3 CANCELLED", "seen", "batch true", "404"]
