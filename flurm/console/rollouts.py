"""Console calls that upgrade all hosts of a joined cluster with one package (`flurm.core.nodes.rollout`)."""

import base64
import hashlib
import re
import secrets

from immutables import Map

from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.console.releases import Releases
from flurm.controller.join import rotation
from flurm.controller.join.rollout import find_rollout
from flurm.core import commands as c
from flurm.core.nodes.rollout import rollback_of
from flurm.core.records.cluster import EnrolledHost
from flurm.core.records.rollout import HostProgress, Package, Rollout, Stage
from protocol.admin_requests import PACKAGE_NAME, RolloutStatus

_BUSY = "an upgrade of the cluster is in progress; `flurm upgrade --cluster --rollback` undoes it"


class Rollouts(ConsoleObject):
    """The console's `rollouts` object."""

    def store(self, chunk: str) -> str:
        """Store a part of a package, given in Base64, on all controllers, and return its digest."""
        self._find_hosts()
        content = base64.b64decode(chunk, validate=True)
        digest = hashlib.sha256(content).hexdigest()
        self._commit(c.StorePackageChunk({digest: content}, now_s=self._now_s()))
        return digest

    def start(self, filename: str, digest: str, chunks: list[str], timeout_s: float) -> str:
        """Start to upgrade all hosts to a stored package, unless that has begun. Return the ID of the upgrade."""
        self._find_hosts()
        if not re.fullmatch(PACKAGE_NAME, filename) or not re.fullmatch("[0-9a-f]{64}", digest):
            raise CallRefusedError("invalid package: expected the name of a wheel or sdist of FLURM, and its SHA-256")
        package, current = Package(filename, digest, tuple(chunks)), self._find_rollout()
        if current is not None and not current.is_done:
            if current.package != package or current.undoes:
                raise CallRefusedError(_BUSY)
            return current.id
        if current is not None and current.package == package:  # Only the hosts on which it has failed try again.
            hosts = Map({host_id: progress for host_id, progress in current.hosts.items() if not progress.error})
            return self._replace(current.with_(id=secrets.token_hex(8), hosts=hosts, undoes="", failure=""))
        previous = current.package if current else None
        return self._replace(Rollout(secrets.token_hex(8), package, timeout_s, self._cluster.machine_version, previous))

    def rollback(self) -> str:
        """Start to undo the latest upgrade. Return the ID of the rollback, or "" if it did not use a package."""
        if (current := self._find_rollout()) is None:
            return ""
        if current.undoes and not current.is_done:
            return current.id
        if current.undoes and (current.package or Releases(self._system).before == current.undoes):
            raise CallRefusedError(f"release {current.undoes} has been rolled back already")
        if current.undoes:
            return ""
        if current.start_version != (active := self._cluster.machine_version):
            raise CallRefusedError(f"the upgrade has activated state machine version {active}, which cannot be undone")
        return self._replace(rollback_of(current))

    def status(self) -> RolloutStatus:
        """Show how far each host has got with the latest upgrade."""
        if (rollout := self._find_rollout()) is None:
            raise CallRefusedError("the cluster does not run a release from `flurm upgrade --cluster PACKAGE`")
        hosts = self._find_hosts()
        rows = [_describe(host, rollout.hosts.get(host.id)) for host in hosts]
        unmanaged = sorted(set(self._cluster.nodes) - {host.name for host in hosts})
        return {
            "id": rollout.id,
            "release": rollout.package.release if rollout.package else "",
            "undoes": rollout.undoes,
            "failure": rollout.failure,
            "is_done": rollout.is_done,
            "hosts": rows,
            "unmanaged": unmanaged,
        }

    def _find_rollout(self) -> Rollout | None:
        return find_rollout(self._system.env, self._system.env.release)

    def _replace(self, rollout: Rollout) -> str:
        latest = self._cluster.rollout
        self._commit(c.SetRollout(rollout, latest.id if latest else "", now_s=self._now_s()))
        return rollout.id

    def _find_hosts(self) -> list[EnrolledHost]:
        """Return the hosts that take part in upgrades. Raises CallRefusedError if this cluster has no such upgrades."""
        env = self._system.env
        if env.config.host_role is None or env.join_server is None:
            raise CallRefusedError(
                "this cluster was not set up with `flurm init`; upgrade it with a directory from `flurm release make`"
            )
        return rotation.find_recipients(self._cluster, env.published.members.members, env.join_server.munge_key)


def _describe(host: EnrolledHost, progress: HostProgress | None) -> dict[str, str]:
    if progress is None:
        return {"host": host.name, "state": "not seen", "error": ""}
    state = "failed" if progress.error else "done" if progress.stage is Stage.RUNNING else progress.stage.value
    return {"host": host.name, "state": state, "error": progress.error}
