"""A static cluster with many different job and node states, for client commands to query.

It extends the recorded cluster in `tests.support.bridge.recorded_state` with more nodes and users. States that the
recording does not reach are patched into the controller's responses, and all timestamps are shifted to end at the
present.
"""

import time
from typing import Any

import msgspec
from immutables import Map

from flurm.bridge.context import Context
from flurm.config.records import Config, PartitionConfig
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import Node, Partition
from protocol.codec import decode_body
from protocol.constants import (
    EXTERN_STEP,
    INTERACTIVE_STEP,
    NO_VAL,
    SELECT_CONS_TRES,
    JobState,
    JobStateFlag,
    MessageType,
    NodeState,
    NodeStateFlag,
    ShowFlag,
)
from protocol.messages import (
    JobInfo,
    JobInfoResponse,
    NodeInfo,
    NodeInfoResponse,
    ReturnCode,
    StepId,
    StepInfo,
    StepInfoResponse,
)
from protocol.versions import Version
from tests.support.bridge import recorded, recorded_state
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.flurmd.fake_controller import ReceivedRequest

__all__ = ["QUERIES", "BusyCluster"]

VERSION = Version.V22_05
ROOT, DAEMON, BIN, NOBODY, UNKNOWN = 0, 1, 2, 65534, 4242
"""Users that exist on every Debian system, and one uid without an account."""
_N, _NF, _J, _JF = NodeState, NodeStateFlag, JobState, JobStateFlag
_USERS = {"single": DAEMON, "dist": DAEMON, "excl": BIN, "fail": BIN, "share": NOBODY, "gone": UNKNOWN}
_NODE_OVERRIDES: dict[str, dict[str, Any]] = {
    "n5": {"node_state": _N.IDLE | _NF.NO_RESPOND, "real_memory": 2048, "cpu_load": 150, "free_mem": 512},
    "n6": {"node_state": _N.DOWN | _NF.NO_RESPOND, "reason": "Not responding", "reason_time": -3600,
           "reason_uid": ROOT},
    "n7": {"node_state": _N.ALLOCATED | _NF.DRAIN, "alloc_cpus": 4, "reason": "kernel, then disk",
           "reason_time": -3600, "reason_uid": DAEMON},
    "n8": {"node_state": _N.ALLOCATED, "alloc_cpus": 4, "cpu_load": 399, "free_mem": 100},
    "n9": {"node_state": _N.IDLE | _NF.MAINT | _NF.RES},
    "n10": {"node_state": _N.IDLE | _NF.POWERED_DOWN | _NF.CLOUD, "weight": 9},
    "n11": {"node_state": _N.IDLE | _NF.POWERING_UP | _NF.CLOUD, "weight": 9},
    "n12": {"node_state": _N.IDLE | _NF.REBOOT_REQUESTED, "reason": "Reboot ASAP", "reason_time": -3600,
            "reason_uid": ROOT},
    "n13": {"node_state": _N.IDLE | _NF.PLANNED, "gres": "gpu:a100:2(S:0)", "gres_used": "gpu:a100:0(IDX:N/A)"},
    "n14": {"node_state": _N.IDLE | _NF.COMPLETING, "gres": "gpu:a100:2(S:0)", "gres_used": "gpu:a100:1(IDX:0)"},
    "n15": {"node_state": _N.IDLE | _NF.RES, "comment": "for the course", "extra": "rack 2"},
    "n16": {"node_state": _N.IDLE | _NF.FAIL, "reason": "fan", "reason_time": -3600, "reason_uid": UNKNOWN},
    "big1": {"node_state": _N.ALLOCATED, "alloc_cpus": 64, "cpus": 128, "cpus_efctv": 128,
             "sockets": 2, "cores": 32, "threads": 2, "real_memory": 1031000, "tmp_disk": 960000,
             "features": "avx512,ib", "features_act": "avx512"},
}  # fmt: skip
"""Response fields to overwrite for each node beyond the four recorded ones."""
_JOB_OVERRIDES: dict[str | int, dict[str, Any]] = {
    "single": {"job_state": _J.SUSPENDED, "nodes": "n1", "pre_sus_time": 90, "suspend_time": -60, "start_time": -150},
    "noreq": {"job_state": _J.COMPLETE | _JF.COMPLETING, "nodes": "n[1-2,14]", "num_nodes": 3, "start_time": -99,
              "end_time": -9, "state_reason": 0},
    "mem0": {"job_state": _J.RUNNING | _JF.CONFIGURING, "nodes": "n11", "start_time": -5, "state_reason": 0},
    "script": {"job_state": _J.TIMEOUT, "nodes": "n8", "start_time": -400, "end_time": -40, "state_reason": 23},
    "range": {"job_state": _J.NODE_FAIL, "nodes": "n6", "start_time": -400, "end_time": -50, "state_reason": 0},
    "twoc": {"job_state": _J.OOM, "nodes": "n8", "start_time": -300, "end_time": -30, "state_reason": 0},
    "held": {"job_state": _J.PREEMPTED, "nodes": "n8", "start_time": -300, "end_time": -30, "state_reason": 0},
    "admin": {"job_state": _J.PENDING | _JF.REQUEUE_HOLD, "account": "proj1", "qos": "high", "priority": 0},
    "wide": {"job_state": _J.PENDING | _JF.SPECIAL_EXIT, "account": "proj2", "wckey": "key"},
    "whole": {"het_job_id": 70005, "het_job_id_set": "70005-70006", "account": "proj1", "licenses": "matlab:2"},
    "mincpu": {"time_limit": 0xFFFFFFFF, "tres_per_node": "gres:gpu:2", "licenses": "ansys:1,matlab:1"},
    "dist": {"name": "a name that is longer than its column", "resv_name": "course", "comment": "two words"},
    "excl": {"time_limit": 3 * 1440 + 61, "start_time": -2 * 86400 - 3661, "qos": "normal", "num_cpus": 2048},
    "share": {"array_job_id": 70013, "array_task_id": NO_VAL, "array_task_str": "0x3FF", "array_max_tasks": 2},
    70027: {"job_state": _J.PENDING, "nodes": "", "start_time": -1},
    70029: {"job_state": _J.PENDING, "nodes": "", "start_time": -1},
    70039: {"start_time": 1800},  # The recorded begin time would pass during a slow test and change the order.
    "feat": {"state_desc": "Nodes required for job are DOWN", "state_reason": 2, "priority": 0xFFFFFFF0},
}  # fmt: skip
"""Response fields to overwrite for jobs, by name or ID. Times are in seconds relative to now."""
_TIME_FIELDS = {"start_time", "end_time", "suspend_time", "reason_time"}
_CONFIG = Config(
    cluster_name="typed", partitions=tuple(PartitionConfig(name=name) for name in ("debug", "long", "down", "drained"))
)


