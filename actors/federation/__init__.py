"""The controller in charge among its siblings: a manager, and for each sibling a line to it and a visit from it."""
