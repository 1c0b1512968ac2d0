"""Job submit plugins (JobSubmitPlugins): site code that checks each job submission and update.

Start with `chain`, which runs them. `plugins` has the interface and the built-in plugins.

This package may import the rest of `flurm.controller` and the layers below it, but not `actors`.
"""

from flurm.controller.job_submit.chain import SubmitPluginChain, check_submit_plugins

__all__ = ["SubmitPluginChain", "check_submit_plugins"]
