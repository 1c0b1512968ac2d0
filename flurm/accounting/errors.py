"""What goes wrong around accounting; what a client does wrong is `flurm.net.persistent.TurnedDown`."""


class Away(Exception):
    """The database cannot be used now; the text says why."""
