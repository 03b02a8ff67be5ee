"""Distinguishes a slow stream from a silent one and from a stuck node. It has no threads, and times are arguments."""

from ._window import Attempt
from .v1 import latitude_pb2 as pb

# A node with work reports at least this often. It is also the allowance for the way of a reply.
_REPORT_SECONDS = 0.25


class Progress:
    def __init__(self) -> None:
        # When the last frame arrived. 0: never.
        self.heard_at = 0.0
        self._frames_read = 0
        self._parts: list[bytes] = []
        self._first_part_at = self._last_part_at = 0.0

    def receive(self, frame: pb.ReplyFrame, at: float) -> list[pb.Reply]:
        """Returns the replies that are complete with this frame."""
        self.heard_at, self._frames_read = at, frame.frames_read
        if part := frame.part:
            self._first_part_at, self._last_part_at = self._first_part_at if self._parts else at, at
            self._parts.append(part)
        if frame.last_part:
            frame, self._parts = pb.ReplyFrame.FromString(b"".join(self._parts)), []
        return list(frame.replies)

    def follow_upload(self, attempt: Attempt) -> None:
        """Keeps the timer of an attempt from running until the node has read it."""
        if self._is_uploading(attempt):
            attempt.uploaded_at = max(attempt.sent_at, self.heard_at)

    def is_silent(self, attempt: Attempt, at: float) -> bool:
        return at - max(attempt.sent_at, self.heard_at) > attempt.patience + _REPORT_SECONDS

    def is_overdue(self, attempt: Attempt, at: float) -> bool:
        """Whether the node has missed the attempt's timeout. A healthy node replies with an error before it."""
        # The node may have read the command one report after `uploaded_at`.
        return at - max(attempt.uploaded_at, self._last_part_at) > attempt.timeout + 2 * _REPORT_SECONDS

    def is_in_slow_transfer(self, attempt: Attempt) -> bool:
        """Whether the command, or possibly its reply, has been crossing the link for a while."""
        if self._parts and self._last_part_at - self._first_part_at > 2 * _REPORT_SECONDS:
            return True
        return self._is_uploading(attempt) and self.heard_at - attempt.sent_at > 2 * _REPORT_SECONDS

    def _is_uploading(self, attempt: Attempt) -> bool:
        return 0 < self._frames_read < attempt.frame and self.heard_at < attempt.upload_deadline
