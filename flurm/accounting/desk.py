"""One client's conversation. What he changes stays in his draft, and holds nobody up, until he commits it; if the
registry has changed meanwhile, his requests are decided once more on the new one."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from flurm.accounting.keeper import Keeper
from flurm.accounting.registry.draft import Draft
from flurm.bridge import users
from flurm.bridge.configure import slurm_user_id
from flurm.core.records.registry import Association, Registry, Tres
from flurm.net.persistent import TurnedDown
from protocol.errno import Errno
from protocol.messages import DbdLines

__all__ = ["Desk"]

TRIES = 50
MOST_CHANGES = 200_000


@dataclass(eq=False)
class Desk:
    """`uid` is from his credential, `cluster` the one that he says he is of; `here` the address that he has called."""

    keeper: Keeper
    uid: int
    version: int
    cluster: str = ""
    peer: str = ""
    here: tuple[str, int] = ("", 0)
    is_over: bool = False
    """He has hung up, or is to be hung up on."""
    is_controller: bool = False
    """He is the one that his cluster has."""
    _base: Registry = field(default_factory=Registry)
    _changes: list[tuple[Callable[[], Any], Any]] = field(default_factory=list)
    draft: Draft = field(init=False)

    def decide(self, work: Callable[[], Any]) -> Any:
        """What `work` answers. What it does to the draft counts unless it raises, or answers with an error."""
        if not self._changes:
            self._begin()
        draft, registry, reported = self.draft, self.draft.registry, len(self.draft.reports)
        draft.now_s, counts = int(time.time()), False
        try:
            answer = work()
            if len(draft.reports) > MOST_CHANGES:
                raise TurnedDown(
                    Errno.ESLURM_RESULT_TOO_LARGE,
                    f"At most {MOST_CHANGES} accounting changes are allowed in one commit",
                )
            counts = not (isinstance(answer, DbdLines) and answer.return_code)
        finally:
            if not counts:
                draft.registry, draft.reports = registry, draft.reports[:reported]
        if draft.registry is not registry or len(draft.reports) > reported:
            if not self._changes:  # Slurm's sacctmgr says that all is well whatever is answered to its commit
                self.keeper.check_can_commit()
            self._changes.append((work, answer))
        return answer

    def commit(self) -> None:
        """Make the draft final, or raise TurnedDown or Away; either way the next request begins a new one."""
        try:
            for _ in range(TRIES):
                if not self._changes or self._is_taken():
                    return
                self._decide_again()
            raise TurnedDown(
                Errno.SLURM_ERROR,
                "Nothing was changed: the commit repeatedly conflicted with other accounting changes; try again",
            )
        finally:
            self.roll_back()

    def roll_back(self) -> None:
        """Forget the draft."""
        self._changes = []

    def _is_taken(self) -> bool:
        rows = tuple(self.draft.registry.rows_since(self._base))
        is_taken = self.keeper.commit(self._base.version, rows, self.draft.reports)
        if not self.is_controller and not any(isinstance(row, Tres) for row in rows):  # one that starts adds these
            self.keeper.await_controllers()
        return is_taken

    def _decide_again(self) -> None:
        changes, self._changes = self._changes, []
        for work, before in changes:
            now = self.decide(work)
            if isinstance(now, DbdLines) and not {*(now.items or ())} <= {*before.items}:
                raise TurnedDown(
                    Errno.SLURM_ERROR,
                    "Nothing was changed: after a concurrent change, the command would affect more records than "
                    "were shown",
                )

    def _begin(self) -> None:
        config, self._base = self.keeper.config, self.keeper.registry()
        self.draft = Draft(
            self._base,
            self.uid,
            is_super_user=self.uid in (0, slurm_user_id(config)),
            name=users.user_name(self.uid) or str(self.uid),
            version=self.version,
            private=config.private_data,
            uid_of=users.uid_in_any_case,
            jobs_of=self._jobs_of,
            jobs_in=self._jobs_in,
        )

    def query(self, name: str, argument: Any = None) -> Any:
        """Run one of the history queries of `flurm.accounting.queries` for this client."""
        return self.keeper.query(name, argument, self.draft)

    def _jobs_in(self, qos_ids: Sequence[int]) -> list[int]:
        return [job.id for job in self.query("active jobs") if job.qos_id in qos_ids]

    def _jobs_of(self, associations: Sequence[Association]) -> list[tuple[int, Association]]:
        by_id = {(each.cluster, each.id): each for each in associations}
        keys = ((job.id, (job.cluster, job.association_id)) for job in self.query("active jobs"))
        return [(job_id, by_id[key]) for job_id, key in keys if key in by_id]
