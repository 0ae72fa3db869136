"""How a peer behaves where the protocol leaves a choice, and the quirks of the peers that exist."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Manner:
    """The behaviour of this peer. In every manner, it checks the other side strictly."""

    name: str
    window: int = 1 << 30
    packet: int = 1 << 24
    # The size of a large transfer. It exceeds every window except the largest.
    bulk_bytes: int = 2 << 20
    reuses_ids: bool = False
    closes_without_eof: bool = False
    writes_after_close: bool = False
    # On an error, a caller closes before it reads the value that follows.
    leaves_at_error: bool = False
    # A caller does not close. It waits until the responder does.
    waits_for_close: bool = False
    sends_prefix_alone: bool = False
    spells_as_javascript: bool = False

    @property
    def needs_whole_frames(self) -> bool:
        """Whether the other side has no reason to split a frame of these tests."""
        return self.window >= 1 << 30 and self.packet >= 1 << 24


PLAIN = Manner("plain")
GO = Manner("Go", reuses_ids=True, closes_without_eof=True, writes_after_close=True, leaves_at_error=True)
JAVASCRIPT = Manner("JavaScript", waits_for_close=True, sends_prefix_alone=True, spells_as_javascript=True)
OLD_GO = Manner("Go of 2021", window=64 << 15, packet=1 << 15, bulk_bytes=3 << 20, reuses_ids=True, closes_without_eof=True)
# Nine bytes is the smallest packet that is allowed.
NARROW = Manner("narrow", window=31, packet=9, bulk_bytes=600)
MANNERS = {manner.name: manner for manner in (PLAIN, GO, JAVASCRIPT, OLD_GO, NARROW)}
