"""The accounting actors, which run in the supervision trees of both the controller and flurmdbd.

They work for an `AccountingBackend`: the controller's built-in accounting, flurmdbd, or the agent of a controller that
reports to an accounting daemon. Start reading at `writer.py`.

This package may import the other actors and the layers below `actors`.
"""
