"""Console calls that read and change the managed configuration, for `flurm config`."""

from typing import Any

from flurm.bridge.cluster_config import current_cluster_config
from flurm.config import ConfigError
from flurm.config.managed.cache import DEFAULT_TEXT
from flurm.config.managed.rules import describe_unmanaged
from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.core.records.cluster import ConfigRevision
from protocol.admin_requests import ConfigText

MAX_LABEL_LENGTH = 200


class ConfigCalls(ConsoleObject):
    """The console's `cluster_config` object."""

    def show(self, revision: int | None = None) -> ConfigText:
        """Return the number and text of a revision of the cluster configuration, by default the latest."""
        self._check_managed()
        env, cluster = self._system.env, self._cluster
        if revision is None:
            current = current_cluster_config(env.config, cluster, env.published.members)
            return {"revision": current.revision, "text": current.text}
        texts = {} if env.config.host_role else {0: DEFAULT_TEXT}
        texts |= {entry.number: entry.text for entry in cluster.config_history}
        if revision not in texts:
            raise CallRefusedError(f"there is no revision {revision}; `flurm config history` lists those that are kept")
        return {"revision": revision, "text": texts[revision]}

    def history(self) -> list[dict[str, Any]]:
        """List the revisions of the cluster configuration, oldest first."""
        self._check_managed()
        return [
            {"revision": entry.number, "time": entry.time_s, "author": entry.author, "change": entry.summary}
            for entry in self._cluster.config_history
        ]

    def change(
        self,
        text: str,
        base: int,
        summary: str = "edit",
        user_id: int = 0,
        author: str = "root",
        dry_run: bool = False,
        force: bool = False,
    ) -> dict[str, Any]:
        """Replace the cluster configuration with `text`, provided that `base` is still the latest revision."""
        self._check_managed()
        revision = ConfigRevision(int(base) + 1, text, int(user_id), _label(author), self._now_s(), _label(summary))
        try:
            return self._system.env.control.change_config(revision, dry_run=dry_run, force=force)
        except ConfigError as error:
            raise CallRefusedError(str(error)) from error

    def _check_managed(self) -> None:
        if not (config := self._system.env.config).is_managed:
            raise CallRefusedError(describe_unmanaged(config))


def _label(text: str) -> str:
    return "".join(char if char.isprintable() else " " for char in text[:MAX_LABEL_LENGTH])
