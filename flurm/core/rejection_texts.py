"""Texts of rejections whose wording depends on the machine version.

A reply is stored in the state so that a repeated request gets the same answer. Its text is therefore part of what
`apply` does, and older machine versions keep their wording in `flurm.core.compat`.
"""

from typing import NamedTuple

from flurm.core.compat.dispatch import versioned
from flurm.core.records.cluster import Cluster


class RejectionText(NamedTuple):
    """The text of a rejection, as a template for `str.format`."""

    template: str

    def render(self, cluster: Cluster, **values: object) -> str:
        """Return the rejection text with `values` filled in, as the active state machine version words it."""
        return template_of(cluster, self).format(**values)


@versioned
def template_of(cluster: Cluster, text: RejectionText) -> str:
    """Return the template of a rejection text."""
    return text.template


CLUSTER_RENAMED = RejectionText("renaming the cluster from {old} to {new} requires a restart of the controller")
EMPTY_CONFIGURATION = RejectionText(
    "the configuration defines no {kind} and would end {count} of the jobs; if you intend that, cancel them first"
)
SIBLING_QUEUE_FULL = RejectionText(
    "too many requests are queued for the unreachable federation sibling that runs the job"
)
NOT_THE_ORIGIN = RejectionText("send this request to the job's origin cluster with -M {name}")
SEVERAL_QOS = RejectionText("FLURM does not support a list of QOS; specify a single QOS")
TOO_MANY_LICENSES = RejectionText(
    "the components of the heterogeneous job together request more licenses than are configured"
)
EMPTY_JOIN_TOKEN = RejectionText("a join token needs an expiry time in the future and at least one use")
DUPLICATE_JOIN_TOKEN = RejectionText("a join token with this id already exists")
EXHAUSTED_JOIN_TOKEN = RejectionText("this join token has no uses left; it was used by {nodes}")
INVALID_REGISTRATION = RejectionText(
    "node {name} must register with all of its configured resources before it can return to service"
)
EXPLICIT_RESERVATION_NODES = RejectionText(
    "the reservation has an explicit node list; also pass an empty Nodes= to select its nodes by features"
)