QUERIES = frozenset(
    (
        MessageType.REQUEST_JOB_INFO,
        MessageType.REQUEST_JOB_INFO_SINGLE,
        MessageType.REQUEST_JOB_USER_INFO,
        MessageType.REQUEST_JOB_STEP_INFO,
        MessageType.REQUEST_NODE_INFO,
        MessageType.REQUEST_NODE_INFO_SINGLE,
        MessageType.REQUEST_PARTITION_INFO,
        MessageType.REQUEST_RESERVATION_INFO,
        MessageType.REQUEST_LICENSE_INFO,
        MessageType.REQUEST_TOPO_INFO,
        MessageType.REQUEST_BUILD_INFO,
        MessageType.REQUEST_BATCH_SCRIPT,
        MessageType.REQUEST_JOB_READY,
        MessageType.REQUEST_FED_INFO,
    )
)


class BusyCluster:
    """A read-only cluster that responds to queries, and acknowledges but ignores all other requests."""

    def __init__(self) -> None:
        self.now_s = int(time.time())
        self._cluster = _build_cluster(self.now_s - recorded.load_reply("22.05", "mixed", "jobs2", VERSION).now_s)
        self._extra_steps = _build_steps(self.now_s)

    def respond(self, request: ReceivedRequest) -> tuple[int, Any]:
        """Return the message type and record of the controller's response, with the overrides applied."""
        if request.msg_type not in QUERIES:
            return MessageType.RESPONSE_SLURM_RC, ReturnCode()
        context = Context(self._cluster, VERSION, ROOT, ROOT, self.now_s, _CONFIG, read_blob=lambda digest: SCRIPT)
        query = request.record
        if request.msg_type in (MessageType.REQUEST_JOB_INFO, MessageType.REQUEST_JOB_USER_INFO):
            # A filter by state would apply before the overrides.
            query = msgspec.structs.replace(query, show_flags=query.show_flags & ~ShowFlag.STATES)
        msg_type, body = dispatch_request(request.msg_type, query, context)
        record = decode_body(msg_type, body, VERSION) if isinstance(body, bytes) else body
        match record:
            case JobInfoResponse():
                for job in record.jobs:
                    self._apply_overrides(
                        job, _JOB_OVERRIDES.get(job.name or "", {}) | _JOB_OVERRIDES.get(job.job_id, {})
                    )
            case NodeInfoResponse():
                for node in record.node_array:
                    self._apply_overrides(node, _NODE_OVERRIDES.get(node.name or "", {}))
            case StepInfoResponse():
                record.job_steps += [step for step in self._extra_steps if _matches_step(request.record.step_id, step)]
                record.job_step_count = len(record.job_steps)
        return msg_type, record

    def _apply_overrides(self, record: JobInfo | NodeInfo, overrides: dict[str, Any]) -> None:
        for name, value in overrides.items():
            setattr(record, name, value + self.now_s if name in _TIME_FIELDS else value)
        if isinstance(record, NodeInfo) and "alloc_cpus" in overrides:
            record.select_nodeinfo.alloc_cpus = record.alloc_cpus


