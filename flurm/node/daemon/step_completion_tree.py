"""Reporting of step completions up slurmd's tree (`flurm.core.steps.completion_tree`) under slurmctld.

FLURM's controller notifies a slurmd that is waiting for a flurmd below it, but slurmctld does not. Under slurmctld,
this node therefore reports to its parent, as slurmd does, and forwards its children's reports. The root's parent is the
job's stepmgr node, if there is one. The tree is learned from the launch and lost when flurmd restarts.
"""

import threading
import time
from collections import OrderedDict
from typing import NamedTuple

import msgspec

from flurm.core.steps.completion_tree import WIDTH, subtrees_containing
from flurm.net import rpc
from flurm.node.daemon.controllers import Address, ControllerClient, return_code
from flurm.node.daemon.settings import FlurmdSettings
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.messages.common import StepId
from protocol.messages.steps import StepComplete

MAX_STEPS = 4096
PARENT_TIMEOUT_S = 4.0
"""How long to retry the parent node, which may not have received the step yet."""
RETRY_DELAY_S = 0.1


class _TreePosition(NamedTuple):
    """The node to which this one reports a step's completion, and the protocol version to use."""

    step: StepId
    version: int
    parent: Address | None
    """None if the parent is the controller or has no known address."""
    parent_is_stepmgr: bool


class StepCompletionTree:
    """This node's parent for each recent step in slurmd's tree of step completion reports.

    Used only under slurmctld. Thread-safe.
    """

    def __init__(self, controllers: ControllerClient, signer: FrameSigner) -> None:
        """Start with no known steps. `signer` authenticates the completions sent to parent nodes.

        `controllers` tells whether the cluster runs slurmctld, the only case in which steps report through a tree.
        """
        self._controllers, self._signer = controllers, signer
        self._lock = threading.Lock()
        self._positions: OrderedDict[tuple[int, int, int], _TreePosition] = OrderedDict()

    def add_step(
        self, step: StepId, nodes: list[str], version: int, settings: FlurmdSettings, stepmgr: str | None = None
    ) -> None:
        """Record this node's parent for a newly launched step. All of its nodes understand `version`."""
        if (
            (len(nodes) < WIDTH and not stepmgr)
            or settings.node_name not in nodes
            or not self._controllers.is_slurmctld
        ):
            return
        parents = [nodes[branch.parent] for branch in subtrees_containing(nodes.index(settings.node_name), len(nodes))]
        parent = settings.node_addresses.get(parents[-1] if parents else stepmgr or "")
        with self._lock:
            self._positions[_key(step)] = _TreePosition(step, version, parent, parent_is_stepmgr=not parents)
            if len(self._positions) > MAX_STEPS:
                self._positions.popitem(last=False)

    def is_early(self, completion: StepComplete) -> bool:
        """Return whether a child node reported a step's completion before the step arrived here."""
        return self._controllers.is_slurmctld and _key(completion.step_id) not in self._positions

    def report_to_parent(self, completion: StepComplete, timeout_s: float = 0.0) -> bool | None:
        """Send a step completion to the parent node and return whether it was accepted.

        Return None if there is no parent, in which case the completion goes to the controller.
        """
        position = self._positions.get(_key(completion.step_id))
        if position is None or position.parent is None or not self._controllers.is_slurmctld:
            return None
        record = msgspec.structs.replace(completion, step_id=position.step, send_to_stepmgr=position.parent_is_stepmgr)
        deadline_s = time.monotonic() + timeout_s
        while not self._try_send(record, position.parent, position.version):
            if time.monotonic() >= deadline_s:
                return False
            time.sleep(RETRY_DELAY_S)
        return True

    def _try_send(self, record: StepComplete, parent: Address, version: int) -> bool:
        """Send REQUEST_STEP_COMPLETE to the parent node once, and return whether it was accepted."""
        try:
            response = rpc.call(
                parent, MessageType.REQUEST_STEP_COMPLETE, self._controllers.pad_usage(record),
                version=version, signer=self._signer, timeout_s=self._controllers.timeout_s,
            )  # fmt: skip
        except rpc.UnreachableError, ProtocolError:
            return False
        return return_code(response) == 0


def _key(step: StepId) -> tuple[int, int, int]:
    """Return a wire step ID as the hashable tuple (job ID, step ID, heterogeneous component)."""
    return step.job_id, step.step_id, step.step_het_comp
