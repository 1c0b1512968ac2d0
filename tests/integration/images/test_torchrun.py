"""The manual's two-node torchrun script in an image. The test image gets PyTorch through a mount."""

import re
import sys
import sysconfig
import tempfile
from pathlib import Path

from tests.support.faults.training import TORCH_BIN, needs_torch
from tests.support.hosts.image_lab import IMAGE, ImageLab, needs_podman
from tests.support.hosts.network import needs_hosts
from tests.support.transcripts import ROOT
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts, needs_podman, needs_torch]
TRAIN = """
import torch, torch.distributed as dist
dist.init_process_group("gloo")
dist.all_reduce(total := torch.tensor(dist.get_rank() + 1))
print("sum", total.item(), "in", open("/etc/image").read(), end="")
dist.destroy_process_group()
"""


def test_two_nodes_train_together():
    script = re.search("(?s)```sh\n(#!/bin/bash.*?)```", (ROOT / "docs/user-guide/containers.md").read_text())[1]
    libraries = next(Path("/usr/lib").glob("*-linux-gnu"))
    python = (sysconfig.get_path("stdlib"), Path(sys.executable).resolve()) if sys.base_prefix == "/usr" else ()
    mounts = ",".join(f"{path}:{path}:ro" for path in (sys.prefix, libraries, *(python or [sys.base_prefix])))
    options = f"--container-image {IMAGE} --container-mounts {mounts} --env PATH={TORCH_BIN}:/usr/local/bin:/bin"
    with tempfile.TemporaryDirectory() as directory, ImageLab.create(Path(directory)) as lab:
        lab.check("mkdir project")
        lab.nodes[0].path("/mnt/alice/project/job.sh").write_text(script)
        lab.nodes[0].path("/mnt/alice/project/train.py").write_text(TRAIN)
        output = lab.check(f"cd project; flurm run --sync {options} job.sh")
    assert output.count("sum 3 in base") == 2
