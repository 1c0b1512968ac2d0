"""Tests of clients generated from the OpenAPI specifications of slurmrestd and of FLURM."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.thorough import thorough_only

pytestmark = thorough_only

GENERATOR = Path(sys.prefix, "generator", "bin")
VERSION = {("24.11", "via_slurmrestd"): 40, ("26.05", "via_slurmrestd"): 45, ("24.11", "via_flurm"): 42}
ONLY_CODE = "apis,models,supportingFiles,apiTests=false,modelTests=false,apiDocs=false,modelDocs=false"


def test_generated_clients_submit_change_cancel_and_list(site, tmp_path):
    if not (GENERATOR / "openapi-generator-cli").exists():
        pytest.skip("needs OpenAPI Generator (`make thorough PART=rest` installs it)")
    for source, version in ((source, value) for (release, source), value in VERSION.items() if release == site.release):
        spec, name = getattr(site, source)().request("GET", "/openapi/v3").json, f"v0.0.{version}"
        spec["paths"] = {path: value for path, value in spec["paths"].items() if name in path}
        schemas = spec["components"]["schemas"]
        spec["components"]["schemas"] = {key: value for key, value in schemas.items() if name in key or "." not in key}
        (tmp_path / "openapi.json").write_text(json.dumps(spec))
        generate = ["generate", "-g", "python", "-i", "openapi.json", "-o", source, "--global-property", ONLY_CODE]
        subprocess.run([GENERATOR / "openapi-generator-cli", *generate], cwd=tmp_path, check=True, capture_output=True)
        script = Path(__file__).parents[2] / "support/rest/generated_client.py"
        command = f"PYTHONPATH={tmp_path / source} {GENERATOR}/python -P {script} {version} http://127.0.0.1:9090"
        output = site.check_output(f"{command} {site.token('root')}", host=True, timeout_s=300)
        assert output.splitlines() == ["made changed 3 CANCELLED", "seen", "batch true", "404"]
