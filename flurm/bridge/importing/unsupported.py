"""What a slurmctld has taken and FLURM would have refused (`flurm.bridge.unbuilt`): it comes along without that."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from flurm.bridge.importing import saved
from flurm.bridge.importing.answers import Answers, Note
from flurm.bridge.importing.jobs import job_id_of
from flurm.bridge.unbuilt import asked_for
from flurm.core.records.cluster import Cluster
from protocol.hostlist import fold
from protocol.messages import JobDescription, NodeUpdate, PartitionUpdate

__all__ = ["unsupported"]


def unsupported(cluster: Cluster, answers: Answers) -> list[Note]:
    """Of nodes, partitions, and the jobs in `cluster` that have not ended."""
    return [
        Note(about, f"FLURM does not support {', '.join(dict.fromkeys(options))}")
        for about, options in _asked(cluster, answers)
        if options
    ]


def _asked(cluster: Cluster, answers: Answers) -> Iterator[tuple[str, list[str]]]:
    settings = cluster.settings
    nodes: dict[str, list[str]] = {}
    for node in answers.nodes:
        for option in asked_for(NodeUpdate, node, settings):
            nodes.setdefault(option, []).append(node.name or "")
    for option, names in nodes.items():
        yield f"node {fold(names)}", [option]
    for partition in answers.partitions:
        yield f"partition {partition.name}", asked_for(PartitionUpdate, partition, settings)
    for info in answers.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is not None and not job.state.is_finished:
            kept = saved.find(answers.saved, job.id, info)
            segment_size = info.segment_size or (kept.job_details.details_segment_size if kept else 0)
            records = filter(None, (replace(info, segment_size=segment_size), kept))
            yield f"job {job.id}", [each for record in records for each in asked_for(JobDescription, record, settings)]
