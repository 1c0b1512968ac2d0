"""Usage by account: what each holds and waits for now, and what sshare tells of its past."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from flurm.bridge import rights
from flurm.core.jobs.arrays import how_many
from flurm.core.records.enums import JobState
from flurm.web.pages import rows
from flurm.web.pages.nodes import Load
from flurm.web.pages.visit import Visit
from protocol.constants import MessageType, PrivateData
from protocol.messages import AssocSharesObject, SharesRequest

__all__ = ["view"]

MOST_LINES = 500


class Share(NamedTuple):
    """A line of sshare, so many levels below the root."""

    depth: int
    told: AssocSharesObject


def view(visit: Visit) -> dict[str, Any]:
    """Under PrivateData=usage the visitor's own alone."""
    context, is_private = visit.context, rights.hides(visit.context, PrivateData.USAGE)
    accounts: dict[str, Counter[str]] = defaultdict(Counter)
    users: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    for first, jobs in visit.site.kinds.seen(context):
        if first.state.is_finished or (is_private and first.spec.user_id != context.uid):
            continue
        if first.state is JobState.PENDING:
            held = {"pending": sum(map(how_many, jobs))}
        elif first.state is JobState.SUSPENDED:  # it keeps all but its CPUs
            held = {"gpus": sum(map(rows.gpus_of, jobs))}
        else:
            held = {"running": len(jobs), "cpus": sum(map(rows.cpus_of, jobs)), "gpus": sum(map(rows.gpus_of, jobs))}
        accounts[first.spec.account or ""].update(held)
        users[first.spec.account or ""][rows.user_of(first)].update(held)
    lines = [
        line
        for account, held in _most_first(accounts)
        for line in ((account, None, held), *((account, *each) for each in _most_first(users[account])))
    ]
    shares = list(_shares(visit))
    return {
        "load": Load(visit.viewer.nodes(context)),
        "lines": lines[:MOST_LINES],
        "shares": shares[:MOST_LINES],
        "is_cut": max(len(lines), len(shares)) > MOST_LINES,
        "all_usage": max((each.told.usage_raw for each in shares), default=0),
        "is_private": is_private,
    }


def _most_first(held: dict[str, Counter[str]]) -> list[tuple[str, Counter[str]]]:
    return sorted(held.items(), key=lambda each: (-each[1]["cpus"], each[0]))


def _shares(visit: Visit) -> Iterator[Share]:
    depths: dict[str | None, int] = {}
    answer = visit.viewer.read(visit.context, MessageType.REQUEST_SHARE_INFO, SharesRequest())
    for told in (answer and answer.assoc_shares_list) or ():
        depth = depths.get(told.parent, -1) + 1
        if not told.user:
            depths[told.name] = depth
        yield Share(depth, told)
