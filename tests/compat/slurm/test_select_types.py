"""SelectType with slurmd 22.05, which loads only its own plugin and cannot decode messages that name another."""

import shutil

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = pytest.mark.slurm


def conf_with_select_type(line: str) -> str:
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    return (
        "".join(conf_line for conf_line in slurm_conf().splitlines(True) if not conf_line.startswith("SelectType"))
        + f"{line}\n"
    )


@thorough_only
def test_without_select_type_generated_conf_works_and_status_warns() -> None:
    text, config_option = conf_with_select_type(""), f"--config {CLUSTER_DIR}/flurm.toml"
    with Sandbox() as box:
        box.write(f"{CLUSTER_DIR}/site.conf", text)
        start_flurm(box, "", nodes=(), slurm_conf_path=f"{CLUSTER_DIR}/site.conf")
        start_real_slurmd(box, "n1", box.run(f"{PROGRAMS}/flurm client-config --slurmd {config_option}").stdout)
        wait_for_node_state(box, "n1")
        wait_for_job_state(box, submit(box, "-w n1", "srun true"), "COMPLETED")
        assert "add SelectType=select/linear" in box.run(f"{PROGRAMS}/flurm status {config_option}").stdout


@thorough_only
@pytest.mark.parametrize(
    "line", ["SelectType=select/cons_res\nSelectTypeParameters=CR_Core", "SelectType=select/linear"]
)
def test_slurmd_runs_jobs_with_site_conf_and_generated_conf(line: str) -> None:
    text = conf_with_select_type(line)
    with Sandbox() as box:
        start_flurm(box, text, nodes=())
        generated = box.run(f"{PROGRAMS}/flurm client-config --slurmd --config {CLUSTER_DIR}/flurm.toml").stdout
        for node, node_conf in (("n1", text), ("n2", generated)):
            start_real_slurmd(box, node, node_conf)
            wait_for_node_state(box, node)
            job = submit(box, f"-w {node}", "srun echo began; sleep 100")
            wait_for_file_text(box, f"/mnt/alice/slurm-{job}.out", "began")
            box.run(f"scancel {job}")
            wait_for_job_state(box, job, "CANCELLED")
            wait_for_node_state(box, node)
