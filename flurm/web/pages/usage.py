"""The usage page, which shows the hours of `flurm usage`, each account's current jobs, and its fair-share usage."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any, NamedTuple

from starlette.responses import Response

from flurm.bridge import authorization
from flurm.client.accounting import usage_hours
from flurm.core.records.enums import JobState
from flurm.net.rpc import UnreachableError
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import rows
from flurm.web.pages.nodes import Utilization
from flurm.web.pages.registry import connect_as
from flurm.web.pages.request import PageError, PageRequest
from protocol.constants import MessageType, PrivateData
from protocol.messages import AssocSharesObject, SharesRequest

SHOWS_ONLY_STATE = True

MAX_ROWS, MAX_BARS = 500, 12
MIN_PAUSE_S, COOLDOWN_FACTOR = 5.0, 20
"""An open page asks accounting again only after this pause, and this many times as long as the last report took."""


class ShareRow(NamedTuple):
    """One association as sshare reports it, with its depth below the root."""

    depth: int
    association: AssocSharesObject


async def gather(page: PageRequest) -> None:
    """Fetch the hours if they are due. A failure is shown in their place, because the rest of the page still works."""
    if page.user is None or (started_s := time.monotonic()) < page.gathered.get("due_s", 0):
        return
    try:
        report = await _fetch_report(page, page.user)
    except PageError as error:
        page.gathered = {"failure": ": ".join((error.heading, *error.lines)), "due_s": time.monotonic() + MIN_PAUSE_S}
    else:
        pause_s = max(MIN_PAUSE_S, COOLDOWN_FACTOR * (time.monotonic() - started_s))
        page.gathered = {"report": report, "due_s": time.monotonic() + pause_s}


async def download_csv(page: PageRequest) -> Response:
    """Serve the file of `flurm usage --csv`. Raises PageError."""
    report = await _fetch_report(page, page.require_user())
    headers = {"Content-Disposition": 'attachment; filename="usage.csv"'}
    return Response(report.to_csv(), media_type="text/csv", headers=headers)


async def _fetch_report(page: PageRequest, user: HttpUser) -> usage_hours.UsageReport:
    context, query = page.context, page.query
    by = "account" if query.get("by") == "account" else "user"
    only_uid = user.uid if authorization.is_hidden_from_caller(context, PrivateData.USAGE) else None
    try:
        time_range = usage_hours.select_range(context.now_s, *map(query.get, ("period", "since", "until")))
    except ValueError as error:
        raise PageError(400, "Invalid range", str(error)) from None

    def fetch() -> usage_hours.UsageReport:
        with connect_as(user) as client:
            return usage_hours.fetch_usage(client, time_range, by, only_uid)

    try:
        return await user.run_in_thread(fetch)
    except UnreachableError, PersistentRpcError:
        raise PageError(503, "Accounting storage is not responding", "try again when it has recovered") from None


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the usage page. PrivateData=usage limits them to the user's own."""
    context, is_private = page.context, authorization.is_hidden_from_caller(page.context, PrivateData.USAGE)
    accounts: dict[str, Counter[str]] = defaultdict(Counter)
    users: dict[str, dict[str, Counter[str]]] = defaultdict(lambda: defaultdict(Counter))
    for first, jobs, total in page.site.job_groups.visible_groups(context):
        if first.state.is_finished or (is_private and not context.owns(first)):
            continue
        if first.state is JobState.PENDING:
            usage: dict[str, float] = {"pending": total}
        elif first.state is JobState.SUSPENDED:  # A suspended job releases only its CPUs.
            usage = {"gpus": sum(map(rows.gpu_count, jobs))}
        else:
            usage = {
                "running": len(jobs),
                "cpus": sum(map(rows.cpu_count, jobs)),
                "gpus": sum(map(rows.gpu_count, jobs)),
            }
        accounts[first.spec.account or ""].update(usage)
        users[first.spec.account or ""][rows.owner_name(first)].update(usage)
    lines = [
        line
        for account, usage in _sort_by_cpus(accounts)
        for line in ((account, None, usage), *((account, *item) for item in _sort_by_cpus(users[account])))
    ]
    shares = [] if page.viewer.uid == authorization.ANONYMOUS_UID else list(_share_rows(page))
    hides_jobs = authorization.is_hidden_from_caller(context, PrivateData.JOBS)
    return {
        "report": page.gathered.get("report"),
        "failure": page.gathered.get("failure"),
        "periods": usage_hours.PERIODS,
        "groupings": usage_hours.GROUPINGS,
        "hours_notice": usage_hours.PRIVATE_NOTICE if hides_jobs and not is_private else "",
        "max_rows": MAX_ROWS,
        "max_bars": MAX_BARS,
        "load": Utilization(page.viewer.nodes(context)),
        "rows": lines[:MAX_ROWS],
        "shares": shares[:MAX_ROWS],
        "is_truncated": max(len(lines), len(shares)) > MAX_ROWS,
        "total_usage": max((item.association.usage_raw for item in shares), default=0),
        "is_private": is_private,
    }


def _sort_by_cpus(usage: dict[str, Counter[str]]) -> list[tuple[str, Counter[str]]]:
    """Return the (name, usage) pairs with the most CPUs first."""
    return sorted(usage.items(), key=lambda item: (-item[1]["cpus"], item[0]))


def _share_rows(page: PageRequest) -> Iterator[ShareRow]:
    """Yield the fair-share associations that sshare shows this user."""
    depths: dict[str | None, int] = {}
    response = page.viewer.query(page.context, MessageType.REQUEST_SHARE_INFO, SharesRequest())
    for association in (response and response.assoc_shares_list) or ():
        depth = depths.get(association.parent, -1) + 1
        if not association.user:
            depths[association.name] = depth
        yield ShareRow(depth, association)
