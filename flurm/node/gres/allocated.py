"""The GRES that a credential allocates on this node, as environment variables and denied device files.

If the other devices are hidden, drivers number a step's devices from 0, and so do the variables. SLURM_JOB_GPUS and
SLURM_STEP_GPUS always use the node's own numbering.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from flurm.core.records.gres import GPU, MILLIGPU, MILLIGPUS_PER_GPU, MPS, SHARD, SHARED_GRES
from flurm.node.gres import binding
from flurm.node.gres.frameworks import framework_defaults
from flurm.slurm.gres_device import ENV_VAR_BY_FLAG, GresDevice, present_devices
from flurm.slurm.launch.default_variables import DefaultVariable
from flurm.slurm.launch.spec import GresAccess
from protocol.messages.gres import plugin_id

_COUNT_VARIABLES = ("SLURM_GPUS_ON_NODE", "SLURM_SHARDS_ON_NODE", "FLURM_GPU_FRACTION", "FLURM_GPU_MEMORY_MIB")
"""Values inherited from a submitting job would be wrong on any node."""
_UUID_VARIABLES = ("CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES")
_STALE_VARIABLES = (*ENV_VAR_BY_FLAG.values(), *_COUNT_VARIABLES, "SLURM_STEP_GPUS")


class GresMismatchError(Exception):
    """The controller's allocation assumes a different number of devices than this node has."""


class NodeGres(NamedTuple):
    """A node's GRES devices, and whether it denies steps access to unallocated ones."""

    devices: tuple[GresDevice, ...] = ()
    constrains_devices: bool = False


NO_NODE_GRES = NodeGres()


class _GresAllocation(NamedTuple):
    """The allocation of one GRES name: all its devices on the node, the allocated indexes and the count."""

    name: str
    devices: list[GresDevice]
    indexes: list[int]
    amount: int
    shares: Sequence[int] = ()
    """The shards or MPS amount on each allocated device, if the credential lists them."""

    @property
    def milligpus(self) -> int:
        """The part that the job has of each GPU, or 0 if these are not parts."""
        return self.amount // len(self.indexes) if self.name == MILLIGPU and self.indexes else 0


def compute_gres_access(
    node_gres: NodeGres, states: Sequence[Any], node_index: int, tasks: Sequence[int] = (), tres_bind: str | None = None
) -> GresAccess:
    """Return each task's GRES variables and the device files that the step must not open.

    `states` is the credential's GRES list for the job or step. `tasks` holds each task's core mask and is empty for a
    batch script. Raises GresMismatchError.
    """
    devices, global_ids_var = node_gres.devices, "SLURM_STEP_GPUS" if tasks else "SLURM_JOB_GPUS"
    no_devices = {
        name: "" for device in devices if device.name == GPU and device.files for name in device.env_var_names
    }
    variables, notices = [dict(no_devices) for _ in tasks or [0]], [""] * len(tasks)
    device_files = {file for device in devices for file in device.files}
    allocated: list[tuple[int, GresDevice]] = []
    renumbered: list[dict[str, str]] = [{} for _ in variables]
    defaults: tuple[DefaultVariable, ...] = ()
    for allocation in _allocations(devices, states, node_index):
        if allocation.milligpus:
            gpu = allocation.devices[allocation.indexes[0]]
            defaults = framework_defaults(gpu, allocation.milligpus / MILLIGPUS_PER_GPU)
        allocated += [(index, allocation.devices[index]) for index in allocation.indexes]
        bindings = _bind_tasks(allocation, tasks or [0], tres_bind, renumber=node_gres.constrains_devices)
        for local_id, (task_devices, notice) in enumerate(bindings):
            variables[local_id] |= _task_variables(
                allocation, task_devices, global_ids_var, renumber=node_gres.constrains_devices
            )
            ranks = {index: allocation.indexes.index(index) for index in task_devices}
            renumbered[local_id] |= _task_variables(allocation, ranks, global_ids_var, renumber=True)
            if tasks and notice:
                notices[local_id] = notice
    stale = _STALE_VARIABLES if device_files else _COUNT_VARIABLES
    allowed = {file for _, device in allocated for file in device.files}
    denied = tuple(sorted(device_files - allowed)) if node_gres.constrains_devices else ()
    return GresAccess(
        tuple(variables),
        (*stale, global_ids_var),
        denied,
        tuple(notices),
        tuple(allocated),
        tuple(renumbered),
        defaults,
    )


def _bind_tasks(
    allocation: _GresAllocation, task_cores: Sequence[int], tres_bind: str | None, *, renumber: bool
) -> Iterator[tuple[dict[int, int], str]]:
    """Apply --tres-bind to one GRES, yielding each task's devices and a message for the user or "".

    The devices are {node device index: number that the task sees}; `renumber` counts the step's devices from 0.
    `task_cores` holds each task's core mask. A task whose binding matches none of the step's devices gets the first
    one.
    """
    bind_spec, indexes = binding.bind_spec_for(allocation.name, tres_bind), allocation.indexes
    device_cores = [allocation.devices[index].cores for index in indexes]
    numbers = list(range(len(indexes))) if renumber else indexes
    bound_by_task = binding.bind_devices(
        bind_spec if indexes else "", device_cores, task_cores, numbers, allocation.shares
    )
    for local_id, bound in enumerate(bound_by_task):
        is_unmatched = bool(indexes) and not bound
        devices = {indexes[index]: numbers[index] for index in ([0] if is_unmatched else bound)}
        notice = ""
        if is_unmatched or bind_spec.startswith("verbose"):
            reason = ", because the binding matches none of the step's devices" if is_unmatched else ""
            notice = (
                f"{allocation.name}-bind: task {local_id} is bound to devices {','.join(map(str, devices))}{reason}"
            )
        yield devices, notice


