"""A cluster simulation in which every job is fenced, with the invariant that two runs never execute at once.

The controllers run their real lease code, and the nodes decide with the real `LeaseState`. Node clocks run slow by up
to the permitted drift. An administrator adds to the plan's faults by setting nodes DOWN, which ends their runs at once.
"""

from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from flurm.core.fencing.grants import MAX_CLOCK_DRIFT
from flurm.node.lease_state import REVOKED, LeaseState, Verdict
from flurm.simulation.tree.clients import SimClient
from flurm.simulation.tree.cluster import NODE_CPUS, ClusterWorld
from flurm.simulation.tree.nodes import POWER_LOSS_STATUS, ControllerUnreachableError, NoResponseError, RunKey, SimNode
from flurm.simulation.tree.plan import NODES, Plan
from flurm.slurm.launch.run_options import load_run_options
from protocol.constants import MessageType, NodeState, NodeStateFlag
from protocol.extensions import decode_reply, encode_request
from protocol.leases import LeaseRequest
from protocol.messages import ForwardData, NodeRegistration, NodeUpdate
from protocol.registration_flags import SUPERVISION_FLAG

GUARD_INTERVAL_S, RENEWAL_INTERVAL_S, MEAN_DOWN_INTERVAL_S = 0.1, 2.0, 8.0


class GuardedRun(msgspec.Struct):
    """A launched run, as its guard sees it."""

    lease_id: str
    is_executing: bool = False
    exit_status: int | None = None
    """The status with which the run ends as soon as it can execute."""


class FencedNode(SimNode):
    """A simulated node that executes a run only under a lease. Its guards outlive the daemon."""

    def __init__(self, name: str, cpus: int, world: Any) -> None:
        """Create a node without leases, whose clock has a random rate."""
        super().__init__(name, cpus, world)
        self.leases: dict[str, LeaseState] = {}
        self.runs: dict[RunKey, GuardedRun] = {}
        self._clock_rate = 1 / (1 + self.scheduler.random.uniform(0, MAX_CLOCK_DRIFT))

    def start(self) -> None:
        """Start the daemon and its renewals."""
        if not self.is_up:
            super().start()
            self.scheduler.spawn(self._renew_forever, owner=self)

    def lose_power(self) -> None:
        """Kill the daemon and all runs, and forget the leases."""
        super().lose_power()
        self.leases.clear()
        self.runs.clear()

    def enforce_leases(self) -> None:
        """Start, freeze, thaw or kill each run, as its guard would."""
        for key, run in list(self.runs.items()):
            verdict = self.leases.get(run.lease_id, REVOKED).verdict(self._now_s(), is_running=run.is_executing)
            self.world.occurrences["fenced run frozen"] += run.is_executing and verdict is Verdict.FREEZE
            run.is_executing = verdict is Verdict.RUN
            status = POWER_LOSS_STATUS if verdict is Verdict.KILL else run.exit_status if run.is_executing else None
            if status is not None:
                del self.runs[key]
                super()._on_run_ended(key, status)

    def _now_s(self) -> float:
        return float(self.scheduler.now_s * self._clock_rate)

    def _launch_job(self, record: Any) -> int:
        """Accept a run, which then waits for its lease."""
        code, key = super()._launch_job(record), (record.job_id, record.restart_cnt)
        if record.job_id in self.jobs and key in self.jobs[record.job_id].running:
            lease_id = load_run_options(record.cred.credential)["lease"]
            self.runs.setdefault(key, GuardedRun(lease_id))
            self.leases.setdefault(lease_id, LeaseState())
        return code

    def _on_run_ended(self, key: RunKey, status: int) -> None:
        """Let a run exit or handle SIGTERM once it can execute."""
        if key in self.runs:
            self.runs[key].exit_status = status

    def _renew_forever(self) -> None:
        while True:
            if self.leases:
                self._renew()
            self._sleep(RENEWAL_INTERVAL_S)

    def _renew(self) -> None:
        """Exchange one lease request with the controllers."""
        known, sent_s, held = dict(self.leases), self._now_s(), {run.lease_id for run in self.runs.values()}
        released = tuple(name for name, lease in known.items() if lease.is_revoked and name not in held)
        frozen_s = {name: round(lease.total_frozen_s(sent_s)) for name, lease in known.items()}
        request = LeaseRequest(self.name, self.name, frozen_s, released)
        try:
            _, response = self._call_controller(MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        except ControllerUnreachableError, NoResponseError:
            return
        if not isinstance(response, ForwardData):
            return
        grants = decode_reply(request, response).grants
        for name in {**known, **grants}:
            if grant := grants.get(name):
                lease = self.leases.get(name, LeaseState())
                self.leases[name] = lease.renewed(sent_s, grant.duration_s, grant.is_ending, self._now_s())
            elif name in released:
                del self.leases[name]
            else:
                self.leases[name] = REVOKED

    def _build_registration(self) -> NodeRegistration:
        """Build a registration that declares support for fencing."""
        registration = super()._build_registration()
        registration.flags |= SUPERVISION_FLAG
        return registration


class FencedWorld(ClusterWorld):
    """The basic simulated cluster with fenced jobs."""

    run_time_range_s = (5.0, 40.0)

    def __init__(self, plan: Plan, directory: Path) -> None:
        """Build the cluster with a load that leaves room for immediate reruns."""
        super().__init__(plan, directory)
        self._fenced_nodes = [FencedNode(name, NODE_CPUS, self) for name in NODES]
        self.nodes = {node.name: node for node in self._fenced_nodes}
        self.mean_request_interval_s = 6.0
        for client in self.clients:
            client.directives = "#FLURM --fence\n"
        self._admin = SimClient("admin", self)
        self._admin.uid = 0

    def run(self) -> None:
        """Run the simulation with the guards and the administrator."""
        self._check_runs()
        self.scheduler.spawn(self._set_nodes_down, owner="clients")
        super().run()

    def _check_runs(self) -> None:
        """Let the guards act, and check that no run executes once a later run of its job has been launched."""
        for node in self._fenced_nodes:
            node.enforce_leases()
        latest = dict(sorted(self.checker.job_starts))
        for node in self._fenced_nodes:
            for (job_id, number), run in node.runs.items():
                if run.is_executing and number < latest[job_id]:
                    self.checker.record_violation(f"two runs of job {job_id} at once: {number} is still on {node.name}")
        self.scheduler.call_at(self.scheduler.now_s + GUARD_INTERVAL_S, self._check_runs)

    def _set_nodes_down(self) -> None:
        """Set random nodes DOWN for a moment until the faults end."""
        rng, sleep = self.scheduler.random, partial(self.scheduler.wait_for, lambda: False)
        while self.scheduler.now_s < self.plan.seconds:
            name = rng.choice(NODES)
            self._update_node(name, NodeState.DOWN)
            self._update_node(name, NodeStateFlag.RESUME)
            sleep(rng.expovariate(1 / MEAN_DOWN_INTERVAL_S), [])

    def _finish_work(self) -> None:
        """Resume the nodes that were left DOWN, and release all jobs."""
        for name in NODES:
            self._update_node(name, NodeStateFlag.RESUME)
        super()._finish_work()

    def _update_node(self, name: str, state: int) -> None:
        update = NodeUpdate(node_names=name, node_state=int(state), reason="simulated")
        self._admin.request(MessageType.REQUEST_UPDATE_NODE, update)
