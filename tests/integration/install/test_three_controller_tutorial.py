"""The commands of the three-controller tutorial run as written, on free ports."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.transcripts import ROOT, parse_examples
from tests.thorough import thorough_only

PORT = re.compile(r"\b7\d{3}\b")
STOP_DAEMONS_ON_EXIT = """trap 'set +e; kill $(jobs -p); for f in ctl?.toml; do flurm stop --config $f; done' EXIT\n"""


@thorough_only
@pytest.mark.timeout(300)
def test_jobs_run_after_the_leader_is_stopped(tmp_path: Path) -> None:
    page = (ROOT / "docs/getting-started/three-controllers.md").read_text()
    script = "".join(example.commands for example in parse_examples(page))
    documented = set(PORT.findall(script))
    ports = dict(zip(documented, free_ports(len(documented)), strict=True))
    script = PORT.sub(lambda match: str(ports[match[0]]), script)
    environment = os.environ | {"HOME": str(tmp_path), "PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    result = subprocess.run(
        ["timeout", "240", "bash", "-ec", STOP_DAEMONS_ON_EXIT + script], env=environment, text=True, check=False,
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout
    assert {"the cluster still accepts jobs", "survived the failover"} <= set(result.stdout.splitlines()), result.stdout
