"""Support for tests of the TLA+ specifications, and of recorded runs against them."""
