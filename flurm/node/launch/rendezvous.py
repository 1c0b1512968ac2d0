"""The variables that tell PyTorch and torchrun where the ranks of a run meet."""

from flurm.slurm.launch.default_variables import DefaultVariable, with_defaults, without_defaults
from flurm.slurm.launch.sections import RunOptions

_MARKER = "FLURM_RENDEZVOUS_DEFAULTS"


def with_rendezvous(environment: dict[str, str], run: RunOptions, node_id: int) -> dict[str, str]:
    """Return the environment of a step on its node with this number, without the values of any other job or step."""
    own = without_defaults(environment, _MARKER)
    if (place := run.get("rendezvous")) is None:
        return own
    values = {"MASTER_ADDR": place["address"], "MASTER_PORT": str(place["port"])}
    # On one node, torchrun picks a free port by itself. In the batch script, it would wait for nodes that never join.
    if "step_nodes" in place:
        values |= {
            "PET_NNODES": str(place["step_nodes"]),
            "PET_NODE_RANK": str(node_id),
            "PET_MASTER_ADDR": own.get("MASTER_ADDR") or place["step_address"],
            "PET_MASTER_PORT": own.get("MASTER_PORT") or values["MASTER_PORT"],
        }
    return with_defaults(own, (DefaultVariable(name, value) for name, value in values.items()), _MARKER)
