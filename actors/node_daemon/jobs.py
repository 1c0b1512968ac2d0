"""What the node daemon remembers of a job."""

from __future__ import annotations

import msgspec

from actors.node_daemon import messages as m
from flurm.node.spec import StepKey


class Job(msgspec.Struct):
    """One job here: what runs of it, what has ended and is not yet known to a controller, and whether it must end.

    What runs may still be `waiting` for the job's prolog. `end` is the order to end it, `epilog_rc` what came of the
    epilog after that (None: not run).
    """

    uid: int
    leader: int = 0
    """Of its heterogeneous job, as its srun has said."""
    start_s: int = 0
    """When its latest run began, as the launches have said; 0: they have not, or an earlier daemon took them."""
    running: set[StepKey] = msgspec.field(default_factory=set)
    unacknowledged: dict[StepKey, m.Ended] = msgspec.field(default_factory=dict)
    acknowledged: set[StepKey] = msgspec.field(default_factory=set)
    waiting: set[StepKey] = msgspec.field(default_factory=set)
    end: m.Terminate | None = None
    epilog_rc: int | None = None
    is_announced: bool = False
    """Whether a controller has said that it has this node, whatever runs here."""
    ends_at_once: bool = False
    """Whether the last that was launched of it is a script whose end may be all that its controller needs."""

    @property
    def ending(self) -> bool:
        """Whether a controller wants it ended."""
        return self.end is not None
