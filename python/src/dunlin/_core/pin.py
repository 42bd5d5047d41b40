"""`Pin`: keeps all requests of one call in the keyspace of the first, whatever is renamed."""

from __future__ import annotations

from dataclasses import dataclass

HEADER = "dunlin-keyspace-id"


@dataclass(slots=True)
class Pin:
    """The keyspace id of a call. A node refuses it once the name means another keyspace."""

    name: str
    latest: dict[str, str]
    """The id that the client has last seen for each name."""
    id: str | None = None
    """`None` before the first answer, and with nodes of release 0.1.0."""
    is_fixed: bool = False
    """Whether the call has read anything, or may have written anything."""

    def expected(self, is_repeatable_write: bool) -> str | None:
        """Returns the id to send. A write needs one at once, because its answer may get lost."""
        if is_repeatable_write and not self.is_fixed:
            return self.latest.get(self.name)
        return self.id

    def fix(self, keyspace_id: str | None) -> None:
        self.id, self.is_fixed = self.id or keyspace_id, True

    def observe(self, keyspace_id: str | None) -> None:
        """Notes what the name means now."""
        if keyspace_id is None:
            self.latest.pop(self.name, None)
        else:
            self.latest[self.name] = keyspace_id
