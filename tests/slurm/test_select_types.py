"""slurmd 22.05 loads the plugin of its own SelectType alone, and cannot read a message that names another."""

from __future__ import annotations

import shutil

import pytest

from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import await_job, await_node, await_text, start_real_slurmd, submit
from tests.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.slurm.slurm_conf import slurm_conf
from tests.slurm.test_clients import why_not
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


@thorough_only
@pytest.mark.parametrize(
    "line", ["SelectType=select/cons_res\nSelectTypeParameters=CR_Core", "SelectType=select/linear", ""]
)
def test_slurmd_runs_and_ends_jobs_and_steps_on_the_sites_file_and_on_the_one_that_flurm_writes(line: str) -> None:
    if reason := why_not("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    text = "".join(each for each in slurm_conf().splitlines(True) if not each.startswith("SelectType")) + f"{line}\n"
    with Sandbox() as box:
        start_flurm(box, text, nodes=())
        written = box.run(f"{PROGRAMS}/flurm client-config --slurmd --config {CLUSTER_DIR}/flurm.toml").stdout
        for node, its in (("n1", text), ("n2", written)):
            start_real_slurmd(box, node, its)
            await_node(box, node)
            job = submit(box, f"-w {node}", "srun echo began; sleep 100")
            await_text(box, f"/mnt/alice/slurm-{job}.out", "began")
            box.run(f"scancel {job}")
            await_job(box, job, "CANCELLED")
            await_node(box, node)
