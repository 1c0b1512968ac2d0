"""The encoding of a run's fault tolerance options in its launch credentials.

Every step, including those that srun launches, comes with a credential that the user cannot change. The options travel
as JSON in its SELinux context, which FLURM does not otherwise use. slurmd would apply that context, so the controller
sets it only for nodes with `NodeFacts.supervises_runs`. A stepd finds the options under "run" in its plan.
"""

import json

from flurm.slurm.launch.sections import RunOptions
from protocol.messages.credentials import CredentialBody

_PREFIX = "flurm-run "
"""An SELinux context contains no spaces."""


def store_run_options(credential: CredentialBody, options: RunOptions) -> None:
    """Add a run's options, if it has any, to a credential that has not been signed yet."""
    if options:
        credential.job_selinux_context = _PREFIX + json.dumps(options)


def load_run_options(credential: CredentialBody) -> RunOptions:
    """Return the run's options from a verified credential. The result is empty if it has none."""
    text = credential.job_selinux_context or ""
    options: RunOptions = json.loads(text.removeprefix(_PREFIX)) if text.startswith(_PREFIX) else {}
    return options
