"""The handlers of `flurm notify`, and the check of a submitted job's --notify."""

import re

from msgspec.structs import replace

from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse, to_job_manager
from flurm.config import notifications
from flurm.core import destinations
from flurm.core.commands import AddDestination, ProbeDestination, RemoveDestination
from flurm.core.effects import Rejected
from flurm.core.outcome import is_administrator
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.notifications import Destination, NotifyOptions, Secret
from protocol.extensions import encode_reply
from protocol.job_options import ALL_DESTINATIONS, DESTINATION_NAME, NO_DESTINATIONS, NOTIFY_EVENTS
from protocol.notifications import AddRequest, DestinationInfo, Listing, ListRequest, NotifyRequest, ProbeRequest


def handle_request(request: NotifyRequest, context: Context) -> RpcResponse | Action:
    """List, add, test or remove destinations. The caller's credential decides whose they are."""
    if not isinstance(request, AddRequest | ProbeRequest) and request.owner is not None:
        request = replace(request, owner=context.host_view.uids.to_cluster(request.owner))
    if isinstance(request, ListRequest):
        return _list(context.uid if request.owner is None else request.owner, context)
    if not re.fullmatch(DESTINATION_NAME, request.name) or request.name in (ALL_DESTINATIONS, NO_DESTINATIONS):
        return _invalid("a destination's name has up to 32 letters, digits, '_' and '-', and is not `all` or `none`")
    if isinstance(request, AddRequest):
        return _add(request, context)
    is_own = isinstance(request, ProbeRequest) or request.owner in (None, context.uid)
    found = destinations.find(context.cluster, context.uid, request.name) if is_own else None
    if found is not None and not context.is_caller(context.uid, found.user_name):
        return _invalid(destinations.describe_unknown(request.name))
    if isinstance(request, ProbeRequest):
        return to_job_manager(ProbeDestination(context.uid, request.name, now_s=context.now_s))
    owner = context.uid if request.owner is None else request.owner
    if not 0 <= owner < 1 << 32:
        return _invalid("the user ID is out of range")
    return to_job_manager(RemoveDestination(context.uid, owner, request.name, now_s=context.now_s))


def with_notifications(
    spec: JobSpec, names: tuple[str, ...] | None, events: tuple[str, ...] | None, context: Context
) -> JobSpec | Rejected:
    """Return the spec with its --notify and --notify-on, or a rejection if a message could not be sent."""
    if names is None:
        return _invalid("--notify-on needs --notify") if events else spec
    if names == (NO_DESTINATIONS,):
        return spec
    owned = {item.name: item for item in destinations.owned_by(context.cluster, spec.user_id, spec.user_name)}
    if not owned:
        return _invalid("--notify needs a destination; add one with `flurm notify add`")
    names = () if names == (ALL_DESTINATIONS,) else names
    if unknown := next((name for name in names if name not in owned), None):
        return _invalid(destinations.describe_unknown(unknown))
    problems = [
        notifications.find_problem(context.config, owned[name].service, owned[name].origin) for name in names or owned
    ]
    if any(problems) if names else all(problems):
        return _invalid(next(filter(None, problems)))
    return spec.with_(notify=NotifyOptions(events or NOTIFY_EVENTS, names))


def _add(request: AddRequest, context: Context) -> Action:
    try:
        origin, fields = notifications.parse_target(request.service, request.target)
    except ValueError as error:
        return _invalid(str(error))
    if problem := notifications.find_problem(context.config, request.service, origin):
        return Rejected(Refusal.ACCESS_DENIED, problem)
    destination = Destination(request.name, request.service, origin, Secret(fields), request.sends_output)
    destination = destination.with_(user_name=context.caller_name)
    return to_job_manager(AddDestination(context.uid, destination, now_s=context.now_s))


def _list(owner: int, context: Context) -> RpcResponse | Rejected:
    if owner != context.uid and not is_administrator(context.cluster, context.uid):
        return Rejected(Refusal.ACCESS_DENIED, "only an administrator may list another user's destinations")
    rows = [
        DestinationInfo(
            item.name, item.service, item.origin, item.sends_output,
            not notifications.find_problem(context.config, item.service, item.origin),
            item.status.attempts, item.status.time_s, item.status.error,
        )
        for item in destinations.owned_by(context.cluster, owner, context.caller_name if owner == context.uid else None)
    ]  # fmt: skip
    return encode_reply(Listing(rows, list(context.config.notify_allow)))


def _invalid(text: str) -> Rejected:
    return Rejected(Refusal.INVALID_ARGUMENT, text)
