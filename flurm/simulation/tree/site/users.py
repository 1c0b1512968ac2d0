"""The simulated site's user of the scheduling features, and its administrator."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from flurm.accounting.errors import AccountingUnavailableError
from flurm.controller.environment import ControllerSystem
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.otp import OtpError
from flurm.otp.runtime.sim import EPOCH_S, SimEvent
from flurm.simulation.tree.clients import SimClient
from flurm.simulation.tree.name_service import UIDS
from flurm.simulation.tree.plan import NODES
from flurm.simulation.tree.site import config
from flurm.simulation.tree.site.controller import SiteController
from protocol.constants import MessageType, ReservationFlag
from protocol.messages import KillStep, ReservationName, ReservationUpdate, ReturnCode
from protocol.messages.common import StepId

RETRY_DELAY_S = 0.5
ARRAY_TASKS, ARRAY_THROTTLE = 3, 2
PROBE_NAME = "probe"


class SiteUser(SimClient):
    """A user who submits arrays, dependent, licensed, parallel and urgent jobs, and jobs in reservations."""

    uid = UIDS["bob"]

    def _send_random_request(self, rng: Any) -> None:
        self.submitted += 1
        name = f"{self.name}-{self.submitted}"
        fields: dict[str, Any] = {"num_tasks": rng.choice((1, 2, 4))}
        match rng.choice(("array", "dependency", "license", "parallel", "urgent", "urgent", "reservation", "cancel")):
            case "array":
                fields["array_inx"] = f"1-{ARRAY_TASKS}%{ARRAY_THROTTLE}"
            case "dependency" if self.jobs:
                kind, job_id = rng.choice(("afterok", "afterany")), self.jobs[-1][0]
                fields["dependency"] = f"{kind}:{job_id}"
            case "parallel":
                fields.update(min_nodes=2, num_tasks=6)
            case "urgent":
                fields.update(partition=config.URGENT_PARTITION, num_tasks=4)
            case "reservation" if reservations := self.world.checker.latest.reservations:
                fields["reservation"] = max(reservations)
            case "cancel" if self.jobs:
                self.cancel(rng.choice(self.jobs[-3:])[0])
                return
            case _:
                fields["licenses"] = f"{config.LICENSE}:{rng.randint(1, config.LICENSE_COUNT)}"
        self.submit(name, min_cpus=fields["num_tasks"], **fields)

    def cancel(self, job_id: int) -> None:
        """Cancel a job or a whole array."""
        self.request(
            MessageType.REQUEST_KILL_JOB, KillStep(step_id=StepId(job_id=job_id), sjob_id=str(job_id), signal=9)
        )

    def submit_probe(self) -> None:
        """Submit a job that can start only if all licenses and all CPUs of the account have been returned."""
        self.submitted += 1
        self.submit(
            f"{PROBE_NAME}-{self.submitted}",
            min_cpus=config.ACCOUNT_CPUS,
            num_tasks=config.ACCOUNT_CPUS,
            licenses=f"{config.LICENSE}:{config.LICENSE_COUNT}",
        )


class Administrator(SimClient):
    """The administrator, who manages accounts, reservations, the configuration and the Raft membership."""

    uid = 0

    def run(self, until_s: float) -> None:
        """Create the accounts, then change reservations and the configuration until virtual time `until_s`."""
        while config.ACCOUNT not in self.world.checker.latest.registry.accounts:
            self.pause()
            self.run_on(self.scheduler.random.choice(list(self.world.controllers.values())), _create_accounts)
        super().run(until_s)

    def _send_random_request(self, rng: Any) -> None:
        reservations = self.world.checker.latest.reservations
        if rng.random() < 0.25:
            self.world.site_config.edit(self.scheduler.now_s)
            self.reconfigure()
        elif not reservations:
            self.submitted += 1
            start_s = int(EPOCH_S + self.scheduler.now_s) + rng.randint(0, 2)
            record = ReservationUpdate(
                name=f"r{self.submitted}", accounts=config.ACCOUNT, node_list=rng.choice(NODES[1:]),
                start_time=start_s, end_time=start_s + rng.choice((10, 3600)), flags=ReservationFlag.IGN_JOBS,
            )  # fmt: skip
            self.request(MessageType.REQUEST_CREATE_RESERVATION, record)
        elif rng.random() < 0.2:
            self.delete_reservation(min(reservations))

    def delete_reservation(self, name: str) -> None:
        """Ask to delete a reservation, which the controller refuses while jobs use it."""
        self.request(MessageType.REQUEST_DELETE_RESERVATION, ReservationName(name))

    def reconfigure(self) -> bool:
        """Run `scontrol reconfigure` and return whether it succeeded."""
        response = self.request(MessageType.REQUEST_RECONFIGURE, None)
        return isinstance(response, ReturnCode) and not response.return_code

    def set_membership(self, member: SiteController, *, is_member: bool) -> None:
        """Repeat `flurm cluster add` or `remove` on other controllers until the change is committed."""

        def change(system: ControllerSystem) -> None:
            """Request the change through one controller."""
            try:
                if is_member:
                    Membership(system).add(member.name, member.config.members()[member.name])
                else:
                    Membership(system).remove(member.name)
            except (MembershipChangeError, OtpError) as error:
                self.world.log_event(f"membership change of {member.name} failed: {error}")

        others = [controller for controller in self.world.controllers.values() if controller is not member]
        while True:
            self.run_on(self.scheduler.random.choice(others), change)
            members = self.world.checker.members
            if members is not None and not members.outgoing and (member.name in members.voters) == is_member:
                self.world.occurrences["member added" if is_member else "member removed"] += 1
                return
            self.pause()

    def run_on(self, controller: SiteController, command: Callable[[ControllerSystem], object]) -> None:
        """Run a console command on a controller, if it is up, and wait until it ends or the host loses power."""
        system, finished = controller.system, SimEvent(self.scheduler)
        if system is None or not controller.has_started:
            return
        system.beside(lambda: (command(system), finished.set()))  # type: ignore[func-returns-value]
        while controller.system is system and not finished.wait(RETRY_DELAY_S):
            pass

    def pause(self, seconds: float = RETRY_DELAY_S) -> None:
        """Wait in virtual time."""
        self.scheduler.wait_for(lambda: False, seconds, [])


def _create_accounts(system: ControllerSystem) -> None:
    """Commit the site's accounts and limits as sacctmgr does, once the cluster is in the registry."""
    backend = system.env.accounts
    assert backend is not None
    if backend.registry().sites:
        with suppress(AccountingUnavailableError):
            backend.commit(backend.registry().version, config.registry_rows(backend.local_cluster), ())
