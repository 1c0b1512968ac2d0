"""The actors that connect the active leader to its federation siblings.

Start with `manager`. Each sibling has one `outbound` and one `inbound` connection actor.

This package may import the other actors and the layers below `actors`.
"""
