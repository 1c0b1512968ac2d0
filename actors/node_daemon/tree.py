"""A step's end on its way up slurmd's tree (`flurm.core.jobs.step_tree`), where the controller is a slurmctld.

FLURM's controller tells a slurmd that waits for a flurmd below it; slurmctld does not. There this node tells the one
above, as slurmd does, and hands on to it what those below say. Above the root is the node that manages the job's steps,
where one does. Who they are, this node knows from the launch and until it is restarted.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from typing import NamedTuple

import msgspec

from actors.node_daemon.controllers import Address, Controllers, return_code
from actors.node_daemon.settings import Settings
from flurm.core.jobs.step_tree import WIDTH, branches
from flurm.net import rpc
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.messages.common import StepId
from protocol.messages.steps import StepComplete

__all__ = ["PATIENCE_S", "Tree"]

REMEMBERED = 4096
PATIENCE_S = 4.0
"""For the node above, at which the step may not have arrived yet."""
AGAIN_S = 0.1


class _Place(NamedTuple):
    step: StepId
    version: int
    above: Address | None
    """None where that is the controller, or has no address."""
    is_manager: bool


class Tree:
    """This node's places in the trees of its latest steps. Safe for many threads."""

    def __init__(self, controllers: Controllers, signer: FrameSigner) -> None:
        self._controllers, self._signer = controllers, signer
        self._lock = threading.Lock()
        self._places: OrderedDict[tuple[int, int, int], _Place] = OrderedDict()

    def join(
        self, step: StepId, nodes: list[str], version: int, settings: Settings, manager: str | None = None
    ) -> None:
        """A step on these nodes is launched here, in a version that all of them read."""
        if (
            (len(nodes) < WIDTH and not manager)
            or settings.node_name not in nodes
            or not self._controllers.is_slurmctld
        ):
            return
        parents = [nodes[each.parent] for each in branches(nodes.index(settings.node_name), len(nodes))]
        above = settings.node_addresses.get(parents[-1] if parents else manager or "")
        with self._lock:
            self._places[_key(step)] = _Place(step, version, above, is_manager=not parents)
            if len(self._places) > REMEMBERED:
                self._places.popitem(last=False)

    def is_early(self, ended: StepComplete) -> bool:
        """Whether a node below has told its end before the step has arrived here."""
        return self._controllers.is_slurmctld and _key(ended.step_id) not in self._places

    def tell_above(self, ended: StepComplete, patience_s: float = 0.0) -> bool | None:
        """Whether the node above has taken it; None where there is none, and it is for the controller."""
        place = self._places.get(_key(ended.step_id))
        if place is None or place.above is None or not self._controllers.is_slurmctld:
            return None
        record = msgspec.structs.replace(ended, step_id=place.step, send_to_stepmgr=place.is_manager)
        give_up_s = time.monotonic() + patience_s
        while not self._is_taken(record, place.above, place.version):
            if time.monotonic() >= give_up_s:
                return False
            time.sleep(AGAIN_S)
        return True

    def _is_taken(self, record: StepComplete, above: Address, version: int) -> bool:
        try:
            answer = rpc.call(
                above, MessageType.REQUEST_STEP_COMPLETE, self._controllers.pad_usage(record),
                version=version, signer=self._signer, timeout_s=self._controllers.timeout_s,
            )  # fmt: skip
        except (rpc.Unreachable, ProtocolError):
            return False
        return return_code(answer) == 0


def _key(step: StepId) -> tuple[int, int, int]:
    return step.job_id, step.step_id, step.step_het_comp
