"""Notes on options that slurmctld accepted but FLURM does not support (see `flurm.bridge.unsupported`).

The affected jobs, nodes and partitions are imported without these options.
"""

from collections.abc import Iterator

from flurm.bridge.nodes.topology import resolve_node_topology
from flurm.bridge.unsupported import find_unsupported_options
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Cluster
from flurm.migrate.convert import job_state_file
from flurm.migrate.convert.jobs import job_id_of
from flurm.migrate.convert.snapshot import ImportNote, SlurmSnapshot
from protocol.hostlist import fold
from protocol.messages import JobDescription, NodeUpdate


def unsupported_option_notes(cluster: Cluster, snapshot: SlurmSnapshot) -> list[ImportNote]:
    """Return notes on the unsupported options of nodes, partitions and unfinished imported jobs."""
    return [
        ImportNote(subject, f"FLURM does not support {', '.join(dict.fromkeys(options))}")
        for subject, options in _iter_unsupported(cluster, snapshot)
        if options
    ]


def _iter_unsupported(cluster: Cluster, snapshot: SlurmSnapshot) -> Iterator[tuple[str, list[str]]]:
    """Yield (subject, unsupported options) for nodes, partitions and unfinished jobs."""
    settings = cluster.settings
    nodes: dict[str, list[str]] = {}
    for node in snapshot.nodes:
        if isinstance(refusal := resolve_node_topology(cluster, node.topology_str or None), Rejected):
            nodes.setdefault(f"Topology={node.topology_str} ({refusal.text})", []).append(node.name or "")
        for option in find_unsupported_options(NodeUpdate, node, settings):
            nodes.setdefault(option, []).append(node.name or "")
    for option, names in nodes.items():
        yield f"node {fold(names)}", [option]
    for info in snapshot.jobs:
        job = cluster.jobs.get(job_id_of(info))
        if job is not None and not job.state.is_finished:
            saved_job = job_state_file.find_saved_job(snapshot.saved, job.id, info)
            records = filter(None, (info, saved_job))
            yield (
                f"job {job.id}",
                [name for record in records for name in find_unsupported_options(JobDescription, record, settings)],
            )
