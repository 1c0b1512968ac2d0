"""An in-memory cluster with `fair_sharing` and eight GPUs, driven through the RPC handlers in virtual time."""

from typing import Any

import msgspec

from flurm.bridge import configure
from flurm.bridge.context import Context
from flurm.bridge.gpus.samples import GpuSampleTable
from flurm.bridge.handler_results import ManagerCall
from flurm.config import Config, Machine, load
from flurm.core import commands as c
from flurm.core.effects import Submitted
from flurm.core.jobs import validation
from flurm.core.records.gres import Device
from flurm.core.records.nodes import NodeFacts
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.sched.plan import plan
from flurm.sched.priority.decay import due_priority_commands
from flurm.sched.queue import queue_order
from protocol.constants import MessageType
from protocol.messages import ForwardData
from protocol.quotas import QuotaRequest, QuotaStatus
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import FakeBlobStore, dispatch_request, make_job_description
from tests.support.core.world import ALICE, BOB, EMPTY_CLUSTER, ROOT, World

CAROL, NAMELESS = 1003, 77777
NAMES = {ROOT: "root", ALICE: "alice", BOB: "bob", CAROL: "carol"}
CPUS, MEMORY_MIB, GPUS = 32, 32_000, 8


def load_lab_config(**overrides: object) -> Config:
    """Load the configuration of one node with eight GPUs. `overrides` are keys of flurm.toml."""
    node = {"name": "n1", "cpus": CPUS, "memory": MEMORY_MIB, "gres": f"gpu:{GPUS}"}
    values = {"fair_sharing": True, "proportional_defaults": True, "nodes": [node], "slurm_user": "64030"} | overrides
    return load(None, machine=Machine(hostname="ctl"), overrides={"state_dir": "/nonexistent", **values})


class _LabContext(Context):
    def user_name(self, uid: int) -> str | None:
        return NAMES.get(uid)


class SharedLab(World):
    """A `World` whose users have no accounts to begin with."""

    def __init__(self, **overrides: object) -> None:
        self.cluster, self.now_s, self.log, self.effects = EMPTY_CLUSTER, 1000, [], ()
        self.samples = GpuSampleTable()
        self.reconfigure(**overrides)
        devices = tuple(Device("gpu", index=index) for index in range(GPUS))
        facts = NodeFacts(cpus=CPUS, cores_per_socket=CPUS, real_memory_mib=MEMORY_MIB)
        self.do(c.RegisterNode(now_s=self.now_s, name="n1", facts=facts, reported_gres=devices))

    def reconfigure(self, **overrides: object) -> None:
        self.config = load_lab_config(**overrides)
        self.do(configure.build_configure_command(self.config, now_s=self.now_s, keep_changes=False))

    def send(self, msg_type: MessageType, record: Any, uid: int) -> Any:
        """Handle an RPC and return its reply. A resulting command goes through the log's encoding."""
        blobs = FakeBlobStore().introduce
        context = _LabContext(self.cluster, NEWEST, uid, uid, self.now_s, self.config, prepare_blobs=blobs)
        context.gpu_samples = self.samples
        if not isinstance(result := dispatch_request(msg_type, record, context), ManagerCall):
            return result
        command = c.decode(c.encode(result.command))
        refusal = validation.validate_submission(self.cluster, command) if isinstance(command, c.SubmitJob) else None
        return refusal or self.do(command)

    def try_sbatch(self, uid: int, gpus: int = 1, options: str = "", **fields: Any) -> Any:
        """Submit a script with a `#FLURM` line and return the reply."""
        fields |= {"tres_per_job": f"gres/gpu:{gpus}"} if gpus else {}
        record = make_job_description(user_id=uid, group_id=uid, script=f"#!/bin/sh\n#FLURM {options}\n", **fields)
        return self.send(MessageType.REQUEST_SUBMIT_BATCH_JOB, record, uid)

    def sbatch(self, uid: int, gpus: int = 1, options: str = "", **fields: Any) -> int:
        """Submit a job that must be accepted, and return its ID."""
        reply = self.try_sbatch(uid, gpus, options, **fields)
        assert isinstance(reply, Submitted), reply
        return reply.job_id

    def cycle(self) -> list[int]:
        """Update priorities, schedule and launch. Return the started jobs, and keep the last `effects` of the plan."""
        while commands := due_priority_commands(self.cluster, self.now_s):
            for command in commands:
                self.do(command)
        started, effects = self.schedule(), self.effects
        for job_id in started:
            self.do(c.LaunchDone(now_s=self.now_s, job_id=job_id, restarts=self.job(job_id).restarts))
        self.effects = effects
        return started

    def why(self, job_id: int) -> str:
        verdicts = plan(self.cluster, queue_order(self.cluster, self.now_s), self.now_s).verdicts
        return explain_pending(self.cluster, self.job(job_id), verdicts, self.now_s)

    def set_quota(
        self, target: str, uid: int = ROOT, force: bool = False, dry_run: bool = False, **amounts: Any
    ) -> Any:
        """Change the quota "per-user", "user NAME" or "account NAME", and return the reply."""
        scope, _, name = target.partition(" ")
        data = msgspec.json.encode(QuotaRequest(scope, name, amounts, force, dry_run))
        return self.send(
            MessageType.REQUEST_FORWARD_DATA, ForwardData("/dev/null/flurm-setquota", len(data), data), uid
        )

    def quotas(self, uid: int = ROOT) -> dict[str, QuotaStatus]:
        """Return the quotas that a user may see, by user or account name."""
        _, reply = self.send(MessageType.REQUEST_FORWARD_DATA, ForwardData("/dev/null/flurm-quotas"), uid)
        return {status.name: status for status in msgspec.json.decode(reply.data, type=list[QuotaStatus])}
