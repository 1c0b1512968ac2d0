"""Console calls that replace the keys of a joined cluster (`flurm.controller.join.rotation`)."""

import hashlib
import time
from collections.abc import Sequence
from typing import Any

from flurm.config.key_file import key_id
from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.controller.ha.config_sync import ConfigSync
from flurm.controller.ha.membership import Membership, MembershipChangeError
from flurm.controller.join import rotation
from flurm.controller.join.tokens import AUTO, CONTROLLER, NODE
from flurm.core import commands as c
from flurm.core.jobs.arrays import target_of
from flurm.core.nodes.host_credentials import automatic_hosts
from flurm.core.records.cluster import EnrolledHost
from flurm.core.records.jobs import Job
from protocol.admin_requests import KeyPlan, KeyStatus

LEADERSHIP_TIMEOUT_S = 10.0
RECENT_S = 60
"""For how long after a rotation the jobs of root that ended during it are listed."""


class Keys(ConsoleObject):
    """The console's `keys` object."""

    def plan(self, exclude: Sequence[str] = ()) -> KeyPlan:
        """Show which hosts would get new keys, and which nodes have no credential."""
        recipients = self._find_recipients(exclude)
        covered = {host.name for host in recipients if host.role == NODE or host.is_automatic} | set(exclude)
        addresses = {host.address for host in recipients if host.role == CONTROLLER}
        config = self._system.env.config
        not_enrolled = [
            node.name
            for node in self._cluster.nodes.values()
            # A controller's own node shares its key file.
            if node.facts and node.name not in covered and not (config.node(node.name) and node.address in addresses)
        ]
        hosts = [_describe_host(host) for host in recipients]
        return {"hosts": hosts, "not_enrolled": sorted(not_enrolled), "root_jobs": self.root_jobs()}

    def rotate(self, hosts: Sequence[str], ca: bool = False) -> None:
        """Start to replace the keys, and the CA if `ca` is set, of the hosts with these fingerprints from `plan`."""
        self._become_leader()
        recipients = [host for host in self._find_recipients(()) if _fingerprint(host) in hosts]
        self._check_controllers(recipients)
        if not ca and (spares := {*automatic_hosts(self._cluster)} - {*recipients}):
            name = min(host.name for host in spares)
            raise CallRefusedError(f"{name} has the CA key and would not get the new keys, so use --ca")
        if len(recipients) != len(hosts):
            raise CallRefusedError("a host has left or enrolled again since the list was made; repeat the command")
        self.hold_root_jobs()
        self._commit(
            rotation.build_command(self._cluster, recipients, self._munge_key(), self._now_s(), replaces_ca=ca)
        )

    def status(self) -> KeyStatus:
        """Show whether keys are being replaced, and which hosts have not fetched the latest ones."""
        cluster, members = self._cluster, self._system.env.published.members.members
        latest = cluster.key_rotation
        missed = [
            host for host in cluster.hosts.values() if latest and host.sealed_keys and host.key_id != latest.key_id
        ]
        return {
            "is_running": latest is not None and latest.is_running(time.time()),
            "is_installed": latest is not None and latest.key_id == key_id(self._munge_key()),
            "missed": [_describe_host(host) for host in missed],
            "other_key": ConfigSync(self._system.env).find_key_mismatches(tuple(members)),
        }

    def root_jobs(self) -> list[dict[str, Any]]:
        """List root's unfinished jobs and crontab entries, and its jobs that ran during the latest rotation."""
        return [
            {
                "job": job.id,
                "kind": "crontab" if job.is_recurring else "job",
                "state": "HELD" if job.is_pending and not job.priority else job.state.name,
                "submitted": _format_time(job.submit_s),
                "name": job.script.name,
            }
            for job in self._find_root_jobs()
        ]

    def hold_root_jobs(self) -> None:
        """Hold root's pending jobs and crontab entries, because any holder of the MUNGE key could queue them."""
        for job in self._find_root_jobs():
            if job.priority and (job.is_pending or (job.is_recurring and not job.state.is_finished)):
                hold = c.UpdateJob(now_s=self._now_s(), user_id=0, target=target_of(job), priority=0, hold_kind="admin")
                try:
                    self._commit(hold)
                except CallRefusedError:
                    if (now := self._cluster.jobs.get(job.id)) and not now.state.is_finished:
                        raise

    def _find_root_jobs(self) -> list[Job]:
        cluster = self._cluster
        since_s = cluster.key_rotation.start_s if cluster.key_rotation else 0
        is_recent = cluster.key_rotation is not None and time.time() < cluster.key_rotation.end_s + RECENT_S
        jobs = (job for job in cluster.jobs.values() if job.spec.user_id == 0)
        return sorted(
            (
                job
                for job in jobs
                if not job.state.is_finished or (is_recent and job.node_names and job.end_s >= since_s)
            ),
            key=lambda job: job.id,
        )

    def _munge_key(self) -> bytes:
        env = self._system.env
        if env.config.host_role is None or env.join_server is None:
            raise CallRefusedError("this cluster was not set up with `flurm init`; change its keys by hand")
        key: bytes = env.join_server.munge_key
        return key

    def _find_recipients(self, exclude: Sequence[str]) -> list[EnrolledHost]:
        cluster, members, key = self._cluster, self._system.env.published.members.members, self._munge_key()
        if unknown := set(exclude) - {host.name for host in cluster.hosts.values()} - {*cluster.nodes, *members}:
            raise CallRefusedError(f"the cluster has no host named {', '.join(sorted(unknown))}")
        if controllers := sorted(set(exclude) & set(members)):
            raise CallRefusedError(
                f"{controllers[0]} is a controller; run `flurm cluster remove {controllers[0]}`, and then use --ca"
            )
        hosts = rotation.find_recipients(cluster, members, key)
        recipients = [host for host in hosts if host.name not in exclude and not host.has_fixed_keys]
        self._check_controllers(recipients)
        return recipients

    def _check_controllers(self, recipients: list[EnrolledHost]) -> None:
        """Refuse unless every controller can install the keys, since one without them could not serve."""
        members = tuple(self._system.env.published.members.members)
        if silent := sorted(set(members) - ConfigSync(self._system.env).key_fingerprints(members).keys()):
            raise CallRefusedError(f"{silent[0]} does not answer; start it, or run `flurm cluster remove {silent[0]}`")
        if missing := sorted(set(members) - {host.name for host in recipients if host.role == CONTROLLER}):
            raise CallRefusedError(
                f"controller {missing[0]} cannot take new keys. If it has just started, try again. If it uses munged's "
                "key or cannot write its key files, set munge_key or jwt_key to a copy in its state directory"
            )

    def _become_leader(self) -> None:
        """Lead the cluster, so that the plan uses the latest state, and the switch the clock that set its time."""
        env, deadline_s = self._system.env, time.monotonic() + LEADERSHIP_TIMEOUT_S
        try:
            Membership(self._system).transfer(env.config.member_name)
        except MembershipChangeError as error:
            raise CallRefusedError(str(error)) from error
        while not env.published.is_active_leader:
            if time.monotonic() > deadline_s:
                raise CallRefusedError("this controller did not become the leader; repeat the command")
            time.sleep(0.05)


def _fingerprint(host: EnrolledHost) -> str:
    return f"{host.id}/{hashlib.sha256(host.public_key).hexdigest()[:16]}"


def _describe_host(host: EnrolledHost) -> dict[str, Any]:
    return {
        "host": host.name,
        "role": AUTO if host.is_automatic else host.role,
        "address": host.address,
        "enrolled": _format_time(host.enrolled_s),
        "fingerprint": _fingerprint(host),
    }


def _format_time(time_s: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(time_s))
