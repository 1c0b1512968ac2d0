"""The record of a personal credential."""

from flurm.core.records.record import Record


class PersonalCredential(Record, frozen=True):
    """A user's credential for the gateways, or the one-time code that becomes one. Its key is the secret's digest."""

    user_id: int
    user_name: str
    """The credential is valid only while this name has `user_id`."""
    created_s: int
    expires_s: int
    label: str = ""
    """The name of the user's computer."""
    is_code: bool = False
