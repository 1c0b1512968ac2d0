"""A driver that runs a policy in short cycles, as the controller does, with a virtual clock for the time budgets."""

from flurm.sched.policies import Backfill, run_policy
from flurm.sched.queue import PendingQueue


class IncrementalDriver:
    """Runs cycles on a `SchedulingSite`. Each reading of the clock takes `step_s`, which sets the size of a slice."""

    def __init__(self, site, policy=None, step_s=0.003):
        self.site, self.policy, self.step_s, self.clock_s = site, policy or Backfill(), step_s, 0.0
        self.policy.limit_cycle_time(self._read_clock)
        self._queue = PendingQueue(site.cluster, site.now_s)

    def _read_clock(self):
        self.clock_s += self.step_s
        return self.clock_s

    @property
    def claims(self):
        """The planner's claims, by queue entry."""
        return self.policy._planner._state._index.table.claims

    def plan(self):
        """Run one cycle without applying its plan."""
        site = self.site
        self._queue = self._queue.advance(site.cluster, site.now_s)
        site.plan = run_policy(self.policy, site.cluster, self._queue.packed_order, site.now_s)
        return site.plan

    def apply(self, plan):
        self.site.execute(plan.command(self.site.cluster, self.site.now_s))
        return plan

    def quick_passes(self):
        """Run and apply cycles until only a sweep remains to do, and return their plans."""
        return self._run_until(lambda plan: plan.progress.resume_in_s != 0 and not plan.starts)

    def finish_sweep(self):
        """Run and apply cycles until the running or next sweep has ended, and return their plans."""
        return self._run_until(lambda plan: plan.progress.finished_sweep or plan.progress.resume_in_s is None)

    def settle(self):
        """Run and apply cycles until no work is left, and return their plans."""
        return self._run_until(lambda plan: plan.progress.resume_in_s is None and not plan.is_news)

    def _run_until(self, is_done):
        plans = [self.apply(self.plan())]
        while not is_done(plans[-1]):
            assert len(plans) < 2000, "the planner makes no progress"
            self.clock_s += 0 if plans[-1].starts else plans[-1].progress.resume_in_s or 0
            plans.append(self.apply(self.plan()))
        return plans
