"""Resolution of a submitted job's `--container-*` options into `JobSpec.image_options`."""

import re

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from protocol.container_images import NO_IMAGE
from protocol.job_options import IMAGE_OPTIONS, MAX_TEXT_CHARS, JobOptions, format_arguments
from protocol.messages import JobDescription

_OPTION = "--container-image"


def with_image(spec: JobSpec, options: JobOptions, record: JobDescription, context: Context) -> JobSpec | Rejected:
    """Return the spec with the container options that the job requests, or a rejection."""
    if options.container_image == NO_IMAGE:
        return spec
    if not (given := options.given(IMAGE_OPTIONS)):
        return spec.with_(image_options="") if _starts_containers(record.script, context) else spec
    if options.container is None:
        return Rejected(Refusal.INVALID_ARGUMENT, f"{format_arguments(given)[:100]} needs --container-image")
    if spec.container:
        return Rejected(Refusal.INVALID_ARGUMENT, "--container and --container-image are mutually exclusive")
    if len(text := format_arguments(given)) > MAX_TEXT_CHARS:
        return Rejected(Refusal.INVALID_ARGUMENT, f"the container options are longer than {MAX_TEXT_CHARS} characters")
    return spec.with_(image_options=text)


def _starts_containers(script: str | None, context: Context) -> bool:
    """Return whether a script names an image for its steps, so that its nodes should have a runtime.

    This is a guess, so it applies neither under a site's slurm.conf nor if it would leave the job without nodes. An
    upgraded cluster may have a runtime by chance, and places its scripts as before until `container_runtime` names one.
    """
    if context.config.slurm_conf is not None or not script or _OPTION not in script:
        return False
    if context.cluster.is_upgraded and context.config.container_runtime == "auto":
        return False
    lines = (line for line in script.splitlines() if _OPTION in line and not re.match(r"\s*#", line))
    return any(lines) and any(node.facts and node.facts.runs_images for node in context.cluster.nodes.values())
