"""Parsing of the `[[flurm.webhooks]]` tables, and the names of the events that they can select."""

import enum
from fnmatch import fnmatchcase

import msgspec

from flurm.config import values
from flurm.config.values import WebhookConfig

MAX_WEBHOOKS = 16


class EventType(enum.StrEnum):
    """The type of a webhook event."""

    JOB_STARTED = "job.started"
    JOB_RUN_FAILED = "job.run_failed"
    JOB_RETRYING = "job.retrying"
    JOB_REQUEUED = "job.requeued"
    JOB_GPUS_IDLE = "job.gpus_idle"
    JOB_ENDED = "job.ended"
    NODE_DOWN = "node.down"
    NODE_DRAINED = "node.drained"
    NODE_QUARANTINED = "node.quarantined"
    NODE_RETURNED = "node.returned"


def parse_webhooks(value: object) -> tuple[WebhookConfig, ...]:
    """Parse the webhook tables and expand their event patterns. Raises ValueError."""
    try:
        webhooks = msgspec.convert(value, tuple[WebhookConfig, ...])
    except msgspec.ValidationError as error:
        raise ValueError(
            f"expected tables [[flurm.webhooks]] with name, url, secret_file and optionally events ({error})"
        ) from None
    if len(webhooks) > MAX_WEBHOOKS or len({webhook.name for webhook in webhooks}) < len(webhooks):
        raise ValueError(f"expected at most {MAX_WEBHOOKS} webhooks with different names")
    return tuple(map(_validate, webhooks))


def _validate(webhook: WebhookConfig) -> WebhookConfig:
    try:
        values.name(webhook.name)
        values.http_url(webhook.url)
        if not webhook.secret_file.startswith("/"):
            raise ValueError("expected an absolute path as secret_file")
        matches = [[kind.value for kind in EventType if fnmatchcase(kind, pattern)] for pattern in webhook.events]
        if not matches or not all(matches):
            raise ValueError(f"expected events among {', '.join(EventType)}, or patterns such as node.*")
    except ValueError as error:
        raise ValueError(f"webhook {webhook.name!r}: {error}") from None
    return msgspec.structs.replace(webhook, events=tuple(sorted({kind for kinds in matches for kind in kinds})))
