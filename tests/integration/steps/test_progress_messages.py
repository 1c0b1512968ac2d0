"""Progress messages of FLURM's salloc and srun, which tools parse to find their nodes. They match 24.11."""

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, FlurmCluster
from tests.support.slurm.prerequisites import skip_reason
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]


@pytest.mark.parametrize(
    ("options", "nodes"), [("-N2 true", ["n[1-2]"]), ("-w n2 --no-shell", ["n2"]), ("-w n2 : -w n1 true", ["n2", "n1"])]
)
def test_salloc_names_the_nodes_that_are_ready(site, options, nodes):
    output = site.check_output(f"flurm salloc {options} 2>&1 | sed -n '/Granted/,$p' | grep ready")
    assert output.splitlines() == [f"salloc: Nodes {node_list} are ready for job" for node_list in nodes]


def test_quiet_salloc_and_plain_srun_print_nothing(site):
    assert site.check_output("flurm salloc -Q flurm srun true 2>&1; flurm srun true 2>&1") == ""


def test_verbose_srun_reports_task_start_and_end(site):
    output = site.check_output(
        "flurm srun -v -N2 -n3 -m cyclic sleep 0.5 2>&1 | sed -E '1,/end of/d; s/(jobid |Id=)[0-9]+/\\1J/'"
    )
    # The two tasks on n1 may be reported separately.
    assert sorted(line for line in output.splitlines() if not line.startswith("srun: n1:")) == [
        "srun: Node n1, 2 tasks started",
        "srun: Node n2, 1 tasks started",
        "srun: Nodes n[1-2] are ready for job",
        "srun: jobid J: nodes(2):`n[1-2]', cpu counts: 2(x1),1(x1)",
        "srun: launching StepId=J.0 on host n1, 2 tasks: [0,2]",
        "srun: launching StepId=J.0 on host n2, 1 tasks: 1",
        "srun: n2: task 1: Completed",
    ]


def test_salloc_reports_allocation_while_prolog_runs():
    if reason := skip_reason("22.05"):
        pytest.skip(reason)
    with FlurmCluster("22.05", ("PrologFlags=Alloc", "Prolog=/mnt/prolog")) as cluster:
        prolog = "#!/bin/sh\nuntil grep -q Waiting /mnt/root/said; do sleep 0.05; done\n"
        cluster.sandbox.write("/mnt/prolog", prolog, mode=0o755)
        salloc = f"FLURM_CONF=/mnt/cluster/flurm.toml timeout 10 {PROGRAMS}/flurm salloc -w n1 --no-shell"
        assert cluster.client(f"{salloc} 2> said; sed 's/ [0-9]*$//' said").stdout.splitlines() == [
            "salloc: Granted job allocation",
            "salloc: Waiting for resource configuration",
            "salloc: Nodes n1 are ready for job",
        ]
