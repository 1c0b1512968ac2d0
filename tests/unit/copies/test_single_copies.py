"""The list of jobs with one copy, as `flurm status` prints it."""

import msgspec
from immutables import Map

from flurm.bridge.jobs.single_copies import MAX_GROUPS, summarize_single_copies
from flurm.console.unavailable_nodes import list_unavailable
from flurm.core.records.copies import CopyCount
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE


def status_line(lab, job_ids, unnamed=0):
    total = len(job_ids) + unnamed
    cluster = lab.cluster.with_(copy_counts=Map(n1=CopyCount(total, total, "no room", tuple(job_ids))))
    ((_, text),) = list_unavailable({"single_copies": msgspec.to_builtins(summarize_single_copies(cluster))})
    return text


def test_sweep_is_folded_and_hides_no_other_job():
    lab = SharedLab()
    lab.sbatch(ALICE, name="long")
    lab.sbatch(ALICE, name="sweep", array_inx="0-29")
    while started := lab.cycle():
        for job_id in started:
            lab.end(job_id)
    assert status_line(lab, [*lab.cluster.jobs, 900, 901, 902, 950]) == (
        "35 jobs have files on only one machine (35 on n1: no room): 1 long, 2_[0-29] sweep, 900-902, 950"
    )


def test_list_that_is_cut_keeps_the_count_and_the_unfinished_jobs():
    lab = SharedLab()
    for _ in range(MAX_GROUPS):
        lab.kill(lab.sbatch(ALICE, name="old"), ALICE)
    last = lab.sbatch(ALICE, name="long")
    text = status_line(lab, [*lab.cluster.jobs], unnamed=5)
    assert text.startswith(f"{MAX_GROUPS + 6} jobs have") and f": {last} long, 1 old, 2 old," in text
    assert text.endswith(f", {MAX_GROUPS - 1} old and more")


def test_controller_of_0_5_0_gives_only_ids():
    ((_, text),) = list_unavailable({"single_copies": {"jobs": 3, "reasons": ["why"], "job_ids": [4, 5]}})
    assert text == "3 jobs have files on only one machine (why): 4, 5 and more"
