"""Assembly of the simulated site, and its return to an idle state after the faults."""

from contextlib import ExitStack
from functools import partial
from pathlib import Path

from actors import connection_handler
from actors.accounting import writer
from flurm.accounting.errors import AccountingUnavailableError
from flurm.bridge.configure import prepare_config
from flurm.controller.environment import ControllerSystem
from flurm.simulation.tree.cluster import ClusterWorld
from flurm.simulation.tree.plan import Fault, Plan
from flurm.simulation.tree.site import history
from flurm.simulation.tree.site.config import SiteConfig
from flurm.simulation.tree.site.controller import SiteController
from flurm.simulation.tree.site.database import SimDatabases
from flurm.simulation.tree.site.faults import SITE_FAULT_INJECTORS
from flurm.simulation.tree.site.invariants import SiteChecker
from flurm.simulation.tree.site.threads import SimThreads, rebind
from flurm.simulation.tree.site.users import PROBE_NAME, Administrator, SiteUser

WRITE_INTERVAL_S = 3.0
"""The accounting writer's poll interval. At its real one, SQL would take most of a run's CPU time."""
OBSERVE_INTERVAL_S = 0.25


class SiteWorld(ClusterWorld):
    """A simulated cluster with the features of a production site. Only one can be open in a process at a time."""

    fault_injectors = SITE_FAULT_INJECTORS
    controller_class = SiteController
    controllers: dict[str, SiteController]
    checker: SiteChecker
    run_time_range_s = (0.2, 4.0)
    node_poll_interval_s = 2.0
    settle_s = 0.0

    def __init__(self, plan: Plan, directory: Path) -> None:
        """Build the site under `directory` without starting it. The caller must call `close`."""
        super().__init__(plan, directory)
        self.checker = SiteChecker(self)
        self.site_config = SiteConfig(plan, directory)
        self.databases = SimDatabases(self, directory)
        self.user, self.administrator = SiteUser("f1", self), Administrator("admin", self)
        self.clients = [*self.clients[:2], self.user, self.administrator]
        self.victim = ""
        """The only controller that may lose its storage or be removed."""
        self.is_changing_members = False
        self.awaited = "the end of the faults"
        """The current step of the recovery, or an empty string after the last."""
        self._bindings = ExitStack()
        SimThreads(self.scheduler).install(self._bindings)
        self.databases.install(self._bindings)
        rebind(self._bindings, writer, "POLL_INTERVAL_S", WRITE_INTERVAL_S)
        rebind(self._bindings, connection_handler, "has_hung_up", lambda connection: False)
        self._observe_network()

    def close(self) -> None:
        """Stop all hosts, and give the controller's services their real threads and clocks back."""
        with self._bindings:
            super().close()

    def _observe_network(self) -> None:
        self.checker.observe_network()
        self.scheduler.call_at(self.scheduler.now_s + OBSERVE_INTERVAL_S, self._observe_network)

    def _apply_fault(self, fault: Fault) -> None:
        super()._apply_fault(fault)
        self.checker.observe_network()  # The fault may end before the next regular observation.

    def _heal(self) -> None:
        self.databases.outages.clear()
        super()._heal()

    def _is_quiescent(self) -> bool:
        return not self.awaited and self._has_converged()

    def _finish_work(self) -> None:
        """Take the site through the steps of its recovery, each of which must succeed eventually."""
        steps = {
            "all controllers to vote": self._has_all_voters,
            "a successful reconfiguration": self.administrator.reconfigure,
            "all controllers to use the new configuration": self._has_one_configuration,
            "all jobs and reservations to end": self._drain,
            "a job that needs all licenses and the account's whole CPU limit": self._run_probe,
            "the accounting history to be readable on all controllers": self._check_histories,
        }
        for self.awaited, step in steps.items():
            while not step():
                self.administrator.pause()
        self.awaited = ""

    def _has_all_voters(self) -> bool:
        return not self.is_changing_members and all(c.is_voting for c in self.controllers.values())

    def _has_one_configuration(self) -> bool:
        expected = prepare_config(self.controllers["c1"].load_config()).fingerprint
        readings = [c.system.env.reading if c.system else None for c in self.controllers.values()]
        return all(holder and holder.fingerprint == expected for holder in (self.checker.latest, *readings))

    def _drain(self) -> bool:
        """Cancel held jobs and delete reservations. Return whether no unfinished job or reservation is left."""
        cluster = self.checker.latest
        for job in (cluster.jobs[job_id] for job_id in sorted(cluster.pending)):
            if job.priority == 0 and job.spec.user_id == self.user.uid:
                self.user.cancel(job.id)
            elif job.priority == 0:
                self.clients[0].change_job("cancel", job.id, job.script.name)
        for name in sorted(cluster.reservations):
            self.administrator.delete_reservation(name)
        return not (cluster.pending or cluster.active or cluster.reservations or cluster.programs)

    def _run_probe(self) -> bool:
        """Submit the job that needs all limits to have been returned, and return whether it has run and ended."""
        if not self._drain():
            return False
        if any(job.script.name.startswith(PROBE_NAME) and job.node_names for job in self.checker.jobs.values()):
            return True
        self.user.submit_probe()
        return False

    def _check_histories(self) -> bool:
        """Check each controller's accounting history. Return False if one cannot be read yet."""
        histories: dict[str, history.JobRows] = {}

        def read(name: str, system: ControllerSystem) -> None:
            """Read the history of one controller."""
            assert system.env.accounts is not None
            try:
                histories[name] = history.read_job_rows(system.env.accounts.store)
            except AccountingUnavailableError as error:
                self.log_event(f"cannot read the accounting history of {name}: {error}")

        if not (self._drain() and self._has_converged()):
            return False
        jobs = dict(self.checker.jobs)
        for name, controller in self.controllers.items():
            self.administrator.run_on(controller, partial(read, name))
        if len(histories) < len(self.controllers) or jobs != self.checker.jobs:
            return False
        for message in history.check_histories(histories, jobs):
            self.checker.record_violation(message)
        self.occurrences["job in history"] += len(jobs)
        return True
