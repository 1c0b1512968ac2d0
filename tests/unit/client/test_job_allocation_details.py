"""The per-node lines of `scontrol -d show job`, which tools parse to count GPUs in use."""

from flurm.bridge.info.jobs import job_info
from flurm.client.job_fields.allocation_details import allocation_detail_lines
from flurm.client.job_fields.schema import FormatContext
from flurm.core.records.enums import JobState
from flurm.core.records.gres import Grant
from flurm.core.records.jobs import Allocation, Job, NodeShare
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put_job
from protocol.constants import ShowFlag
from protocol.versions import Version
from tests.support.bridge import recorded_state


def test_nodes_share_a_line_only_if_gpu_indexes_match():
    shares = (
        NodeShare(n, 1, Resources(1, 100), (Grant("gpu", gpu_index, "a100"),)) for n, gpu_index in enumerate((0, 0, 1))
    )
    job = Job(7, recorded_state.SPEC, recorded_state.SCRIPT, state=JobState.RUNNING, partition="debug")
    job = job.with_(allocation=Allocation(tuple(shares)), node_names=("n1", "n2", "n3"))
    cluster = put_job(recorded_state.build_cluster_without_jobs("22.05", "idle", Version.V22_05), job)
    info = job_info(cluster, job, Version.V22_05, ShowFlag.DETAIL, lambda uid: None)
    assert allocation_detail_lines(info, FormatContext(0, details=True)) == [
        "JOB_GRES=gpu:a100:3",
        "  Nodes=n[1-2] CPU_IDs=0 Mem=100 GRES=gpu:a100:1(IDX:0)",
        "  Nodes=n3 CPU_IDs=0 Mem=100 GRES=gpu:a100:1(IDX:1)",
    ]
