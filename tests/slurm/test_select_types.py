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


def conf_with(line: str) -> str:
    if reason := why_not("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    return "".join(each for each in slurm_conf().splitlines(True) if not each.startswith("SelectType")) + f"{line}\n"


@thorough_only
def test_where_the_site_names_none_the_file_that_flurm_writes_works_and_the_admin_is_told_of_the_other() -> None:
    text, own = conf_with(""), f"--config {CLUSTER_DIR}/flurm.toml"
    with Sandbox() as box:
        box.write(f"{CLUSTER_DIR}/site.conf", text)
        start_flurm(box, "", nodes=(), slurm_conf_path=f"{CLUSTER_DIR}/site.conf")
        start_real_slurmd(box, "n1", box.run(f"{PROGRAMS}/flurm client-config --slurmd {own}").stdout)
        await_node(box, "n1")
        await_job(box, submit(box, "-w n1", "srun true"), "COMPLETED")
        assert "add SelectType=select/linear" in box.run(f"{PROGRAMS}/flurm status {own}").stdout


@thorough_only
@pytest.mark.parametrize(
    "line", ["SelectType=select/cons_res\nSelectTypeParameters=CR_Core", "SelectType=select/linear"]
)
def test_slurmd_runs_and_ends_jobs_and_steps_on_the_sites_file_and_on_the_one_that_flurm_writes(line: str) -> None:
    text = conf_with(line)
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
