"""Construction of a launch credential's body: the per-node allocation of a job and its step.

The user identity is stored in top-level fields up to 23.02 and in a nested record later. `make_credential_body` fills
in both, so one body works for every version.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby

import msgspec

from protocol.constants import NO_VAL16
from protocol.messages.common import StepId, UserIdentity
from protocol.messages.credentials import CredentialBody
from protocol.wire import Bits


class NodeCores(msgspec.Struct, frozen=True):
    """The cores and memory allocated to a job and its step on one node. Mask bit 0 is its first core."""

    sockets: int
    cores_per_socket: int
    job_mask: int
    step_mask: int
    cpus: int
    job_memory_mib: int = 0
    step_memory_mib: int | None = None


def make_credential_body(
    *,
    step_id: StepId,
    identity: UserIdentity,
    job_nodes: str,
    step_nodes: str,
    cores: Sequence[NodeCores],
    ctime_s: int,
    ntasks: int,
    account: str | None = None,
    partition: str | None = None,
    start_time_s: int = 0,
    end_time_s: int = 0,
    restart_count: int = 0,
    std_in: str | None = None,
    std_out: str | None = None,
    std_err: str | None = None,
) -> CredentialBody:
    """Build the body of a launch credential.

    `cores` has one entry per node of the job. `job_nodes` and `step_nodes` are hostlist expressions.
    """
    layout = _run_length_encode((node.cores_per_socket, node.sockets) for node in cores)
    cpus = _run_length_encode(node.cpus for node in cores)
    job_memory = _run_length_encode(node.job_memory_mib for node in cores)
    step_memory = _run_length_encode(node.step_memory_mib for node in cores if node.step_memory_mib is not None)
    total_cores = sum(node.sockets * node.cores_per_socket for node in cores)
    body = CredentialBody(
        step_id=step_id,
        id=identity,
        job_core_spec=NO_VAL16,
        job_account=account,
        job_partition=partition,
        job_start_time=start_time_s,
        job_end_time=end_time_s,
        job_restart_cnt=restart_count,
        job_oversubscribe=NO_VAL16,
        job_std_in=std_in,
        job_std_out=std_out,
        job_std_err=std_err,
        step_hostlist=step_nodes,
        job_hostlist=job_nodes,
        ctime=ctime_s,
        tot_core_cnt=total_cores,
        job_core_bitmap=Bits(total_cores, _concatenate_masks(cores, "job_mask")),
        step_core_bitmap=Bits(total_cores, _concatenate_masks(cores, "step_mask")),
        core_array_size=len(layout),
        cores_per_socket=[value[0] for value, _ in layout],
        sockets_per_node=[value[1] for value, _ in layout],
        sock_core_rep_count=[count for _, count in layout],
        cpu_array_count=len(cpus),
        cpu_array=[value for value, _ in cpus],
        cpu_array_reps=[count for _, count in cpus],
        job_nhosts=len(cores),
        job_ntasks=ntasks,
        job_mem_alloc_size=len(job_memory),
        job_mem_alloc=[value for value, _ in job_memory],
        job_mem_alloc_rep_count=[count for _, count in job_memory],
        step_mem_alloc_size=len(step_memory),
        step_mem_alloc=[value for value, _ in step_memory],
        step_mem_alloc_rep_count=[count for _, count in step_memory],
    )
    _copy_identity_fields(body, identity)
    return body


def _copy_identity_fields(body: CredentialBody, identity: UserIdentity) -> None:
    """Copy the user identity into the top-level fields that versions up to 23.02 use."""
    for name in identity.__struct_fields__:
        setattr(body, name, getattr(identity, name))


def _run_length_encode[T](values: Iterable[T]) -> list[tuple[T, int]]:
    """Return (value, count) for each run of equal values."""
    return [(value, len(list(group))) for value, group in groupby(values)]


def _concatenate_masks(cores: Sequence[NodeCores], mask_field: str) -> int:
    """Concatenate the core masks of all nodes into one bitmap, with one bit per core."""
    joined = offset = 0
    for node in cores:
        joined |= getattr(node, mask_field) << offset
        offset += node.sockets * node.cores_per_socket
    return joined
