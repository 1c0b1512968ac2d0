"""A node's generic resources: found on the machine (`detect`) or named in gres.conf (`conf`), told to the controller in
order, and granted by it by their place in that order (`granted`, `binding`)."""
