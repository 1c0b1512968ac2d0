"""Simulated srun clients, which create steps in running jobs and then complete them or crash.

Like a real srun, a client that gets no response does not know whether its step exists. Such a step ends with its job.
"""

from functools import partial
from typing import Any

from flurm.core.records.enums import JobState
from flurm.simulation.tree.clients import SimClient
from flurm.simulation.tree.network import SimExchange
from flurm.simulation.tree.nodes import decode_response, encode_request
from protocol.constants import NO_VAL, NO_VAL16, MessageType, StepFlag
from protocol.errno import Errno
from protocol.messages import ReturnCode, StepComplete, StepCreateRequest, StepCreateResponse
from protocol.messages.common import StepId

MAX_STEP_TIME_S = 3.0
CRASH_RATE = 0.1
"""The probability that an srun dies before it launches its step."""
ACKNOWLEDGED_CODES = (0, Errno.ESLURM_INVALID_JOB_ID)
TIMEOUT_S = 12.0


class SimSrun(SimClient):
    """A simulated user who runs one step after another in randomly chosen running jobs."""

    def _send_random_request(self, rng: Any) -> None:
        """Create a step in a random running job, and usually report its completion after a delay."""
        job_ids = self._running_job_ids()
        if not job_ids:
            return
        job_id, tasks = rng.choice(job_ids), rng.choice((1, 1, 2, 4))
        exact = rng.random() < 0.7
        record = StepCreateRequest(
            step_id=StepId(job_id=job_id, step_id=NO_VAL, step_het_comp=NO_VAL), num_tasks=tasks, cpu_count=tasks,
            min_nodes=1, max_nodes=1, flags=StepFlag.EXCLUSIVE if exact else StepFlag.EXCLUSIVE | StepFlag.WHOLE,
            resv_port_cnt=NO_VAL16, host=self.name, srun_pid=1, relative=NO_VAL16, array_task_id=NO_VAL,
        )  # fmt: skip
        op = self._start_operation("step", "")
        op.job_id = job_id
        response = self._call_controller(op, MessageType.REQUEST_JOB_STEP_CREATE, record)
        if isinstance(response, StepCreateResponse):
            op.code = 0
            self.world.checker.on_step_created(
                job_id, response.job_step_id, response.slurm_cred.credential.job_restart_cnt
            )
            if rng.random() >= CRASH_RATE:
                wait_s = rng.uniform(0, MAX_STEP_TIME_S)
                self.scheduler.wait_for(lambda: False, wait_s, [])
                self._report_step_complete(
                    response.step_layout.node_cnt, StepId(job_id=job_id, step_id=response.job_step_id)
                )
        self._finish_operation(op, response)

    def _running_job_ids(self) -> list[int]:
        """Return the IDs of the running jobs in the newest state that any controller has."""
        states = [c.published.known_cluster for c in self.world.controllers.values() if c.is_up]
        clusters = [cluster for cluster in states if cluster is not None]
        if not clusters:
            return []
        newest = max(clusters, key=lambda cluster: cluster.version)
        return sorted(job_id for job_id in newest.active if newest.jobs[job_id].state is JobState.RUNNING)

    def _report_step_complete(self, node_count: int, step_id: StepId) -> None:
        """Report a step's completion on behalf of its nodes, retrying until a controller acknowledges it."""
        data = encode_request(
            MessageType.REQUEST_STEP_COMPLETE, StepComplete(step_id=step_id, range_last=node_count - 1), uid=0
        )
        while True:
            for name, controller in self.world.controllers.items():
                exchange = SimExchange(self.world.network, self.name, name)
                if not exchange.call(partial(controller.accept_request, data), TIMEOUT_S):
                    continue
                response = decode_response(exchange.response)[1]
                if isinstance(response, ReturnCode) and response.return_code in ACKNOWLEDGED_CODES:
                    return
            self.scheduler.wait_for(lambda: False, 0.5, [])
