"""What FLURM's controller and flurmd tell each other so that a job ends with its script, without a further request.

Each stands in a field that no other daemon reads, so slurmd, slurmctld and earlier releases go the long way.
"""

__all__ = ["ENDS_AT_ONCE", "NOTHING_LEFT"]

ENDS_AT_ONCE = 0x464C524D
"""As the profile of a batch launch, of which FLURM's daemon gathers none: its controller understands `NOTHING_LEFT`."""
NOTHING_LEFT = 0xFFFFFFFF
"""In place of the user, who never has that number, where such a script has ended: nobody need come to end its job."""
