"""A submission's account and QOS under `fair_sharing`: `--preemptible`, and names that belong to other clusters."""

from collections.abc import Iterator

from flurm.core.commands import SubmitJob
from flurm.core.effects import Rejected
from flurm.core.jobs import access_checks, fair_sharing
from flurm.core.policy import quotas
from flurm.core.policy.assoc_qos_limits import tres_name_of
from flurm.core.policy.effective_limits import effective_limits_of, find_qos
from flurm.core.policy.quotas import PREEMPTIBLE_QOS
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Account
from protocol.messages import JobDescription

MAX_QUOTED_CHARS = 60


def without_unknown_names(cluster: Cluster, spec: JobSpec) -> JobSpec:
    """Drop an account or QOS that does not exist, so that a script from another cluster runs with the defaults."""
    if not cluster.settings.fair_sharing:
        return spec
    spec = spec.with_(account=None) if _is_unknown_account(cluster, spec.account) else spec
    return spec.with_(qos=None) if _is_unknown_qos(cluster, spec.qos) else spec


def _is_unknown_account(cluster: Cluster, name: str | None) -> bool:
    name = ascii_lower(name or "")
    return name not in ("", quotas.DEFAULT_ACCOUNT) and not cluster.registry.has(Account(name))


def _is_unknown_qos(cluster: Cluster, names: str | None) -> bool:
    return bool(names) and not any(find_qos(cluster, name) for name in (names or "").split(","))


def make_preemptible(cluster: Cluster, spec: JobSpec, record: JobDescription) -> JobSpec | Rejected:
    """Return the spec of a job with `--preemptible`, or a rejection if it could not be preempted and requeued."""
    if not cluster.settings.fair_sharing:
        problem = "--preemptible needs fair_sharing, which is off on this cluster"
    elif cluster.scheduling.preemption.by != "qos":
        problem = "--preemptible needs preempt_type=preempt/qos, which this cluster does not have"
    elif not (qos := find_qos(cluster, PREEMPTIBLE_QOS)) or qos.id not in quotas.normal_qos(cluster).preempts:
        problem = f"--preemptible needs a QOS named {PREEMPTIBLE_QOS} that the QOS normal may preempt"
    elif record.requeue == 0:
        problem = "--preemptible cannot be combined with --no-requeue"
    elif ascii_lower(spec.qos or "") not in ("", quotas.normal_qos(cluster).name, PREEMPTIBLE_QOS):
        problem = f"--preemptible selects the QOS {PREEMPTIBLE_QOS}, and cannot be combined with another --qos"
    else:
        return spec.with_(qos=PREEMPTIBLE_QOS, requeue=True)
    return Rejected(Refusal.NOT_SUPPORTED, problem)


def submission_warnings(cluster: Cluster, record: object, command: SubmitJob) -> Iterator[str]:
    """Yield what the submitter must know: the names that were dropped, and a limit that the job alone exceeds."""
    if not isinstance(record, JobDescription):
        return
    if _is_unknown_account(cluster, record.account):
        yield f"warning: there is no account {record.account!r:.{MAX_QUOTED_CHARS}}; the job uses your default account"
    if _is_unknown_qos(cluster, record.qos):
        yield f"warning: there is no QOS {record.qos!r:.{MAX_QUOTED_CHARS}}; the job runs without it"
    cluster = fair_sharing.with_user(cluster, command.spec.user_id, command.spec.user_name)
    spec = access_checks.resolve_spec(cluster, command.spec)
    if spec.qos_choices or not all(effective_limits_of(cluster, spec, name).bounds for name in spec.partitions):
        return
    if any(name not in cluster.partitions for name in spec.partitions):  # It was created after this state.
        return
    bounds = [access_checks.first_violated_limit(cluster, spec, name) for name in spec.partitions]
    if not all(bounds) or not (bound := bounds[0]):
        return
    if quotas.is_quota(cluster, bound):
        yield (
            f"warning: the job needs more {tres_name_of(cluster.registry, bound.tres)} than the quota of "
            f"{bound.amount} allows, and waits until that is raised; see `flurm quota show`, or use --preemptible"
        )
    else:
        yield "warning: the job alone exceeds a limit of its user, account or QOS, and waits until that is raised"
