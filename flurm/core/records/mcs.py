"""Multi-Category Security settings (slurm.conf(5), MCSPlugin and MCSParameters)."""

from flurm.core.records.record import Record


class Mcs(Record, frozen=True):
    """How jobs get MCS labels, and what the labels restrict."""

    plugin: str
    """One of "account", "group", "user" and "label"."""
    enforced: bool = False
    """Whether every job gets a label, not only those that request one."""
    select: str = "ondemandselect"
    """Which labelled jobs reserve their nodes for their label: "select", "ondemandselect" or "noselect"."""
    private_data: bool = False
    """Whether PrivateData=jobs filters jobs by label instead of by user."""
    groups: tuple[str, ...] = ()
    """The labels that mcs/group allows, in order of preference."""
