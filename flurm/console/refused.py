"""The exception with which console calls reject a request."""


class CallRefusedError(Exception):
    """The controller refused a console call. The message gives the reason."""
