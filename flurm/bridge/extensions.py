"""Dispatch of FLURM's own requests to the controller, which all travel as REQUEST_FORWARD_DATA."""

from flurm.bridge import run_records, tokens
from flurm.bridge.context import Context
from flurm.bridge.handler_results import Action, RpcResponse
from flurm.bridge.jobs import run_history
from flurm.bridge.nodes import health_reports, run_reports
from protocol.messages.launch import ForwardData
from protocol.node_health import HEALTH_ADDRESS
from protocol.run_messages import RUN_ADDRESS


def forward_data(request: ForwardData, context: Context) -> RpcResponse | Action:
    """Select the handler by the request's address. Each handler authorizes its caller."""
    if request.address == RUN_ADDRESS:
        return run_reports.handle_run_message(request, context)
    if request.address == HEALTH_ADDRESS:
        return health_reports.handle_report(request, context)
    if request.address == tokens.LOGIN_AUDIT_ADDRESS:
        return tokens.audit_login(request, context)
    if (query := run_records.parse_address(request.address)) is not None:
        return run_history.job_runs(*query, context)
    return tokens.end_login(request, context)
