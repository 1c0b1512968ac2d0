"""The request for how many machines may fail, which only the leader can answer."""

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.raft import placement
from protocol.extensions import FaultTolerance, GetFaultTolerance, encode_reply


def handle_request(request: GetFaultTolerance, context: Context) -> RpcResponse:
    """Reply with the `FaultTolerance`."""
    if (status := context.consensus) is None:
        return encode_reply(FaultTolerance(0, (context.config.member_name,), ()))
    tolerance, members = placement.fault_tolerance(status, placement.Timeouts()), status.configuration
    voters = tuple(sorted({*members.voters, *members.outgoing}))
    return encode_reply(FaultTolerance(tolerance.failures, voters, tolerance.failed))
