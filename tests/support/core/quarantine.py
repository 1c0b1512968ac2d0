"""An in-memory cluster of single-CPU nodes with quarantine, and the leader's periodic work."""

from flurm.core.jobs.timers import find_due_work
from flurm.core.nodes.health.evidence import decide_on_health
from flurm.core.records.cluster import Settings
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.core.records.node_health import QuarantineSettings
from tests.support.core.world import ALICE, World

EXIT_3 = 3 << 8
HOLD_S = 300
TWO_RETRIES = FaultTolerance(retries=2, retry_delay_s=0)


class QuarantineWorld(World):
    """A `World` with helpers that produce evidence against nodes."""

    def __init__(self, nodes=4, cpus=1, is_on=True, max_fraction=0.1):
        quarantine = QuarantineSettings(2, max_fraction, HOLD_S) if is_on else None
        settings = Settings(default_memory_per_cpu_mib=100, requeue_delay_s=0, min_job_age_s=0, quarantine=quarantine)
        super().__init__(nodes, cpus, settings, max_time_min=10_000)

    def register(self, name, **options):
        """Register a node as a current flurmd, on which retries need no requeue delay."""
        super().register(name, **options)
        command = self.log[-1]
        return self.do(command.with_(facts=command.facts.with_(is_flurm=True, supervises_runs=True)))

    def tick(self, seconds=0):
        """Advance the clock and apply the commands that are then due."""
        self.now_s += seconds
        for command in find_due_work(self.cluster, self.now_s).commands(self.now_s):
            self.do(command)

    def fail_on(self, node, user=ALICE, times=1):
        for _ in range(times):
            self.end(self.start(user=user, required_nodes=node), EXIT_3)

    def fail_then_succeed(self, user):
        """Run a job that fails on the first free node and succeeds in its retry."""
        self.end(job_id := self.start(user=user, fault_tolerance=TWO_RETRIES), EXIT_3)
        self.tick(2)
        assert self.schedule() == [job_id]
        self.end(job_id)
        self.tick()

    def report_health(self, name, *problems):
        if command := decide_on_health(self.cluster, self.node(name), problems, self.now_s):
            self.do(command)

    def drained(self):
        return [name for name in self.cluster.node_order if self.node(name).is_out_of_service]

    def avoided_for_s(self, user=ALICE):
        return {entry.node: entry.until_s - self.now_s for entry in self.cluster.avoided_nodes.get(user, ())}
