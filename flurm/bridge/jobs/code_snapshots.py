"""Resolution of a submitted job's code snapshot (`--sync`) into `JobSpec.code` and the job's directory.

The leader does not look at the snapshot. The client has stored it on a majority first, and a job that names a snapshot
which its owner does not have merely fails on its node.
"""

import re
import secrets

from flurm.bridge.context import Context
from flurm.bridge.nodes.identities import job_user_identity
from flurm.core.effects import Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JOB_ID_PLACEHOLDER, CodeSnapshot, JobSpec, Script
from flurm.slurm.sanitize import sanitize_text
from protocol.code_snapshots import InvalidSnapshotError, is_inner_path, requested_snapshot
from protocol.job_directory import EMPTY_SNAPSHOT, job_directory_name
from protocol.job_options import requested_options
from protocol.messages import JobDescription
from protocol.venvs import requested_resolution, requested_venv


def with_code_snapshot(
    spec: JobSpec, script: Script, record: JobDescription, context: Context
) -> tuple[JobSpec, Script] | Rejected:
    """Return the spec and script of a job with the snapshot that it names. A job with inputs needs no snapshot."""
    try:
        requested = requested_snapshot(record.spank_job_env)
    except InvalidSnapshotError as error:
        return Rejected(Refusal.INVALID_ARGUMENT, str(error))
    if requested is None and not spec.inputs:
        return spec, script
    if not record.script:
        return Rejected(Refusal.NOT_SUPPORTED, "only batch jobs can have a code snapshot")
    nodes = context.cluster.nodes
    if nodes and all(node.facts and not node.facts.unpacks_code for node in nodes.values()):
        return Rejected(Refusal.NOT_SUPPORTED, "--sync needs a current flurmd; upgrade or restart the nodes' daemons")
    config, user = context.config, job_user_identity(spec)
    values = {"~": (user.pw_dir or "").rstrip("/"), "%u": user.pw_name or ""}
    if any(name in config.job_directory and not value for name, value in values.items()):
        text = f"--sync needs the name and home directory of uid {spec.user_id} on the controller (job_directory)"
        return Rejected(Refusal.USER_ID_MISSING, text)
    base = sanitize_text(re.sub("^~|%u", lambda match: values[match[0]], config.job_directory)).rstrip("/")
    directory = f"{base}/{job_directory_name(JOB_ID_PLACEHOLDER, secrets.token_hex(3))}"
    digest, inner = requested or (EMPTY_SNAPSHOT, "")
    code = _with_venv(CodeSnapshot(digest, config.job_directory_is_shared), record)
    if isinstance(code, Rejected):
        return code
    return spec.with_(code=code), script.with_(
        job_dir=directory, work_dir=f"{directory}/{inner}" if inner else directory
    )


def _with_venv(code: CodeSnapshot, record: JobDescription) -> CodeSnapshot | Rejected:
    if not (venv := requested_venv(record.spank_job_env)):
        return code
    if not is_inner_path(venv.encode(errors="replace")):
        return Rejected(Refusal.INVALID_ARGUMENT, "the job's lock or requirements file is not in its snapshot")
    try:
        resolution = requested_resolution(record.spank_job_env)
    except ValueError as error:
        return Rejected(Refusal.INVALID_ARGUMENT, f"the job's resolved Python packages are malformed: {error}")
    arguments = requested_options(record.script, record.spank_job_env).uv_arguments()
    return code.with_(venv=venv, venv_arguments=arguments, venv_resolution=resolution)
