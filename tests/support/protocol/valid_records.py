"""Random records that pass the validation in Slurm's own decoders.

The WIRE tables define only the byte layout. libslurm also checks some values while decoding: counts must match their
arrays, and plugin IDs and magic numbers must be valid. The known constraints are listed here by record; all other
values stay random.
"""

from typing import Any

from protocol.layout import iter_fields, resolve_layout
from protocol.schema import Record, list_of, string
from protocol.versions import Version
from tests.support.protocol.wire_data import RandomRecordBuilder

__all__ = ["ValidRecordBuilder"]

_CONS_TRES, _NO_SWITCH, _GPU = 109, 100, 7696487
_VERSION = object()
_FIXED_VALUES = {"select_jobinfo": _CONS_TRES, "magic": 0x438A34D4}
"""Fields that have a fixed value in every record."""
_FIXED_VALUES_BY_RECORD: dict[str, dict[str, Any]] = {
    "SelectNodeInfo": {"plugin_id": _CONS_TRES},
    "SwitchStepinfo": {"plugin_id": _NO_SWITCH},
    "ForwardData": {"address": "socket"},
    "PersistInit": {"version": _VERSION},
    "DbUpdateObject": {"type": 0xFFFF, "objects": []},
    "DbdRelay": {"msg_type": 1401, "data": b"\x05\x79\0\0\0\0"},
    "GresJobState": {"plugin_id": _GPU},
    "GresStepState": {"plugin_id": _GPU},
    "GresAllocation": {"plugin_id": _GPU},
    "GresNodeState": {"plugin_id": _GPU},
    "NodeRegistration": {"gres_info_size": 0, "gres_info": b""},
}
"""Fields that have a fixed value in one record, by record name."""
_PARALLEL_ARRAYS: dict[str, tuple[tuple[str | None, tuple[str, ...]], ...]] = {
    "JobResources": (
        (None, ("sockets_per_node", "cores_per_socket", "sock_core_rep_count")),
        (None, ("cpu_array_value", "cpu_array_reps")),
        ("nhosts", ("cpus", "cpus_used", "memory_allocated", "memory_used")),
    ),
    "UserIdentity": ((None, ("gids", "gr_names")),),
    "CredentialBody": (
        (None, ("gids", "gr_names")),
        ("core_array_size", ("cores_per_socket", "sockets_per_node", "sock_core_rep_count")),
        ("cpu_array_count", ("cpu_array", "cpu_array_reps")),
        ("job_mem_alloc_size", ("job_mem_alloc", "job_mem_alloc_rep_count")),
        ("step_mem_alloc_size", ("step_mem_alloc", "step_mem_alloc_rep_count")),
    ),
    "LaunchTasksResponse": (("count_of_pids", ("local_pids", "task_ids")),),
    "ReattachTasksResponse": (("ntasks", ("gtids", "local_pids", "executable_names")),),
    "TaskExit": (("num_tasks", ("task_id_list",)),),
    "ReservationUpdate": ((None, ("node_cnts", "core_cnts")),),
    "StepLayout": ((None, ("cpt_compact_array", "cpt_compact_reps")),),
    "BuildInfoResponse": ((None, ("control_addr", "control_machine")),),
    "FileBcast": (("block_len", ("block",)),),
    "ForwardData": (("len", ("data",)),),
    "BufferItem": (("buf_size", ("data",)),),
    "Allocation": (
        ("node_cnt", ("node_addr",)),
        ("num_cpu_groups", ("cpus_per_node", "cpu_count_reps")),
    ),
    "BatchLaunch": (("num_cpu_groups", ("cpus_per_node", "cpu_count_reps")),),
    "StatsResponse": (
        ("rpc_type_size", ("rpc_type_id", "rpc_type_cnt", "rpc_type_time")),
        ("rpc_user_size", ("rpc_user_id", "rpc_user_cnt", "rpc_user_time")),
        (None, ("rpc_queue_type_id", "rpc_queue_count")),
        (None, ("rpc_dump_types", "rpc_dump_hostlist")),
    ),
}
"""Groups of equally long arrays by record name, each as (count field or None, array fields)."""


class ValidRecordBuilder(RandomRecordBuilder):
    """A builder of random records that fit a protocol version and that Slurm's decoder accepts."""

    def _random_value(self, record: Record, name: str, field_type: Any, control_fields: set[str], version: int) -> Any:
        """Return a random field value. String lists get numbers, since they usually hold IDs."""
        if field_type == list_of(string):
            return [str(self.random.randrange(1, 1000)) for _ in range(self.random.randrange(3))]
        return super()._random_value(record, name, field_type, control_fields, version)

    def record(self, record: type[Record], version: int) -> Record:
        value = super().record(record, version)
        self.apply_constraints(value, version)
        return value

    def minimal_record(self, record: type[Record], version: int) -> Record:
        """Return a record with default values, adjusted only as far as Slurm's decoder requires."""
        value = record()
        for name in record.__struct_fields__:
            inner = getattr(value, name)
            if isinstance(inner, Record):
                setattr(value, name, self.minimal_record(type(inner), version))
        self.apply_constraints(value, version)
        return value

    def apply_constraints(self, value: Record, version: int) -> None:
        """Adjust a record in place so that Slurm's decoder accepts it."""
        record = type(value)
        field_names = {field.name for field in iter_fields(resolve_layout(record, version))}
        for name in field_names & _FIXED_VALUES.keys():
            setattr(value, name, _FIXED_VALUES[name])
        if hasattr(value, "cred_version"):
            value.cred_version = version
        if record.__name__ == "SbcastCredential":
            value.signature = b"s\0" if version <= Version.V23_02 else "s"  # type: ignore[attr-defined]
        for name, fixed in _FIXED_VALUES_BY_RECORD.get(record.__name__, {}).items():
            setattr(value, name, version if fixed is _VERSION else fixed)
        for count, arrays in _PARALLEL_ARRAYS.get(record.__name__, ()):
            present = [array for array in arrays if array in field_names]
            size = min((len(getattr(value, array)) for array in present), default=0)
            for array in present:
                setattr(value, array, getattr(value, array)[:size])
            if count is not None:
                setattr(value, count, size)