def prolog_gres_variables(devices: tuple[GresDevice, ...], states: Sequence[Any], node_index: int) -> dict[str, str]:
    """Return a job's GRES variables for its Prolog or Epilog, which can see all devices."""
    try:
        return {
            name: value
            for name, value in compute_gres_access(NodeGres(devices), states, node_index).variables[0].items()
            if value
        }
    except GresMismatchError:
        return {}


def _allocations(devices: Sequence[GresDevice], states: Sequence[Any], node_index: int) -> list[_GresAllocation]:
    """Return the credential's allocation of each GRES name on this node. Raises GresMismatchError."""
    allocations = []
    for name in dict.fromkeys([*(entry.name for entry in devices), MILLIGPU]):
        matching = [entry for entry in states if entry.plugin_id == plugin_id(name)]
        bits = [
            bits for entry in matching for bits in entry.gres_bit_alloc[node_index : node_index + 1] if bits is not None
        ]
        named_devices = [
            entry for entry in devices if entry.name == (GPU if name == MILLIGPU else name) and entry.files
        ]
        if (
            bits
            and bits[0].size != len(named_devices)
            and bits[0].size != len(named_devices := present_devices(named_devices))
        ):
            raise GresMismatchError(
                f"this node has {len(named_devices)} gres/{name} devices, but the job's allocation assumes "
                f"{bits[0].size}"
            )
        indexes = [index for index in range(len(named_devices)) if any(entry.mask >> index & 1 for entry in bits)]
        if (
            amount := sum(sum(entry.gres_cnt_node_alloc[node_index : node_index + 1]) for entry in matching)
        ) or indexes:
            shares = _shares_by_device(matching, node_index, indexes) if name in SHARED_GRES else ()
            allocations.append(_GresAllocation(name, named_devices, indexes, amount, shares))
    return allocations


def _shares_by_device(states: Sequence[Any], node_index: int, indexes: list[int]) -> list[int]:
    """Return the shards or MPS amount on each of these devices. Prolog requests and old credentials list none."""
    nodes = (node for state in states for node in getattr(state, "node", ())[node_index : node_index + 1])
    rows = [node.gres_per_bit_alloc for node in nodes if node.gres_per_bit_alloc]
    return [sum(sum(row[index : index + 1]) for row in rows) for index in indexes] if rows else []


def _visible_id(allocation: _GresAllocation, index: int, number: int, variable: str, *, renumber: bool) -> str:
    """Return how a variable such as CUDA_VISIBLE_DEVICES names the device that a task knows as `number`."""
    device = allocation.devices[index]
    if uuid := device.uuid or (
        device.vendor_uuid if "env_uuid" in device.flags and variable in _UUID_VARIABLES else ""
    ):
        return uuid
    if (position := device.runtime_index) is not None:
        others = (allocation.devices[other].runtime_index for other in allocation.indexes)
        number = sum(other is not None and other < position for other in others) if renumber else position
    return str(number + device.unmanaged_before)


def _task_variables(
    allocation: _GresAllocation, numbers: dict[int, int], global_ids_var: str, *, renumber: bool
) -> dict[str, str]:
    """Return one task's variables for a GRES. `numbers` maps node device indexes to the numbers it sees."""
    devices = [allocation.devices[index] for index in numbers]
    if allocation.name == "nic" and devices:
        ports = (re.sub(r".*\D", "", device.files[0]) for device in devices)
        return {"OMPI_MCA_btl_openib_if_include": ",".join(f"mlx4_{port}" for port in ports)}
    if allocation.name not in (GPU, *SHARED_GRES):
        return {}
    variables = {"SLURM_GPUS_ON_NODE": str(len(allocation.indexes) or allocation.amount)}
    if devices:
        for name in devices[0].env_var_names[: 1 if allocation.name == MPS else None]:
            variables[name] = ",".join(
                _visible_id(allocation, *pair, name, renumber=renumber) for pair in numbers.items()
            )
        variables[global_ids_var] = ",".join(map(str, numbers))
        variables |= {"CUDA_DEVICE_ORDER": "PCI_BUS_ID"} if "nvidia_gpu_env" in devices[0].flags else {}
    if allocation.name == SHARD:
        variables["SLURM_SHARDS_ON_NODE"] = str(allocation.amount)
    if devices and (milligpus := allocation.milligpus):
        variables["FLURM_GPU_FRACTION"] = f"{milligpus / MILLIGPUS_PER_GPU:g}"
        if devices[0].memory_mib:
            variables["FLURM_GPU_MEMORY_MIB"] = str(devices[0].memory_mib * milligpus // MILLIGPUS_PER_GPU)
    if allocation.name == MPS and devices:
        # The percentage applies to every GPU, so the smallest share keeps the job within its allocation.
        amount = min(allocation.shares, default=allocation.amount // len(allocation.indexes))
        variables["CUDA_MPS_ACTIVE_THREAD_PERCENTAGE"] = str(max(1, 100 * amount // max(1, devices[0].count)))
    return variables