SCRIPT = b"#!/bin/sh\ntrue\n"


def _shift_times(record: Any, offset_s: int) -> Any:
    """Return a copy of the record with every timestamp that is set moved by `offset_s`."""
    times = {name: getattr(record, name) for name in record.__struct_fields__ if name.endswith("_s")}
    return record.with_(**{name: time_s + offset_s for name, time_s in times.items() if (time_s or 0) > 1_000_000_000})


def _build_cluster(offset_s: int) -> Cluster:
    """Return the recorded cluster, shifted in time, with extra nodes, partitions and job owners."""
    base = recorded_state.build_cluster("22.05", "mixed", VERSION)
    order = (*base.node_order, *_NODE_OVERRIDES)
    nodes = {name: _shift_times(node, offset_s) for name, node in base.nodes.items()} | {
        name: Node(name, index, cpus=4, sockets=1, cores_per_socket=4, real_memory_mib=4000, state=NodeState.IDLE)
        for index, name in enumerate(order[4:], 4)
    }
    all_nodes_mask = (1 << len(order)) - 1
    partitions = {
        "debug": base.partitions["debug"].with_(node_mask=0xFF),
        "long": base.partitions["long"].with_(node_mask=0xFFF0, max_nodes=4, min_nodes=2, over_subscribe="FORCE"),
        "big": Partition("big", "ALL", all_nodes_mask, root_only=True, allow_groups="staff", priority_tier=10),
        "empty": Partition("empty"),
        "secret": Partition("secret", "n1", 1, hidden=True),
    }
    jobs = {}
    for job in base.jobs.values():
        user = _USERS.get(job.script.name, ROOT)
        spec = _shift_times(job.spec, offset_s).with_(user_id=user, user_name=None, group_id=user)
        jobs[job.id] = _shift_times(job, offset_s).with_(spec=spec)
    return base.with_(
        node_order=order,
        nodes=Map(nodes),
        partitions=base.partitions.update(partitions),
        jobs=Map(jobs),
    )


def _matches_step(requested: StepId, step: StepInfo) -> bool:
    is_job = requested.job_id in (NO_VAL, step.step_id.job_id, step.array_job_id)
    return is_job and requested.step_id in (NO_VAL, step.step_id.step_id)


def _make_step_id(job_id: int, step_id: int) -> StepId:
    return StepId(job_id=job_id, step_id=step_id, step_het_comp=NO_VAL)


def _build_steps(now_s: int) -> list[StepInfo]:
    """Return sample steps: ordinary ones, one in an array task, an extern step and an interactive step."""
    base = StepInfo(
        array_task_id=NO_VAL, num_cpus=2, num_tasks=2, time_limit=0xFFFFFFFF, state=JobState.RUNNING, run_time=75,
        start_time=now_s - 75, partition="debug", nodes="n[1-2]", name="a.out", select_jobinfo=SELECT_CONS_TRES,
    )  # fmt: skip
    change = msgspec.structs.replace
    return [
        change(base, step_id=_make_step_id(70000, 0)),
        change(
            base,
            step_id=_make_step_id(70000, 1),
            name="second",
            time_limit=90,
            tres_per_step="cpu:1",
            tres_per_node="gres:gpu:1",
            tres_per_socket="gres:gpu:2",
            tres_per_task="gres:gpu:3",
            tres_bind="gpu:closest",
            tres_freq="gpu:high",
            cpus_per_tres="gres:gpu:4",
            mem_per_tres="gres:gpu:5",
            resv_ports="12000-12001",
            network="ib",
            container="/oci",
            cluster="typed",
            cpu_freq_min=1000000,
            cpu_freq_max=2000000,
            cpu_freq_gov=0x8010,
            run_time=90061,
            start_time=now_s - 90061,
        ),
        change(base, step_id=_make_step_id(70042, 0), array_job_id=70038, array_task_id=2, user_id=DAEMON),
        change(base, step_id=_make_step_id(70001, EXTERN_STEP), name="extern", partition="long"),
        change(base, step_id=_make_step_id(70003, INTERACTIVE_STEP), name="interactive", user_id=BIN),
    ]
