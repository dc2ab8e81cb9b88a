"""The two ways in which a scenario fails."""


class Violation(Exception):
    """Torus has broken a promise."""


class RigError(Exception):
    """The test itself does not work, so it says nothing about Torus."""
