"""The guide to fault-tolerant training quotes examples/training, whose own test passes."""

import os
import re
import socket
import subprocess
import sys

from tests.support.faults.training import EXAMPLE, TORCH_BIN, needs_torch
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only


def test_guide_quotes_the_example():
    blocks = re.findall(r"```(?:bash|py)\n(.*?)```", (ROOT / "docs/user-guide/training.md").read_text(), re.S)
    (script,) = blocks
    assert script == (EXAMPLE / "train.sh").read_text()
    assert "def save_checkpoint(" in (EXAMPLE / "train.py").read_text()


def test_guide_quotes_the_tested_callbacks():
    callbacks = re.findall(r"```python\n(class .*?)```", (ROOT / "docs/user-guide/training.md").read_text(), re.S)
    programs = "".join(file.read_text() for file in (ROOT / "tests/support/training/programs").glob("*.py"))
    assert [callback in programs for callback in callbacks] == [True, True]


@thorough_only
@needs_torch
def test_checkpoint_test_of_the_example_passes(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
    env = {"PATH": f"{os.environ['PATH']}:{TORCH_BIN}", "MASTER_PORT": str(port), "GLOO_SOCKET_IFNAME": "lo"}
    options = ["--timeout=0", f"--basetemp={tmp_path}/example", "-p", "no:cacheprovider"]
    subprocess.run([sys.executable, "-m", "pytest", *options, EXAMPLE], env=os.environ | env, check=True)
