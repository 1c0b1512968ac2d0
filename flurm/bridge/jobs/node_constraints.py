"""Checks of --extra, --reboot and changeable features in job submissions and updates."""

from contextlib import suppress

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.records.cluster import Settings
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import JobSpec
from flurm.core.select import changeable_features, extra_constraints

_INVALID_CHANGEABLE = (
    "a constraint with changeable features cannot have brackets, counts, mutually exclusive features "
    f"or more than {changeable_features.MAX_ALTERNATIVES} alternatives"
)


def resolve(fields: dict[str, object], owner_uid: int, context: Context) -> Rejected | None:
    """Validate these options of a job, and add the fields that follow from them."""
    settings = context.cluster.settings
    if fields.get("reboot"):
        fields["exclusive"] = 0
    if settings.has_extra_constraints and "extra" in fields:
        fields["extra_constraint"] = fields["extra"] or None
        try:
            if fields["extra"]:
                extra_constraints.parse(str(fields["extra"]))
        except ValueError as error:
            return Rejected(Refusal.INVALID_EXTRA, f"invalid --extra: {error}")
    if (helpers := settings.feature_helpers) is None:
        return None
    for name, code in (("features", Refusal.INVALID_FEATURE), ("prefer", Refusal.INVALID_PREFER)):
        if (wanted := changeable_features.alternatives(settings, str(fields.get(name) or ""))) == ():
            return Rejected(code, _INVALID_CHANGEABLE)
        if wanted and helpers.allowed_users:
            is_listed = not {str(owner_uid), context.user_name(owner_uid)}.isdisjoint(helpers.allowed_users)
            if not (is_listed or changeable_features.matching_nodes(context.cluster, wanted)[0]):
                return Rejected(code, "no node has these features active, and AllowUserBoot does not list the user")
            fields["is_boot_user"] = is_listed
    return None


def resolve_imported(settings: Settings, spec: JobSpec, extra: str | None) -> JobSpec:
    """Add the derived fields to a job that slurmctld has already accepted."""
    helpers = settings.feature_helpers
    if helpers and not {str(spec.user_id), spec.user_name}.isdisjoint(helpers.allowed_users):
        spec = spec.with_(is_boot_user=True)
    if extra and settings.has_extra_constraints:
        with suppress(ValueError):  # Free text from before the option was set filters nothing.
            extra_constraints.parse(extra)
            spec = spec.with_(extra_constraint=extra)
    return spec
