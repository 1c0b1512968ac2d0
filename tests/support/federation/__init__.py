"""Support for tests of federated scheduling."""
