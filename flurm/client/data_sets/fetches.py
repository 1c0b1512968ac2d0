"""How far the nodes of a job that has started are with its data sets, for `flurm why`."""

from collections.abc import Iterator

from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import NodeFiles, NodeOffError
from flurm.client.errors import CommandError
from flurm.client.extensions import ask
from flurm.util.terminal_text import sanitize_text
from protocol.data_sets import CacheData, ListData
from protocol.hostlist import expand
from protocol.job_inputs import DataRef
from protocol.job_options import reported_inputs
from protocol.messages import JobInfo
from protocol.sizes import format_size

MAX_NODES_ASKED = 4


def describe_fetches(job: JobInfo, controller: ControllerClient) -> Iterator[str]:
    """Yield a sentence for each data set that one of the job's first nodes lacks. Raises RpcError."""
    wanted = [ref._replace(target="") for ref in reported_inputs(job.system_comment).data]
    for version in ask(controller.request, ListData()).versions:
        if (ref := DataRef(version.owner, version.name, version.number)) not in wanted:
            continue
        for node in list(expand(job.nodes))[:MAX_NODES_ASKED]:
            try:
                state = NodeFiles(controller, node).ask(CacheData(version.id), retry_s=0)
            except NodeOffError:
                yield f"Whether {node} has the data set {ref} is unknown, because it is off or unreachable."
                continue
            except CommandError as error:
                yield f"Whether {node} has the data set {ref} is unknown: {error}."
                continue
            if not state.is_ready:
                done = f"{format_size(min(state.done_bytes, version.size))} of {format_size(version.size)} are there"
                yield f"It is waiting for the data set {ref} on {node}: {sanitize_text(state.error) or done}."
