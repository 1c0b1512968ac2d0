"""Texts of rejections whose wording depends on the machine version.

A reply is stored in the state so that a repeated request gets the same answer. Its text is therefore part of what
`apply` does, and older machine versions must keep their wording.
"""

from typing import NamedTuple

from flurm.core.records.cluster import Cluster


class RejectionText(NamedTuple):
    """A template for `str.format`, in its current wording and in that of machine versions 1 and 2."""

    current: str
    before_version_3: str

    def render(self, cluster: Cluster, **values: object) -> str:
        """Return the text for the machine version that is active in `cluster`."""
        return (self.current if cluster.machine_version >= 3 else self.before_version_3).format(**values)


CLUSTER_RENAMED = RejectionText(
    "renaming the cluster from {old} to {new} requires a restart of the controller",
    "this is {old}: to name it {new} takes a restart",
)
EMPTY_CONFIGURATION = RejectionText(
    "the configuration defines no {kind} and would end {count} of the jobs; if you intend that, cancel them first",
    "it names no {kind}, and would end {count} of the jobs; if that is meant, cancel them first",
)
SIBLING_QUEUE_FULL = RejectionText(
    "too many requests are queued for the unreachable federation sibling that runs the job",
    "the cluster that has the job has been away for long",
)
NOT_THE_ORIGIN = RejectionText(
    "send this request to the job's origin cluster with -M {name}",
    "ask {name}, which is the job's origin: -M {name}",
)
SEVERAL_QOS = RejectionText(
    "FLURM does not support a list of QOS; specify a single QOS",
    "FLURM does not choose between QOS: name one",
)
TOO_MANY_LICENSES = RejectionText(
    "the components of the heterogeneous job together request more licenses than are configured",
    "the parts together ask for more licenses than there are",
)
EMPTY_JOIN_TOKEN = RejectionText(
    "a join token needs an expiry time in the future and at least one use",
    "a token must count for some time and for some node",
)
DUPLICATE_JOIN_TOKEN = RejectionText("a join token with this id already exists", "the id is taken")
EXHAUSTED_JOIN_TOKEN = RejectionText(
    "this join token has no uses left; it was used by {nodes}",
    "this token has been used as often as it may be, by {nodes}",
)
INVALID_REGISTRATION = RejectionText(
    "node {name} must register with all of its configured resources before it can return to service",
    "{name} has to register with all that is configured",
)
EXPLICIT_RESERVATION_NODES = RejectionText(
    "the reservation has an explicit node list; also pass an empty Nodes= to select its nodes by features",
    "its nodes are named: give Nodes= too, to have them chosen by features",
)
